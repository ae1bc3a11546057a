"""No rule covers a call until the agent has read the messages that may correct it."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from peer import Turn
from peer.agents.connections.approvals import decide_call
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.transport import NoReplyError
from peer.agents.connections.withdrawal import withdraw_call
from peer.agents.definition.config import Routine
from peer.agents.routines.runs import run_by_hand
from peer.bus.mail.attachments import make_file_source
from peer.bus.mail.message import FYI_PRIORITY
from peer.interfaces.conversation import send_to_agent
from peer.trust.approvals.decisions import list_pending
from soma_protocol import HOUR_MS
from soma_protocol.messages import Answer, Note, Question
from soma_protocol.records import replace
from soma_registry import layout
from tests.support import homes
from tests.support.agents.office import Office, configure_agent
from tests.support.agents.till import HELD, REFUND, SHOP, Till
from tests.support.network import deny_access, hide_path
from tests.support.turns import OWNER, AcceptingService, Team

STOP = Note(text="Stop, wrong order.")
CHAT = Question(text=STOP.text, is_chat=True)


@pytest.fixture
def till(office: Office) -> Till:
    return Till(office)


def write(till: Till, author: str, body: Any, *faults: Any, **options: Any) -> str:
    """Send a message, which is a reply unless it is a question, without ticking the agent."""
    if not isinstance(body, Question):
        options = {"re": till.request_id, "thread": till.request_id} | options
    return till.office.network.send(author, "clerk", body, *faults, **options).ids[0]


def list_inputs(till: Till) -> list[str]:
    return [row["id"] for row in json.loads(homes.list_turns(till.agent)[-1].causes)]


@pytest.mark.parametrize(
    ("requester", "author", "body", "state"),
    [
        ("kay", "kay", STOP, "held"),
        ("kay", "desk", STOP, "held"),
        ("kay", "kay", CHAT, "held"),
        ("kay", "desk", CHAT, "held"),
        ("ben", "ben", STOP, "held"),
        ("ben", "ben", CHAT, "held"),
        ("kay", "kay", Question(text="Another job."), "done"),
        ("kay", "ben", STOP, "done"),
        ("kay", "ben", CHAT, "done"),
        ("kay", "eve", CHAT, "done"),
        ("ben", "kay", CHAT, "done"),
    ],
)
def test_only_the_requesters_reply_or_chat_line_holds_a_call(
    till: Till, requester: str, author: str, body: Any, state: str
) -> None:
    """CALL-14, CALL-15."""
    till.office.end_turn()
    till.request_id = till.office.receive(requester, Question(text="Refund order 7."))
    till.begin_next_turn()
    write(till, author, body)
    assert (till.call().state, len(till.sent)) == (state, int(state == "done"))


def test_reply_that_needs_no_answer_holds_no_call(till: Till) -> None:
    write(till, "kay", Note(text="Thanks."), priority=FYI_PRIORITY)
    assert till.call().state == "done"


def test_next_turn_withdraws_the_held_call_and_has_the_rule_again(till: Till) -> None:
    """CALL-14."""
    write(till, "kay", STOP)
    held = till.call()
    till.office.end_turn(is_suspended=True)
    till.begin_next_turn()
    withdraw_call(till.office.caller, held.id)
    right = REFUND._replace(data="order=8")
    assert (till.call(right).state, till.sent) == ("done", [right])


def test_owners_chat_line_holds_the_call_of_a_routine(till: Till) -> None:
    till.office.end_turn()
    configure_agent(till.agent, connections=(SHOP,), routines=(Routine(name="fee", text="Pay."),))
    till.office.tick()
    run_by_hand(till.agent, "fee")
    till.begin_next_turn()
    write(till, "desk", CHAT)
    assert till.call().state == "held"


def test_owners_chat_line_is_served_before_an_older_run_that_it_would_hold(till: Till) -> None:
    """REQUEST-6."""
    till.office.end_turn()
    configure_agent(till.agent, every="never", routines=(Routine(name="fee", text="Pay."),))
    till.office.tick()
    run_by_hand(till.agent, "fee")
    till.office.tick(2 * HOUR_MS)
    line_id = write(till, "kay", CHAT)
    till.begin_next_turn()
    assert list_inputs(till) == [line_id]


def test_reply_that_does_not_fit_into_a_batch_holds_its_calls(till: Till) -> None:
    till.office.end_turn()
    ids = [till.office.receive("kay", text) for text in ("Refund order 6.", "Refund order 7.")]
    till.office.receive("kay", "Stop. " * 6_000, re=ids[1])
    till.begin_next_turn()
    assert (list_inputs(till), till.call().state) == (ids, "held")


def test_new_turn_has_all_waiting_messages_of_its_request_also_after_failures(till: Till) -> None:
    """CAUSE-2, CAUSE-3."""
    till.office.end_turn()
    first = till.request_id = till.office.receive("kay", Question(text="Refund order 7."))
    write(till, "kay", "Another job.", re=None, thread=None)
    replies = [write(till, "kay", STOP), write(till, "kay", "Order 8.")]
    till.begin_next_turn()
    till.repeat_turn()
    till.repeat_turn()
    assert list_inputs(till) == [first, *replies]
    assert till.call().state == "done"


@pytest.mark.parametrize("body", [STOP, CHAT])
@pytest.mark.parametrize("has_own_turn", [False, True])
def test_correction_after_a_crash_holds_the_call_of_the_repeat(
    till: Till, body: Any, has_own_turn: bool
) -> None:
    """CALL-14."""
    till.office.end_turn(error="crash")
    write(till, "kay", body)
    if has_own_turn:  # The repeat is delayed, and does not get the message.
        till.office.tick()
        till.office.begin_turn()
        till.office.end_turn(text="Understood.")
    till.begin_next_turn()
    assert (list_inputs(till), till.call().state) == ([till.request_id], "held")


@pytest.mark.parametrize("moment", ["read", "unread", "second answer"])
def test_continuation_has_the_rule_only_if_the_correction_is_read(till: Till, moment: str) -> None:
    """CALL-14."""
    question_id = till.office.send("kay", Question(text="Shall I?"))
    till.office.end_turn()
    if moment == "read":
        write(till, "kay", Note(text="Take your time."))
        till.begin_next_turn()
        till.office.end_turn()
    write(till, "kay", Answer(text="Yes."), re=question_id)
    if moment == "unread":
        write(till, "kay", STOP)
    till.begin_next_turn()
    if moment == "second answer":
        write(till, "kay", STOP, re=question_id)
    assert till.call().state == ("done" if moment == "read" else "held")


@pytest.mark.parametrize("body", [STOP, CHAT])
@pytest.mark.parametrize("has_own_turn", [False, True])
def test_correction_ends_the_retries_of_a_covered_call(
    till: Till, body: Any, has_own_turn: bool
) -> None:
    """CALL-36."""
    till.define(replace(SHOP, idempotent=True))
    till.outcomes.append(NoReplyError("lost"))
    assert till.call().state == "approved"
    till.office.end_turn(is_suspended=True)
    write(till, "desk", body)
    if has_own_turn:
        till.begin_next_turn()
        till.office.end_turn()
    send_approved_calls(till.agent, till.open)
    till.office.tick()
    assert (len(till.sent), till.stored.state) == (1, "unknown")


def test_unused_approval_does_not_cover_a_call_past_a_correction(till: Till) -> None:
    till.call(HELD)
    till.change(state="failed", approved_until=till.office.clock.wall_ms() + 60_000)
    write(till, "kay", STOP)
    assert (till.call(HELD).state, till.sent) == ("held", [])


@pytest.mark.parametrize("place", ["outbox", "attachment", "unreadable folder"])
def test_call_is_held_for_a_correction_that_is_hard_to_fetch(till: Till, place, tmp_path) -> None:
    """CALL-15."""
    (tmp_path / "order.txt").write_text("8")
    files = [make_file_source(str(tmp_path / "order.txt"))] * (place == "attachment")
    no_inbox = deny_access(f"{layout.inbox_folder('clerk')}*")
    write(till, "desk", STOP, *[no_inbox] * (place == "outbox"), files=files)
    faults = {
        "attachment": [hide_path(f"{layout.blobs_folder('desk')}/*")],
        "unreadable folder": [no_inbox],
    }
    with till.office.network.inject_faults("clerk", *faults.get(place, [])):
        assert till.call().state == "held"


def test_forged_page_in_the_requesters_name_holds_no_call(till: Till) -> None:
    network = till.office.network
    name, _, _ = network.forge_page("kay", "clerk", ["Stop."])
    network.put_in_inbox("clerk", name._replace(seq=9), b"{}")
    assert till.call().state == "done"


@pytest.mark.parametrize("message", ["", "reply", "chat"])
def test_outage_holds_a_call_only_if_the_owners_only_machine_has_written(
    make_team: Callable[..., Team], tmp_path, message: str
) -> None:
    """CALL-15."""

    def refund(turn: Turn) -> str:
        (tmp_path / "share").rename(tmp_path / "away")
        try:
            if message == "chat":
                send_to_agent(team[OWNER], "clerk", "Stop.")
            elif message:
                team.api().reply(turn.briefing.request, "Stop.")
            return str(turn.call("shop", "POST", "/refunds"))
        finally:
            (tmp_path / "away").rename(tmp_path / "share")

    team = make_team(clerk=refund)
    team.configure("clerk", connections=(SHOP,))
    team.services["shop"] = AcceptingService()
    team.api().send("clerk", "Refund order 7.", kind="question")
    team.run()
    assert [call.state for call in homes.list_calls(team["clerk"])] == [
        "held" if message else "done"
    ]
    assert len(list_pending(team[OWNER])) == bool(message)


def begin_batch(till: Till) -> list[str]:
    till.office.end_turn()
    ids = [till.office.receive("kay", text) for text in ("Refund 1042.", "1042 is broken.")]
    till.begin_next_turn()
    return ids


@pytest.mark.parametrize("call", [REFUND, HELD])
def test_batch_that_has_made_a_call_is_never_split(till: Till, call: Any) -> None:
    """CAUSE-3."""
    ids = begin_batch(till)
    first = till.call(call)
    for _ in range(2):
        till.repeat_turn()
        assert (list_inputs(till), till.call(call).id) == (ids, first.id)
    assert len(till.sent) == (call == REFUND)


def test_batch_is_split_after_two_failures_and_its_parts_make_a_call_once(till: Till) -> None:
    """CAUSE-3, CALL-7."""
    ids = begin_batch(till)
    till.repeat_turn()
    assert list_inputs(till) == ids
    till.repeat_turn()
    assert (list_inputs(till), till.call().state) == (ids[:1], "done")
    till.office.end_turn()
    till.begin_next_turn()
    assert (list_inputs(till), till.call().state) == (ids[1:], "held")


@pytest.mark.parametrize("body", [STOP, CHAT])
@pytest.mark.parametrize("is_before_approval", [False, True])
def test_correction_ends_the_retries_of_a_call_that_was_approved_before_it(
    till: Till, body: Any, is_before_approval: bool
) -> None:
    """CALL-36."""
    till.define(replace(SHOP, idempotent=True))
    till.call(HELD)
    till.office.end_turn(is_suspended=True)
    if is_before_approval:
        write(till, "kay", body)
        till.office.tick()
    decide_call(till.agent, till.stored, approve=True)
    till.outcomes.append(NoReplyError("lost"))
    send_approved_calls(till.agent, till.open)
    if not is_before_approval:
        write(till, "kay", body)
    send_approved_calls(till.agent, till.open)
    till.office.tick()
    expected = (2, "done") if is_before_approval else (1, "unknown")
    assert (len(till.sent), till.stored.state) == expected


@pytest.mark.parametrize(("state", "send_count"), [("held", 0), ("unknown", 1)])
def test_correction_after_an_approval_asks_again(till: Till, state: str, send_count: int) -> None:
    """CALL-36."""
    till.call(HELD)
    till.office.end_turn(is_suspended=True)
    decide_call(till.agent, till.change(state=state, send_count=send_count), approve=True)
    write(till, "kay", STOP)
    send_approved_calls(till.agent, till.open)
    assert (till.sent, till.stored.state, till.stored.send_count) == ([], state, send_count)
    decide_call(till.agent, till.stored, approve=True)
    send_approved_calls(till.agent, till.open)
    assert till.sent == [HELD]
