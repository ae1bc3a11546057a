"""The facts that the approval of a call shows, and the people who hear of its decision."""

from __future__ import annotations

from typing import Any

import pytest

from peer import Call, UsageError
from peer.agents.connections import approvals
from peer.agents.connections.approvals import CallApprovals, decide_call
from peer.agents.connections.mail.store import StoredMail, derive_mail_id
from peer.agents.connections.states import MAX_HELD_CHARS, format_call
from peer.trust.approvals.store import Approval, DecisionOptions
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.office import Office
from tests.support.agents.till import HELD, SHOP, Till


@pytest.fixture
def till(office: Office, monkeypatch: pytest.MonkeyPatch) -> Till:
    """Return the service with one held call, whose agent the owner's machine hosts."""
    monkeypatch.setattr(approvals, "iter_hosted_agents", lambda _: iter([office.agent]))
    till = Till(office)
    till.call(HELD)
    return till


def open_approvals(till: Till) -> CallApprovals:
    return CallApprovals(till.office.network.peers["kay"])


def get_approval(till: Till) -> Approval:
    return next(open_approvals(till).list_approvals())


def approve(till: Till, **corrections: str) -> Approval:
    decision = replace(get_approval(till), state="approved")
    return open_approvals(till).approve_fields(decision, DecisionOptions(corrections=corrections))


@pytest.mark.parametrize(
    ("state", "send_count", "was_sent"),
    [("done", 1, [True]), ("withdrawn", 1, [True]), ("approved", 0, [False]), ("denied", 0, [])],
)
def test_approval_tells_whether_an_identical_call_was_sent_or_waits(
    till: Till, state: Any, send_count: int, was_sent: list[bool]
) -> None:
    other = till.stored._replace(id="other", entry_id=100, state=state, send_count=send_count)
    homes.save_call(till.agent, other)
    till.change(identical_id=other.id)
    assert ["was sent" in note for note in get_approval(till).notes] == was_sent


@pytest.mark.parametrize(("send_count", "is_shown"), [(0, True), (1, False)])
def test_reasons_for_holding_a_call_give_way_to_the_warning_that_it_may_have_been_sent(
    till: Till, send_count: int, is_shown: bool
) -> None:
    till.change(reason="first\nsecond", exceeded_limit="too much", send_count=send_count)
    approval = get_approval(till)
    assert (approval.notes == ("first", "second", "too much")) is is_shown
    assert (approval.is_correctable, len(approval.notes)) == (is_shown, 3 if is_shown else 1)


@pytest.mark.parametrize(
    ("change", "note_count", "offers_rule"),
    [
        ({}, 0, True),
        ({"path": "/payouts?to=ben", "data": ""}, 0, True),
        ({"path": "/payouts?to=ben"}, 1, True),
        ({"data": "Dear guest"}, 1, False),
        ({"data": "euros=5&euros=500"}, 1, False),
        ({"reason": "an earlier attempt may have made it"}, 1, False),
    ],
)
def test_approval_warns_of_unclear_fields_and_offers_a_rule_only_for_a_plain_call(
    till: Till, change: dict[str, Any], note_count: int, offers_rule: bool
) -> None:
    till.change(**change)
    approval = get_approval(till)
    assert (len(approval.notes), "lasting" in approval.details) == (note_count, offers_rule)


def test_correction_replaces_the_call_and_keeps_the_original(till: Till) -> None:
    assert approve(till, euros="4").fields["euros"] == "4"
    call = till.stored
    assert (call.state, call.data, call.original) == ("approved", "euros=4", HELD)
    assert call.corrected_fields == "euros"


def test_correction_that_changes_nothing_is_a_plain_approval(till: Till) -> None:
    approve(till, euros="5")
    call = till.stored
    assert (call.state, call.original_path, call.corrected_fields) == ("approved", None, "")


def test_corrected_call_is_no_longer_than_a_held_one(till: Till) -> None:
    room = MAX_HELD_CHARS - len(format_call(HELD)) + 1
    with pytest.raises(UsageError):
        approve(till, euros="5" * (room + 1))
    assert (till.stored.state, till.stored.call) == ("held", HELD)
    approve(till, euros="5" * room)
    assert till.stored.state == "approved"


@pytest.mark.parametrize(
    ("approvers", "decider", "notified"),
    [((), "", []), (("ben",), "", ["ben"]), (("ben",), "ben", ["kay"])],
)
@pytest.mark.parametrize("corrected", [None, HELD._replace(data="euros=4")])
def test_decision_is_reported_to_the_others_who_could_have_made_it(
    till: Till,
    approvers: tuple[str, ...],
    decider: str,
    notified: list[str],
    corrected: Call | None,
) -> None:
    """PEOPLE-5."""
    till.define(replace(SHOP, approvers=approvers))
    approval_id = get_approval(till).id
    decide_call(till.agent, till.stored, approve=True, corrected=corrected, approver=decider)
    notices = {}
    for name in ("ben", "kay"):
        till.office.list_mail(name)
        for message in till.office.network.messages(name):
            if message.kind == "note" and approval_id.encode() in message.data:
                notices[name] = b"Corrected: euros" in message.data
    assert notices == dict.fromkeys(notified, corrected is not None)


@pytest.mark.parametrize(("is_approved", "mail_state"), [(True, "sending"), (False, "sent")])
def test_mail_without_the_servers_answer_counts_as_sent_if_its_repeat_is_denied(
    till: Till, is_approved: bool, mail_state: Any
) -> None:
    """CALL-4."""
    call = till.change(state="unknown", send_count=1)
    notes = get_approval(till).notes
    mail = StoredMail(derive_mail_id(call.idempotency_key), "post", "sending")
    homes.save_mail(till.agent, mail)
    assert get_approval(till).notes != notes
    decide_call(till.agent, call, approve=is_approved)
    assert homes.find_mail(till.agent, mail.id) == mail._replace(state=mail_state)


def test_approval_ends_when_a_newer_mail_is_shown_although_it_reads_the_same(till: Till) -> None:
    ids = set()
    for shown_until in (0, 1, 2):
        till.change(shown_until=shown_until)
        ids.add(get_approval(till).id)
    assert len(ids) == 3
