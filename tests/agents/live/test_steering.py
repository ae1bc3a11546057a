"""Test the selection and delivery of steering messages."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from peer import Turn
from peer.agents.definition.config import Routine
from peer.agents.live.steering import Steering
from peer.agents.routines.runs import run_by_hand
from peer.agents.runner import launcher, lifecycle
from peer.agents.runner.control import cancel_turn
from peer.agents.turns.store import TurnResult
from peer.agents.watch import describe_delivery
from peer.bus.mail.mailbox import Mailbox
from peer.bus.mail.send import send_items
from peer.bus.mail.sender import find_message
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.decisions import list_pending
from peer.trust.approvals.kinds import restrict_to_approver
from soma_protocol.messages import Question
from soma_protocol.records import replace
from tests.support.agents.office import SANDBOXED, Office, configure_agent
from tests.support.agents.till import SHOP
from tests.support.turns import OWNER, AcceptingService, Team


@pytest.fixture
def team(make_team: Callable[..., Team], monkeypatch: pytest.MonkeyPatch) -> Team:
    monkeypatch.setattr(launcher, "start_turn", lambda *_: None)
    team = make_team(clerk=lambda turn: "Done.", books=lambda turn: "Paid.")
    team.configure("clerk", function="", engines=("api",), is_unconfined=True)
    return team


def get_sender(team: Team, name: str) -> LocalPeer:
    if name == "session":
        return replace(team[OWNER], caller=Caller(UNREGISTERED, program="claude"))
    return team[name]


def ask(team: Team, sender: str = OWNER, *, is_chat: bool | None = True) -> str:
    body = Question(text="Which order?", is_chat=is_chat)
    sent = send_items(get_sender(team, sender), ["clerk"], [body])
    team.network.tick("clerk")
    return sent.ids[0]


def steer(team: Team, folder: Path) -> bool:
    steering = Steering(team["clerk"], str(folder), str(folder))
    return steering.confirm(steering.offer())


def is_settled(team: Team, message_id: str) -> bool:
    message = find_message(team[OWNER], message_id)
    assert message is not None
    return Mailbox(team[OWNER].home, team[OWNER].identity).is_settled(message)


def test_one_answer_settles_the_request_and_the_message_that_steers_it(
    team: Team, tmp_path: Path
) -> None:
    """CAUSE-31, FORMAT-53: a question without `is_chat` gets its own turn."""
    first = ask(team)
    lifecycle.begin_turn(team["clerk"])
    ids = [first, ask(team, is_chat=None), ask(team)]
    assert describe_delivery(team[OWNER], "clerk") == "steers"
    assert steer(team, tmp_path)
    lifecycle.end_turn(team["clerk"], 1, TurnResult(text="1043."))
    team.run(3)
    answers = [(message.re, message.text) for message in team.api().inbox(offline=True)]
    assert answers == [(first, "1043."), (ids[1], "Done.")]
    assert all(is_settled(team, message_id) for message_id in ids)


@pytest.mark.parametrize(
    ("asker", "writer"),
    [("books", OWNER), ("session", OWNER), (OWNER, "books"), (OWNER, "session")],
)
def test_message_waits_unless_the_owner_is_both_writer_and_reader(
    team: Team, tmp_path: Path, asker: str, writer: str
) -> None:
    """CAUSE-30."""
    ask(team, asker)
    lifecycle.begin_turn(team["clerk"])
    ask(team, writer)
    assert not steer(team, tmp_path)
    assert (describe_delivery(team[OWNER], "clerk") == "steers") == (asker == OWNER)
    lifecycle.end_turn(team["clerk"], 1, TurnResult(text="1042."))
    assert lifecycle.may_begin_turn(team["clerk"])


@pytest.mark.parametrize(
    ("requester", "writer", "is_reply", "steers"),
    [
        ("kay", "desk", True, True),
        ("ben", "ben", True, True),
        ("ben", "ben", False, True),
        ("ben", "kay", False, False),
        ("kay", "ben", False, False),
    ],
)
def test_reply_or_chat_line_steers_only_a_turn_that_serves_its_writer(
    office: Office, tmp_path: Path, requester: str, writer: str, is_reply: bool, steers: bool
) -> None:
    """CAUSE-30."""
    configure_agent(office.agent, **SANDBOXED)
    first = office.receive(requester, Question(text="Refund order 7."))
    office.begin_turn()
    if is_reply:
        office.receive(writer, "Stop.", re=first)
    else:
        office.receive(writer, Question(text="Stop.", is_chat=True))
    assert ("Stop." in Steering(office.agent, str(tmp_path), str(tmp_path)).offer()) == steers


@pytest.mark.parametrize("is_routine", [False, True])
def test_approval_quotes_the_message_that_has_steered_its_turn(
    team: Team, tmp_path: Path, is_routine: bool
) -> None:
    """CALL-35, PEOPLE-4."""

    def pay(turn: Turn) -> str:
        send_items(team[OWNER], ["clerk"], [Question(text="Pay Kim.", is_chat=True)])
        team.network.tick("clerk")
        assert steer(team, tmp_path)
        return str(turn.call("shop", "POST", "/payouts"))

    routines = (Routine(name="morning", text="Report."),)
    team.configure("clerk", engines=("api",), connections=(SHOP,), routines=routines)
    team.functions["clerk"], team.services["shop"] = pay, AcceptingService()
    if is_routine:
        run_by_hand(team["clerk"], "morning")
    else:
        ask(team, is_chat=None)
    team.run()
    [approval] = list_pending(team[OWNER])
    assert (approval.requester, approval.request_title[:8]) == (OWNER, "Pay Kim.")
    assert is_routine or "Which order?" in approval.request_title
    assert restrict_to_approver(approval, "kim").request_title == ""


def test_message_that_a_cancelled_turn_reads_gets_its_own_turn(team: Team, tmp_path: Path) -> None:
    ask(team)
    lifecycle.begin_turn(team["clerk"])
    message_id = ask(team)
    steering = Steering(team["clerk"], str(tmp_path), str(tmp_path))
    text = steering.offer()
    cancel_turn(team["clerk"])
    steering.confirm(text)
    lifecycle.end_turn(team["clerk"], 1, TurnResult(text="1042."))
    team.run()
    [briefing] = team.briefings["clerk"]
    assert ([message.id for message in briefing.messages], briefing.journal) == ([message_id], [])


def test_killed_continuation_is_repeated_with_the_message(team: Team, tmp_path: Path) -> None:
    """CAUSE-31."""

    def delegate(turn: Turn) -> str:
        if turn.open_questions:
            return "Done."
        turn.ask("books", "Is it paid?")
        return ""

    team.functions["clerk"] = delegate
    ids = [ask(team)]
    team.run()
    ids.append(ask(team))
    lifecycle.begin_turn(team["clerk"])
    assert steer(team, tmp_path)
    lifecycle.end_turn(team["clerk"], 2, TurnResult(error="killed", is_killed=True))
    team.run(3)
    _, _, repeat = team.list_turns("clerk")
    assert {cause["id"] for cause in json.loads(repeat.causes)} > set(ids)
    assert team.read_inbox() == [("answer", "Done.")]
