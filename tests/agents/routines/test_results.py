"""The result of a reminder goes to the requester, and a routine knows its last report."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer import Peer, Turn
from peer.agents.definition.config import Routine
from peer.agents.routines.reminders import add_own_routine, remove_routine
from peer.agents.turn import TurnFunction
from peer.trust.governance.muting import set_muted
from soma_protocol import HOUR_MS
from soma_protocol.messages import Control, Note, Question
from tests.support.agents.office import SANDBOXED, Office, configure_agent
from tests.support.turns import Team

MakeTeam = Callable[..., Team]
RESULT = "The parts come on 3 May."


def delegate_to(name: str) -> TurnFunction:
    def turn(turn: Turn) -> str:
        if turn.messages[0].kind == "question":
            turn.ask(name, "When do the parts come?")
            return ""
        return " ".join(message.text for message in turn.messages)

    return turn


def look_later(turn: Turn) -> str:
    if not turn.messages:
        return RESULT
    turn.add_routine("Look for the supplier's answer.", at="2h")
    return "I will look again."


def answer_with_reminders(office: Office, asker: str, count: int = 1) -> tuple[str, list[str]]:
    question_id = office.receive(asker, Question(text="When?"))
    office.begin_turn()
    names = [
        add_own_routine(office.caller, f"Look {hours}.", at=f"{hours}h").name
        for hours in range(1, count + 1)
    ]
    office.end_turn(text="Later.")
    return question_id, names


def list_replies(office: Office, name: str, question_id: str) -> list[str]:
    office.list_mail(name)
    peer = office.network.peers[name]
    messages = Peer.from_local(peer).inbox(offline=True)
    return [message.text for message in messages if message.re == question_id]


def test_later_result_passes_up_a_chain_of_requests_that_have_ended(make_team: MakeTeam) -> None:
    """CAUSE-8, CAUSE-9."""
    team = make_team(lead=delegate_to("buyer"), buyer=delegate_to("helper"), helper=look_later)
    team.api().send("lead", "Plan the repair.", kind="question")
    team.run(4)
    assert team.read_inbox() == [("answer", "I will look again.")]
    team.run(1, 2 * HOUR_MS)
    team.run(3)
    assert team.read_inbox() == [("answer", "I will look again."), ("answer", RESULT)]


def test_agents_that_wake_each_other_through_reminders_are_stopped(make_team: MakeTeam) -> None:
    """CAUSE-4."""

    def ask_again(turn: Turn) -> None:
        if turn.messages[0].text != "I will look again.":
            turn.ask("helper", f"And now? {turn.briefing.now}")

    team = make_team(lead=ask_again, helper=look_later)
    team.api().send("lead", "Plan the repair.", kind="question")
    team.run(14, 2 * HOUR_MS)
    assert "failed_request" in [item.kind for item in team.api().status().action_items]


@pytest.mark.parametrize("asker", ["kay", "desk", "ben", "reader"])
def test_each_reminder_replies_to_the_requester_alone(office: Office, asker: str) -> None:
    """CAUSE-8."""
    if asker == "reader":
        configure_agent(office.agent, **SANDBOXED)
    question_id, _ = answer_with_reminders(office, asker, 3)
    for text in ("Not yet.", "NO_REPLY", RESULT):
        office.tick(HOUR_MS)
        office.begin_turn()
        office.end_turn(text=text)
    assert list_replies(office, asker, question_id) == ["Later.", "Not yet.", RESULT]
    assert asker in ("kay", "desk") or office.list_mail("kay") == []


def test_reminder_does_not_settle_a_question_that_is_still_served(office: Office) -> None:
    """CAUSE-9."""
    question_id = office.receive("ben", Question(text="When?"))
    office.begin_turn()
    add_own_routine(office.caller, "Look.", at="1h")
    office.send("kay", Question(text="May I order?"))
    office.end_turn()
    office.tick(HOUR_MS)
    office.begin_turn()
    office.end_turn(text="Not yet.")
    assert list_replies(office, "ben", question_id) == ["Not yet."]
    assert Peer.from_local(office.network.peers["ben"]).get_request(question_id).state != "done"


@pytest.mark.parametrize("end", ["failed", "cancelled", "removed"])
def test_requester_is_told_of_a_reminder_without_a_result(office: Office, end: str) -> None:
    """CAUSE-8."""
    question_id, [name] = answer_with_reminders(office, "ben")
    if end == "cancelled":
        office.receive("kay", Control(action="cancel", request=question_id), thread=question_id)
    elif end == "removed":
        remove_routine(office.agent, name)
    else:
        for _ in range(3):
            office.tick(HOUR_MS)
            office.begin_turn()
            office.end_turn(error="crash")
    _, notice = list_replies(office, "ben", question_id)
    assert end in notice


def test_owner_gets_the_result_for_a_requester_who_is_no_longer_heard(office: Office) -> None:
    """CAUSE-8."""
    question_id, _ = answer_with_reminders(office, "ben")
    set_muted(office.agent.home, office.agent.full_address("ben"))
    office.tick(HOUR_MS)
    office.begin_turn()
    office.end_turn(text=RESULT)
    assert list_replies(office, "ben", question_id) == ["Later."]
    assert office.list_mail("kay") == [Note.kind]


def test_routine_is_briefed_with_its_last_report_after_other_work(make_team: MakeTeam) -> None:
    """ROUTINE-9."""
    reports = iter(["Oak costs 31.", "NO_REPLY", "Oak costs 32."])
    team = make_team(clerk=lambda turn: "Fine." if turn.messages else next(reports))
    team.configure("clerk", routines=(Routine(name="prices", text="Report changes.", every="1h"),))
    for _ in range(3):
        for number in range(4):
            team.api().send("clerk", f"Question {number}?", kind="question")
            team.run()
        team.run(1, HOUR_MS)
    seen = [each.last_report and each.last_report.text for each in team.briefings["clerk"]]
    assert seen == [*[None] * 9, "Oak costs 31.", *[None] * 4, "Oak costs 31."]
    assert team.prompts["clerk"][-1].count("Oak costs 31.") == 1
