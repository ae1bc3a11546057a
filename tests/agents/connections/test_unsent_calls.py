"""The single decisions about a permitted call that has not left, or that may not have."""

from __future__ import annotations

from typing import Any

import pytest

from peer import Call
from peer.agents.connections import states
from peer.agents.connections.approvals import report_problem
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.mail.store import StoredMail, derive_mail_id
from peer.agents.connections.store import StoredCall
from peer.agents.connections.transport import NoReplyError, Reply, Tool, ToolListing
from peer.home import lock
from peer.home.storage import state_keys
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.agents.till import HELD, MAILBOX, SHOP, Till


@pytest.fixture
def till(office: Office) -> Till:
    """Return the service after one call that a rule has permitted."""
    till = Till(office)
    till.call()
    return till


def queue(till: Till, delay_ms: int) -> StoredCall:
    with till.agent.home.transaction():
        states.queue_mail(till.agent, till.stored._replace(send_count=0), "it is down", delay_ms)
    return till.stored


@pytest.mark.parametrize(
    ("change", "mail_state", "expected"),
    [
        ({}, "sent", "done"),
        ({}, "sending", "unknown"),
        ({}, None, "approved"),
        ({"send_count": 2}, None, "unknown"),
        ({"sent_at": 0}, None, "unknown"),
        ({"method": "move"}, "sent", "unknown"),
        ({"method": "move"}, None, "unknown"),
        ({"connection": "shop"}, "sent", "unknown"),
        ({"connection": "removed"}, None, "unknown"),
    ],
)
def test_record_of_an_interrupted_mail_shows_whether_it_has_left(
    till: Till, change: dict[str, Any], mail_state: Any, expected: str
) -> None:
    """CALL-4, MAIL-10."""
    till.define(SHOP, MAILBOX)
    call = till.change(**{"state": "sending", "connection": "post", "method": "reply"} | change)
    if mail_state:
        mail_id = derive_mail_id(call.idempotency_key)
        homes.save_mail(till.agent, StoredMail(mail_id, "post", mail_state))
    with till.agent.home.transaction():
        states.mark_interrupted(till.agent, call)
    assert (till.stored.state, till.stored.is_queued) == (expected, expected == "approved")
    assert (states.list_due_calls(till.agent) == [till.stored]) is (expected == "approved")


def test_queued_mail_is_the_hosts_to_send_after_its_delay(till: Till) -> None:
    """MAIL-10."""
    call = queue(till, 900_000)
    assert (call.is_queued, call.is_approved, call.is_retrying) == (True, True, False)
    assert states.describe_outcome(call).endswith(": it is down.")
    till.office.clock.advance(899_999)
    assert states.list_due_calls(till.agent) == []
    till.office.clock.advance(1)
    assert states.list_due_calls(till.agent) == [call]


def test_repair_forgets_the_problems_and_the_delay_of_queued_mail_only(till: Till) -> None:
    def reset() -> int:
        with till.agent.home.transaction():
            states.reset_problems(till.agent.home)
        return till.stored.due_at

    report_problem(till.agent, "shop", SomaError("it is down"))
    homes.set_value(till.agent, state_keys.MAIL_POLL_AT["post"], 5)
    till.change(state="approved", due_at=7)
    assert reset() == 7
    assert not homes.get_value(till.agent, state_keys.CONNECTION_PROBLEM["shop"])
    assert not homes.get_value(till.agent, state_keys.MAIL_POLL_AT["post"])
    queue(till, 60_000)
    assert reset() == 0


def test_queued_call_whose_rule_is_revoked_needs_an_approval_like_a_new_one(till: Till) -> None:
    """CALL-36."""
    queue(till, 0)
    till.change(is_announced=True, approved_until=5)
    till.define(replace(SHOP, allow=()))
    till.open_client().send_approved(till.stored.id)
    call = till.stored
    assert (call.state, call.is_in_doubt, len(till.sent)) == ("held", False, 1)
    assert (call.is_approved, states.is_unannounced(call)) == (False, True)
    assert (call.rule_hash, call.sent_at, call.approved_until) == ("", 0, 0)


@pytest.mark.parametrize("change", [{"decided_by": "ben"}, {"rule_hash": ""}])
def test_queued_call_that_a_person_has_approved_needs_no_rule(
    till: Till, change: dict[str, Any]
) -> None:
    """CALL-36."""
    queue(till, 0)
    till.change(**change)
    till.define(replace(SHOP, allow=()))
    send_approved_calls(till.agent, till.open)
    assert (till.stored.state, len(till.sent)) == ("done", 2)


@pytest.mark.parametrize(
    ("send_count", "delay_ms"), [(1, 0), (2, 2_000), (3, 6_000), (4, 14_000), (6, 30_000)]
)
def test_retries_of_an_idempotent_call_back_off_to_30_seconds(
    till: Till, send_count: int, delay_ms: int
) -> None:
    """CALL-9."""
    till.define(replace(SHOP, idempotent=True))
    call = till.change(state="sending", send_count=send_count)
    with till.agent.home.transaction():
        states.mark_unknown(till.agent, call, "lost")
    assert (till.stored.is_retrying, till.stored.is_approved) == (True, True)
    assert till.stored.due_at == till.office.clock.wall_ms() + delay_ms


@pytest.mark.parametrize(
    ("age_ms", "may_retry"), [(-1, False), (0, True), (HOUR_MS - 1, True), (HOUR_MS, False)]
)
def test_idempotent_call_is_retried_only_within_an_hour_of_its_sending(
    till: Till, age_ms: int, may_retry: bool
) -> None:
    """CALL-9."""
    till.define(replace(SHOP, idempotent=True))
    call = till.change(state="approved", sent_at=till.office.clock.wall_ms() - age_ms)
    assert states.may_retry(till.agent, call) is may_retry


@pytest.mark.parametrize("outcome", [Reply("ok"), NoReplyError("lost")])
def test_reply_keeps_what_another_process_has_stored_during_the_call(
    office: Office, monkeypatch: pytest.MonkeyPatch, outcome: Reply | NoReplyError
) -> None:
    till = Till(office)
    till.outcomes.append(outcome)
    send = till.send

    def send_during_change(*arguments: Any) -> Reply:
        till.change(session="resumed")
        return send(*arguments)

    monkeypatch.setattr(till, "send", send_during_change)
    till.call()
    assert (till.stored.session, till.stored.send_count) == ("resumed", 1)


def test_only_a_reply_shows_that_a_mailbox_works_again(till: Till) -> None:
    """MAIL-10. Its list of tools needs no server."""
    till.define(MAILBOX)
    till.listing = ToolListing([Tool("search", "", {})])
    report_problem(till.agent, "post", SomaError("it is down"))
    till.open_client("post").connect()
    assert homes.get_value(till.agent, state_keys.CONNECTION_PROBLEM["post"])
    assert till.call(Call("post", "search", "", '{"query": "keys"}')).id == ""
    assert not homes.get_value(till.agent, state_keys.CONNECTION_PROBLEM["post"])


@pytest.mark.parametrize(("revoked", "state"), [("ben", "withdrawn"), ("eve", "held")])
def test_held_call_is_withdrawn_when_its_requester_is_revoked(
    office: Office, revoked: str, state: str
) -> None:
    """CALL-5."""
    till = Till(office)
    office.end_turn()
    office.receive("ben", "Pay me.")
    till.begin_next_turn()
    till.call(HELD)
    office.end_turn(is_suspended=True)
    members = office.network.members()
    members[revoked] = dict.fromkeys(members[revoked], "compromised")
    office.network.sign_roster(members)
    office.tick()
    assert [call.state for call in homes.list_calls(till.agent, 2)] == [state]


def test_no_second_sender_starts_while_one_runs(
    till: Till, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = queue(till, 0)
    assert states.list_due_calls(till.agent) == [call]
    monkeypatch.setattr(lock, "is_held", lambda _, name: name == states.SENDER_LOCK)
    assert states.list_due_calls(till.agent) == []
