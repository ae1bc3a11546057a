"""Present the approvals of all kinds, for lists and as action items."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.action_item import ActionItem
from peer.home.local_peer import LocalPeer
from peer.home.text import one_line
from peer.membership.stewards.verify import describe_decision_signers
from peer.trust.approvals.decisions import list_approvals, list_pending
from peer.trust.approvals.kinds import format_id, suggest_decision
from peer.trust.approvals.store import Approval
from soma_protocol.records import replace

_MAX_QUOTE_CHARS = 200


def describe_approvals(peer: LocalPeer) -> list[Approval]:
    """Return the open and the decided approvals, each with the steward who has signed it."""
    return [
        replace(
            each,
            signed=describe_decision_signers(peer, each.digest, peer.full_address(each.sender)),
        )
        for each in list_approvals(peer)
    ]


def list_approval_items(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield an item for each open approval. An outgoing item's text stays out of notifications."""
    for approval in list_pending(peer):
        text = approval.summary
        if approval.kind != "item" and not peer.caller.is_agent:
            text += ": " + one_line(approval.text.partition("\n")[0], _MAX_QUOTE_CHARS)
        remedy = suggest_decision(approval)
        if not approval.obstacle and (approval.message_id or approval.decider == "user"):
            remedy = f"read it with `peer approve`; {remedy}"
        yield ActionItem(
            "approval",
            format_id(approval),
            "critical",
            text,
            remedy,
            approval.at,
            approval.sender,
            approval.message_id,
        )


def describe_next_step(decided: Approval) -> str:
    """Return where the outcome of a call that was just approved on its host will appear, or ""."""
    if not (decided.kind == "call" and decided.state == "approved" and decided.request):
        return ""
    return f"the call has no outcome yet; follow it with `peer request show {decided.request[:8]}`"
