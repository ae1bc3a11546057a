"""Hold outgoing items that need a steward's approval, and apply the stewards' decisions.

An item is fully composed before approval is requested, so its bytes, its id and the digest that a
decision must name are fixed. While it is held, it has a state that page building skips. Only an
approval signed for exactly this digest and this peer, or a charter that no longer requires one,
releases it. Release, denial, expiry and rejection by a newer charter each happen in one
transaction, which the caller opens unless a function says otherwise.

Items that have not been written to a page yet are re-evaluated whenever a charter or a decision
changes. A denial is final. If an approval ends for any reason but a decision or its deadline,
the stewards are told that it is withdrawn.

An approval has the ID of its item, and the kind `item`. One of the kind `run` is held in the
same way but is never sent; its `ApprovalKind` learns the outcome. The `details` are the `audience`,
the `effect` and `policy_kind` that the charter's `rule` matched, the wall-clock `deadline_ms` for
stewards, the home's age `due_ms` at which it expires, and the `mailboxes` that were sent it.
"""

from __future__ import annotations

from itertools import filterfalse
from typing import TYPE_CHECKING

from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import format_count, format_timestamp
from peer.trust.approvals.kinds import list_kind_names, load_kind
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import (
    PolicyDecision,
    evaluate_policy,
    get_rules_hash,
    have_rules_changed,
    is_within_auto_send_limit,
)
from peer.trust.governance.escalations import compose_automatic
from soma_protocol import DAY_MS, canonical, limits
from soma_protocol.governance.approval import compute_approval_hash
from soma_protocol.governance.effective import RUN_EFFECT
from soma_protocol.messages import Escalation, Item, StewardApproval, item_hash
from soma_protocol.page import ALL
from soma_protocol.records import replace

if TYPE_CHECKING:
    from peer.home.storage.governance.outgoing import UnpagedItem

APPROVAL_TTL_DAYS = 7
MAX_OPEN_APPROVALS = 100
NO_LONGER_NEEDED = "approval is no longer required"


def find_refusal_reason(peer: LocalPeer, item: Item) -> str | None:
    """Return the reason why approval cannot be requested for an item, or None if it can."""
    if len(item.data) > limits.approval_bytes_max:
        return (
            f"items over {limits.approval_bytes_max} bytes are too large for an approval; "
            "shorten the text"
        )
    if is_approval_queue_full(peer):
        return (
            f"{MAX_OPEN_APPROVALS} items are already waiting for approval; list them with "
            "`peer approve`"
        )
    return None


def is_approval_queue_full(peer: LocalPeer) -> bool:
    """Return whether another approval would exceed the limit on open ones."""
    return len(peer.home[ApprovalStore].list_open()) >= MAX_OPEN_APPROVALS


def hold_for_approval(
    peer: LocalPeer,
    item: Item,
    audience: str,
    decision: PolicyDecision,
    *,
    subject: str = "",
) -> None:
    """Store an outgoing item without sending it, and request a steward's approval for it.

    Args:
        peer: The local peer.
        item: The fully composed item.
        audience: The recipient's full address, or `ALL` for a broadcast.
        decision: The policy decision that requires approval.
        subject: The name under which the caller finds the approval again; by default the item's id.
    """
    peer.home.sent.add([item], audience, peer.clock.wall_ms(), state="held")
    _create_approval(peer, item.id, item.data, audience, decision, subject or item.id)


def _create_approval(
    peer: LocalPeer,
    item_id: str,
    data: bytes,
    audience: str,
    decision: PolicyDecision,
    subject: str,
) -> Approval:
    """Store or reopen an approval that expires after `APPROVAL_TTL_DAYS`."""
    now = peer.clock.wall_ms()
    ttl_ms = APPROVAL_TTL_DAYS * DAY_MS
    approval = Approval(
        item_id,
        RUN_EFFECT if decision.effect == RUN_EFFECT else "item",
        subject,
        compute_approval_hash(peer.identity.network, peer.address, audience, item_hash(data)),
        decider="steward",
        at=format_timestamp(now),
        details={
            "audience": audience,
            "effect": decision.effect,
            "policy_kind": decision.kind,
            "rule": decision.rule,
            "deadline_ms": now + ttl_ms,
            "due_ms": peer.age_ms + ttl_ms,
            "mailboxes": [],
        },
    )
    for earlier in peer.home[ApprovalStore].select(id=item_id):
        approval = replace(earlier, state="open", reason="")
    peer.home[ApprovalStore].save(approval)
    return approval


def advance_approvals(peer: LocalPeer) -> None:
    """Apply decisions, end obsolete approvals and tell the stewards, in its own transaction."""
    store = peer.home[ApprovalStore]
    has_problem = peer.home.problems.list_open("no_mailbox", "stale_approvals")
    if has_problem or have_rules_changed(peer) or store.list_open() or store.list_unreported():
        with peer.home.transaction(durable=False):
            expire_approvals(peer)
            _report_unanswered(peer)
            send_to_stewards(peer)
            _send_withdrawals(peer)


def send_to_stewards(peer: LocalPeer) -> None:
    """Queue each open approval for every steward's mailbox that has not been sent it yet."""
    auth = get_authorization(peer)
    approvals = peer.home[ApprovalStore].list_open()
    for approval in approvals:
        details = approval.details
        for mailbox in map(peer.full_address, auth.mailboxes):
            if mailbox not in details["mailboxes"] and is_within_auto_send_limit(peer, mailbox):
                body = StewardApproval(
                    audience=details["audience"],
                    item=canonical.decode(peer.home.messages.get(approval.id).data),
                    rule=details["rule"][:500],
                    until=details["deadline_ms"],
                )
                peer.home.sent.add([compose_automatic(peer, body)], mailbox, peer.clock.wall_ms())
                details["mailboxes"].append(mailbox)
                peer.home[ApprovalStore].save(approval)
    _update_problem(
        peer,
        "no_mailbox",
        0 if auth.mailboxes or auth.is_mailbox else len(approvals),
        "waiting for approval, but no steward has a peer in this cluster to receive it",
        "a steward must join as a peer and be admitted with `peer member admit NAME --steward`",
    )


def _send_withdrawals(peer: LocalPeer) -> None:
    """Tell the stewards which approvals no longer need a decision (ASK-18)."""
    for approval in peer.home[ApprovalStore].list_unreported():
        body = Escalation(
            key=f"request:{approval.details['audience']}:{approval.id}",
            text=f"the approval {approval.id[:8]} is withdrawn and needs no decision",
            severity="info",
            resolved=True,
        )
        for mailbox in list(approval.details["mailboxes"]):
            if peer.short_name(mailbox) in get_authorization(peer).mailboxes:
                if not is_within_auto_send_limit(peer, mailbox):
                    continue
                peer.home.sent.add([compose_automatic(peer, body)], mailbox, peer.clock.wall_ms())
            approval.details["mailboxes"].remove(mailbox)
            peer.home[ApprovalStore].save(approval)


def _report_unanswered(peer: LocalPeer) -> None:
    """Keep a problem open, which reminds the stewards, while an approval is over a day old."""
    stale_ms = peer.age_ms + (APPROVAL_TTL_DAYS - 1) * DAY_MS
    approvals = filterfalse(_is_suspended, peer.home[ApprovalStore].list_open())
    _update_problem(
        peer,
        "stale_approvals",
        sum(approval.details["due_ms"] <= stale_ms for approval in approvals),
        "still waiting for approval after a day",
        "a steward must run `peer approve`, and approve or deny each one",
    )


def _update_problem(peer: LocalPeer, kind: str, count: int, text: str, remedy: str) -> None:
    now = peer.clock.wall_ms()
    if count:
        text = f"{format_count(count, 'item is', 'items are')} {text}"
        peer.home.problems.open_or_update(kind, "critical", text, remedy, now)
    else:
        peer.home.problems.resolve(kind, now)


def apply_decisions(peer: LocalPeer) -> None:
    """Apply new approvals, denials and charter changes to the items that wait to be sent.

    Call this before building a page, so that nothing is signed under outdated rules.
    """
    if not have_rules_changed(peer):
        return
    approvals = peer.home[ApprovalStore].list_open() + peer.home[ApprovalStore].list_unsent()
    for approval in filterfalse(_is_suspended, approvals):
        _apply_decision(peer, approval)
    for item in peer.home.outgoing.list_unpaged():
        reevaluate_queued_item(peer, item)
    if not any(map(_is_suspended, approvals)):  # Otherwise a decision may remain to be applied.
        peer.home.state.put(state_keys.APPLIED_RULES_HASH, get_rules_hash(peer))


def _is_suspended(approval: Approval) -> bool:
    """Return whether an approval is for a task, while no installed part runs tasks (FORMAT-190)."""
    return approval.kind == RUN_EFFECT and RUN_EFFECT not in list_kind_names()


def expire_approvals(peer: LocalPeer) -> None:
    """Apply new decisions, then end the approvals that have timed out or become obsolete."""
    apply_decisions(peer)
    for approval in filterfalse(_is_suspended, peer.home[ApprovalStore].list_open()):
        if not _close_if_obsolete(peer, approval) and approval.details["due_ms"] <= peer.age_ms:
            close_approval(peer, approval, "expired")
            _report_rejection(peer, approval, "the approval expired without a decision")


def _apply_decision(peer: LocalPeer, approval: Approval) -> None:
    """Release or drop one held item according to the current decisions and charters."""
    decision = get_authorization(peer).get_decision(approval.digest, peer.address)
    if decision is not None and decision.decision == "deny":
        close_approval(peer, approval, "denied", decision.reason)
        suffix = f": {decision.reason}" if decision.reason else ""
        _report_rejection(peer, approval, f"denied by a steward{suffix}")
        return
    is_open = approval.state == "open"
    if is_open and _close_if_obsolete(peer, approval):
        return
    now = peer.clock.wall_ms()
    is_approved = decision is not None and (decision.until is None or now < decision.until)
    if approval.kind == RUN_EFFECT:  # Policy is checked again when the task starts.
        if is_approved:
            close_approval(peer, approval, "approved")
            load_kind(peer, approval.kind).release(approval)
        return
    stored = peer.home.messages.get(approval.id)
    evaluation = evaluate_policy(peer, stored.kind, stored.audience)
    if evaluation.verdict == "forbidden":
        forbid_approval(peer, approval, evaluation.rule)
    elif is_open and is_approved:
        _release_item(peer, approval, "approved", "")
    elif is_open and evaluation.verdict != "approve" and peer.age_ms < approval.details["due_ms"]:
        _release_item(peer, approval, "withdrawn", NO_LONGER_NEEDED)


def close_approval(peer: LocalPeer, approval: Approval, state: str, reason: str = "") -> None:
    """Give an approval its final state, and drop its item unless it has already been sent."""
    peer.home[ApprovalStore].close(approval.id, state, reason)
    peer.home.outgoing.drop_item(approval.id)


def forbid_approval(peer: LocalPeer, approval: Approval, rule: str) -> None:
    """Drop the item or fail the task of an approval that `rule` now forbids."""
    close_approval(peer, approval, "forbidden", rule)
    _report_rejection(peer, approval, rule)


def _close_if_obsolete(peer: LocalPeer, approval: Approval) -> bool:
    """Withdraw an open approval whose task, insight or recipient is gone; return whether it is."""
    audience = approval.details["audience"]
    if approval.kind == RUN_EFFECT:
        kind = load_kind(peer, approval.kind)
        if kind.is_waiting(approval):
            return False
        reason = "the task has ended or moved"
        kind.release(approval)  # Retrying the task creates a new approval.
    elif audience == ALL and peer.home.outgoing.is_superseded(approval.id):
        reason = "the insight was superseded"
    elif audience != ALL and is_former_member(peer, audience):
        reason = "its recipient is no longer a member"
        _report_rejection(peer, approval, reason)
    else:
        return False
    close_approval(peer, approval, "withdrawn", reason)
    return True


def is_former_member(peer: LocalPeer, address: str) -> bool:
    """Return whether a full address is in the local cluster but has no active key."""
    return "@" not in peer.short_name(address) and not get_authorization(peer).admits(address)


def _release_item(peer: LocalPeer, approval: Approval, state: str, reason: str) -> None:
    """Queue a held item, and add it to the knowledge graph so that it can answer questions."""
    from peer.home import ingest  # Deferred: an idle tick does not need it.

    peer.home[ApprovalStore].close(approval.id, state, reason)
    if peer.home.outgoing.release_item(approval.id):
        item = load_stored_item(peer.home.messages.get(approval.id).data, understood=True)
        ingest.ingest_knowledge(peer, item, approval.details["audience"])


def reevaluate_queued_item(peer: LocalPeer, item: UnpagedItem) -> None:
    """Check an item that is not in a page yet against the current policy."""
    if any(
        approval.state == "approved" for approval in peer.home[ApprovalStore].select(id=item.id)
    ):
        return
    head = load_stored_item(item.data, understood=True).head
    # An agent's tasks were checked when it submitted them.
    by_user = head.is_by_user or head.kind.startswith("task")
    evaluation = evaluate_policy(peer, head.kind, item.audience, by_user=by_user)
    if evaluation.verdict == "forbidden":
        peer.home[ApprovalStore].close(item.id, "forbidden", evaluation.rule)
        peer.home.outgoing.drop_item(item.id)
        peer.home.problems.open_or_update(
            "forbidden_item",
            "warn",
            f"queued items were dropped by policy, most recently {item.id[:8]}: {evaluation.rule}",
            "see the charter with `peer network show`, or ask a steward",
            peer.clock.wall_ms(),
            f"{evaluation.effect}:{evaluation.kind}",
        )
    elif evaluation.verdict == "approve" or _is_denied(peer, item):
        peer.home.outgoing.hold_item(item.id)
        approval = _create_approval(peer, item.id, item.data, item.audience, evaluation, item.id)
        _apply_decision(peer, approval)


def _is_denied(peer: LocalPeer, item: UnpagedItem) -> bool:
    """Return whether a steward has denied this item (ASK-1).

    A home restored from a backup may have lost the approval, but the denial still applies.
    """
    digest = compute_approval_hash(
        peer.identity.network, peer.address, item.audience, item_hash(item.data)
    )
    decision = get_authorization(peer).get_decision(digest, peer.address)
    return decision is not None and decision.decision == "deny"


def _report_rejection(peer: LocalPeer, approval: Approval, reason: str) -> None:
    """Fail the task, or open a problem for the item, of an approval that was not given."""
    if approval.kind == RUN_EFFECT:  # The reason is shown in the list of failed tasks.
        load_kind(peer, approval.kind).reject(approval, reason)
        return
    short_id = approval.id[:8]
    action = f"{approval.details['effect']} {approval.details['policy_kind']}"
    peer.home.problems.open(
        "denied_item",
        "warn",
        f"item {short_id} ({action}) will not be sent: {reason}",
        f"view it with `peer message show {short_id}`, then revise it or ask a steward",
        peer.clock.wall_ms(),
        approval.id,
    )
