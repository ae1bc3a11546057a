"""The user decides an approval of `core` on their machines `scout` and `smith`."""

from __future__ import annotations

import pytest

from peer.bus.mail import approvals
from peer.bus.mail.send import send_items
from peer.home.caller import Caller
from peer.interfaces.views.action_items import list_action_items
from peer.trust.approvals.decisions import (
    apply_decision,
    decide,
    find_approval,
    list_approvals,
    list_pending,
)
from peer.trust.approvals.store import Approval
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import UserDecision
from soma_protocol.records import replace
from tests.support.network import Killed, Network, make_network
from tests.support.shared_approvals import Refunds, ask_for_refund, enrol_machines, install_refunds

pytestmark = pytest.mark.costly


@pytest.fixture
def network(monkeypatch: pytest.MonkeyPatch) -> Network:
    install_refunds(monkeypatch)
    network = make_network("core", "scout", "smith", "warden")
    enrol_machines(network, "scout", "smith")
    return network


def share(network: Network, text: str = "order 104273951") -> Approval:
    approval = ask_for_refund(network.peers["core"], text)
    network.run_rounds(2)
    return approval


def decide_on(network: Network, name: str, approval: Approval, **options) -> Approval:
    peer = network.peers[name]
    options.setdefault("approve", True)
    return decide(peer, find_approval(peer, approval.id), **options)


def list_outcomes() -> list[tuple[str, bool, str]]:
    return [(each.state, each.is_lasting, each.reason) for each in Refunds.decisions]


@pytest.mark.parametrize(
    ("options", "outcome"),
    [
        ({}, ("approved", False, "")),
        ({"always": True}, ("approved", True, "")),
        ({"approve": False, "reason": "too much"}, ("denied", False, "too much")),
    ],
)
def test_request_is_decided_on_another_machine_and_its_copies_disappear(
    network: Network, options, outcome
) -> None:
    """ASK-21, ASK-22, FORMAT-20, FORMAT-245."""
    approval = share(network)
    [item] = list_action_items(network.peers["smith"], offline=True)
    assert (item.subject, item.needs_user) == (approval.id, True)
    assert [(each.agent, each.text) for each in list_pending(network.peers["scout"])] == [
        ("books", "order 104273951")
    ]
    assert list_approvals(network.peers["warden"]) == []
    assert decide_on(network, "scout", approval, **options).state == "decided"
    assert list_pending(network.peers["scout"]) == []
    with pytest.raises(UsageError):
        decide_on(network, "scout", approval, approve=False)
    network.run_rounds(2)
    assert list_outcomes() == [outcome]
    assert list_approvals(network.peers["scout"]) == list_approvals(network.peers["smith"]) == []
    assert (len(network.messages("scout")), network.messages("smith")) == ("always" in options, [])


def test_first_decision_wins_and_the_other_machine_is_told(network: Network) -> None:
    """ASK-22."""
    approval = share(network)
    decide_on(network, "scout", approval)
    network.tick("core")
    decide_on(network, "smith", approval, approve=False)
    network.run_rounds(2)
    assert list_outcomes() == [("approved", False, "")]
    assert [message.kind for message in network.messages("smith")] == ["note"]


@pytest.mark.parametrize(
    ("author", "caller", "changes", "is_applied"),
    [
        ("scout", Caller(), {}, True),
        ("warden", Caller(), {}, False),
        ("scout", Caller(program="claude"), {}, False),
        ("scout", Caller(), {"digest": "0" * 64}, False),
        ("scout", Caller(), {"asked_at": "2026-01-01T00:00:00Z"}, False),
    ],
)
def test_only_the_users_decision_on_exactly_that_request_counts_and_only_once(
    network: Network, author: str, caller: Caller, changes, is_applied: bool
) -> None:
    """ASK-22."""
    approval = share(network)
    body = UserDecision(
        id=approval.id, digest=approval.digest, asked_at=approval.at, is_approved=True
    )
    sender = replace(network.peers[author], caller=caller)
    send_items(sender, ["core"], [replace(body, **changes)] * 2)
    network.run_rounds(2)
    assert len(Refunds.decisions) == is_applied


def test_agent_neither_reads_nor_decides_a_copy(network: Network) -> None:
    approval = share(network)
    session = replace(network.peers["scout"], caller=Caller(program="claude"))
    listed = [list_approvals(session), list_action_items(session, offline=True)]
    assert "104273951" not in repr(listed)
    with pytest.raises(HumanNeededError):
        decide(session, find_approval(session, approval.id), approve=True)


def test_copies_follow_the_requests_and_the_users_machines(network: Network) -> None:
    """ASK-21."""
    share(network, "order 1")
    second = share(network, "order 2")
    Refunds.texts.remove("order 1")
    enrol_machines(network, "scout", "warden")
    network.run_rounds(2)
    for name, ids in (("scout", [second.id]), ("warden", [second.id]), ("smith", [])):
        assert [each.id for each in list_approvals(network.peers[name])] == ids


def test_request_that_is_too_long_to_send_can_only_be_denied_elsewhere(network: Network) -> None:
    """ASK-21."""
    approval = share(network, "ü" * 30_000)
    with pytest.raises(UsageError):
        decide_on(network, "scout", approval)
    decide_on(network, "scout", approval, approve=False)
    network.tick("core")
    assert list_outcomes() == [("denied", False, "")]


@pytest.mark.parametrize(
    ("is_applied_first", "always"), [(False, False), (True, False), (True, True)]
)
def test_decision_is_applied_once_despite_a_kill(
    network: Network, monkeypatch: pytest.MonkeyPatch, is_applied_first: bool, always: bool
) -> None:
    def die(*arguments, **options) -> None:
        if is_applied_first:
            apply_decision(*arguments, **options)
        raise Killed

    decide_on(network, "scout", share(network), always=always)
    with monkeypatch.context() as patch:
        patch.setattr(approvals, "apply_decision", die)
        with pytest.raises(Killed):
            network.tick("core")
    network.run_rounds(2)
    assert (len(Refunds.decisions), len(network.messages("scout"))) == (1, always)
