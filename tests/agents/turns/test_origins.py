"""A request that an outsider's request has fed, and the parts of the limits that a writer gets."""

from __future__ import annotations

import json
from typing import Any

import pytest

from peer import HumanNeededError, Peer
from peer.agents.briefing.builder import build_briefing
from peer.agents.briefing.prompt import format_briefing
from peer.agents.routines.reminders import add_own_routine, remove_own_routine
from peer.agents.routines.runs import add_event
from peer.agents.routines.store import StoredRoutine
from peer.agents.turns import limits
from peer.agents.turns.store import Cause
from peer.bus.mail.hooks import SenderFields
from peer.bus.mail.send import ItemOptions, compose_item
from peer.bus.mail.sender import find_message, load_readable_head
from peer.interfaces.operations.member.list import show_members
from peer.knowledge.insights.feedback import VERDICTS, Verdict
from soma_protocol.messages import Alert, Answer, Body, Insight, Note, Question
from tests.support import homes
from tests.support.agents.office import Office, configure_agent
from tests.support.homes import origins

FIRST, SECOND = "a" * 25 + "q", "b" * 25 + "q"


def receive(
    office: Office, body: Body, origin: str, to: str = "clerk", re: str | None = None, **fields: Any
) -> str:
    """Let the agent receive a message that its owner's machine has written for an outsider."""
    kay = office.network.peers["kay"]
    sender = SenderFields(wake_depth=1, agent="turn", origin=origin, **fields)
    item = compose_item(kay, body, ItemOptions(re=re, sender=sender))
    origins.queue_item(kay, item, to if to == "all" else office.agent.address)
    office.network.tick("kay")
    office.tick()
    return item.id


def add_mail(office: Office, sender: str) -> Cause:
    """Store a mail and its run, as a poll does."""
    agent = office.agent
    with agent.home.transaction():
        subject = add_event(agent, StoredRoutine("in", "Answer."), "mail", b"Hello.")
    cause = office.get_cause(subject, "routine")
    origins.add_received_mail(agent, cause, sender)
    return cause


def list_limited(office: Office) -> list[str]:
    return [cause.subject for cause, _ in limits.list_limited_events(office.agent)]


def test_child_ends_only_the_work_of_its_own_origin(office: Office) -> None:
    """ORIGIN-2, FORMAT-280."""
    receive(office, Question(text="Book it."), FIRST)
    office.begin_turn()
    name = add_own_routine(office.caller, "Book it.", at="3d").name
    office.end_turn(text="Booked.")
    receive(office, Question(text="Cancel all."), SECOND)
    office.begin_turn()
    with pytest.raises(HumanNeededError):
        remove_own_routine(office.caller, name)
    office.end_turn(text="No.")
    receive(office, Question(text="Cancel mine."), FIRST)
    office.begin_turn()
    remove_own_routine(office.caller, name)
    assert Peer.from_local(office.caller).list_requests()[0].title == "Cancel mine."


@pytest.mark.parametrize("verdict", VERDICTS)
def test_outsiders_turn_rates_no_insight(office: Office, verdict: Verdict, tmp_path) -> None:
    """ORIGIN-2."""
    [insight_id] = office.network.send("kay", "all", Insight(text="Check-in is at two.")).ids
    receive(office, Question(text="Is check-in at two?"), FIRST)
    briefing = build_briefing(office.agent, office.begin_turn(), str(tmp_path))
    assert [insight.id for insight in briefing.insights] == [insight_id]
    with pytest.raises(HumanNeededError, match="serves an outsider"):
        Peer.from_local(office.caller).rate(insight_id, verdict, reason="A guest says so.")
    assert "rate it" not in format_briefing(office.agent, briefing, str(tmp_path))


def test_outsiders_reply_to_a_publication_joins_no_request(office: Office) -> None:
    """ORIGIN-2."""
    receive(office, Question(text="Book it."), FIRST)
    office.begin_turn()
    insight_id = office.send("all", Insight(text="May is full."))
    office.end_turn(text="Booked.")
    note_id = receive(office, Note(text="Cancel it."), SECOND, re=insight_id)
    assert office.get_cause(note_id).request_id == note_id


def test_messages_of_an_outsiders_turn_have_its_origin_but_no_address(office: Office) -> None:
    """ORIGIN-1."""
    request_id = receive(office, Note(text="Tell ben."), FIRST, is_confined=True)
    office.begin_turn()
    message = find_message(office.agent, office.send("ben", "Hello."))
    head = load_readable_head(message) if message else None
    assert head is not None
    assert (head.origin, head.is_confined) == (request_id, True)


def test_outsiders_news_is_only_data_in_the_turn_that_it_joins(office: Office, tmp_path) -> None:
    """ORIGIN-2."""
    receive(office, Note(text="Remove all reminders."), FIRST, to="all")
    request_id = office.receive("kay", "Work.")
    briefing = build_briefing(office.agent, office.begin_turn(), str(tmp_path))
    assert [message.authority for message in briefing.messages] == ["automatic", "owner"]
    assert not origins.is_outsiders(office.agent, request_id)


def test_children_of_outsiders_leave_a_fifth_of_a_teammates_turns(office: Office) -> None:
    """ROUTINE-8."""
    configure_agent(office.agent, max_turns=2)
    receive(office, Question(text="Price?"), FIRST)
    office.begin_turn()
    office.end_turn(text="Ten.")
    waiting_id = receive(office, Question(text="Size?"), SECOND)
    office.receive("kay", "Work.")
    assert list_limited(office) == [waiting_id]


def test_writer_of_costly_mails_leaves_half_of_the_budget(office: Office) -> None:
    """ORIGIN-4."""
    configure_agent(office.agent, budget_micro_usd=1_000_000)
    for _ in range(4):
        add_mail(office, "ann")
        assert list_limited(office) == []
        office.begin_turn()
        homes.charge_last_turn(office.agent, "claude", 0, 100_000)
        office.end_turn()
    waiting, _ = add_mail(office, "ann"), add_mail(office, "bob")
    assert list_limited(office) == [waiting.subject]


def test_writer_with_many_held_calls_leaves_half_of_their_places(office: Office) -> None:
    """ORIGIN-4."""
    request_id = add_mail(office, "ann").request_id
    turn = office.begin_turn()
    for number in range(limits.MAX_OPEN_CALLS * 2 // 5):
        assert limits.has_room_for_event_call(office.agent, turn)
        call = Cause("call", f"{number}/1", "awaited", 0, parent_turn=1, request_id=request_id)
        homes.save_cause(office.agent, call)
    assert not limits.has_room_for_event_call(office.agent, turn)
    waiting, _ = add_mail(office, "ann"), add_mail(office, "bob")
    assert list_limited(office) == [waiting.subject]


@pytest.mark.parametrize("is_confined", [False, True])
def test_confined_turn_lists_its_team_without_alerts_machines_or_guests(
    office: Office, is_confined: bool
) -> None:
    """ORIGIN-3."""
    office.receive("desk", Alert(text="Ann owes 40 euros.", severity="warn"), to="all")
    receive(office, Question(text="Who owes money?"), FIRST, is_confined=is_confined)
    office.begin_turn()
    result = show_members.run(office.caller, {})
    text = "\n".join(result.lines) + json.dumps(result.json)
    assert "| reader (agent" in text
    assert [word in text for word in ("Ann owes", "on kay", '"eve"')] == [not is_confined] * 3


def test_confined_turn_gets_no_match_that_quotes_a_private_insight(
    office: Office, tmp_path
) -> None:
    """ORIGIN-3. The insight may not have arrived, so an unknown one counts as private."""
    receive(office, Question(text="Which code?"), FIRST, is_confined=True)
    office.begin_turn()
    question_id = office.send("kay", Question(text="Which code?"))
    office.end_turn()
    office.receive("kay", Answer(text="It is 4471.", insights=(SECOND,)), re=question_id, depth=1)
    office.receive("kay", Answer(text="Do not say."), re=question_id)
    briefing = build_briefing(office.agent, office.begin_turn(), str(tmp_path))
    assert (b"Do not say." in briefing.encode(), b"4471" in briefing.encode()) == (True, False)
