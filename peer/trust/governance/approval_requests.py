"""Hold outgoing items that need a steward's approval, and apply the stewards' decisions.

An item is fully composed before approval is requested, so its bytes, its id and the hash that a
decision must name are fixed. While it is held, it has a state that page building skips. Only an
approval signed for exactly this hash and this peer, or a charter that no longer requires one,
releases it. Release, denial, expiry and rejection by a newer charter each happen in one
transaction.

Items that have not been written to a page yet are re-evaluated whenever a charter or a decision
changes. A denial is final. If a request ends for any reason other than a decision or its deadline,
the stewards are told that it is withdrawn.

A request to run something locally is held in the same way but is never sent. The extension that
makes it re-evaluates it, and learns the outcome through its `DecisionSubjects`.
"""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.item_kinds import load_stored_item
from peer.kernel.storage import state_keys
from peer.trust.governance.authorization import Authorization, get_authorization
from peer.trust.governance.charter_rules import (
    PolicyDecision,
    evaluate_policy,
    get_rules_hash,
    have_rules_changed,
    is_within_auto_send_limit,
)
from peer.trust.governance.decision_subjects import DECISION_SUBJECTS, DecisionSubjects
from peer.trust.governance.secret_screening import screen_body
from soma_protocol import DAY_MS, canonical, limits, wire
from soma_protocol.governance.effective import RUN_EFFECT
from soma_protocol.messages import (
    Attachment,
    Body,
    Escalation,
    Insight,
    Item,
    ItemHead,
    Request,
    build_item,
    item_hash,
)
from soma_protocol.page import ALL

if TYPE_CHECKING:
    from peer.kernel.storage.governance.approvals import ApprovalRecord, UnpagedItem
    from soma_protocol.effect import Publish, Send

REQUEST_TTL_DAYS = 7
MAX_OPEN_REQUESTS = 100
NO_LONGER_NEEDED = "approval is no longer required"


def find_refusal_reason(peer: LocalPeer, items: list[Item]) -> str | None:
    """Return the reason why approval cannot be requested for these items, or None if it can."""
    if any(len(item.data) > limits.request_bytes_max for item in items):
        return (
            f"items over {limits.request_bytes_max} bytes are too large for an approval request; "
            "shorten the text"
        )
    if is_request_queue_full(peer, len(items)):
        return (
            f"{MAX_OPEN_REQUESTS} items are already waiting for approval; list them with `peer "
            "steward approvals`"
        )
    return None


def is_request_queue_full(peer: LocalPeer, additional: int) -> bool:
    """Return whether `additional` new approval requests would exceed the limit on open ones."""
    return len(peer.home.approvals.list_open()) + additional > MAX_OPEN_REQUESTS


def hold_for_approval(
    peer: LocalPeer,
    item: Item,
    audience: str,
    decision: PolicyDecision,
    *,
    due_ms: int | None = None,
    cause: str | None = None,
) -> None:
    """Store an outgoing message without sending it, and request a steward's approval for it.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        item: The fully composed item.
        audience: The recipient's full address, or `ALL` for a broadcast.
        decision: The policy decision that requires approval.
        due_ms: The home's monotonic age at which the item expires, or None if it has no expiry.
        cause: The result of `hash_cause`, if a handler produced the item.
    """
    peer.home.sent.add([item], audience, peer.clock.wall_ms(), due_ms=due_ms, state="held")
    _create_request(peer, item.id, item.data, audience, decision, due_ms, cause)


def _create_request(
    peer: LocalPeer,
    item_id: str,
    data: bytes,
    audience: str,
    decision: PolicyDecision,
    due_ms: int | None,
    cause: str | None,
) -> ApprovalRecord:
    """Store an approval request that expires with the item or after `REQUEST_TTL_DAYS`."""
    # Deferred, like the other imports in this module: most calls of `peer send` hold nothing.
    from peer.kernel.storage.governance.approvals import ApprovalRecord
    from soma_protocol.governance.request import compute_request_hash

    now = peer.clock.wall_ms()
    latest_age_ms = peer.age_ms + REQUEST_TTL_DAYS * DAY_MS
    expiry_age_ms = latest_age_ms if due_ms is None else min(latest_age_ms, due_ms)
    digest = compute_request_hash(peer.identity.network, peer.address, audience, item_hash(data))
    deadline_ms = now + expiry_age_ms - peer.age_ms
    request = ApprovalRecord(
        item_id,
        digest,
        decision.effect,
        audience,
        decision.kind,
        decision.rule,
        now,
        deadline_ms,
        expiry_age_ms,
    )
    peer.home.approvals.add(request, cause)
    return request


def hash_cause(effect: Send | Publish, item: Item) -> str:
    """Hash an automatic action and the message that triggered it, to ask for approval once."""
    fields = {
        "audience": getattr(effect, "to", ALL),
        "body": wire.dump(effect.body),
        "item": item.id,
        "kind": effect.body.kind,
    }
    return hashlib.sha256(canonical.encode_unchecked(fields)).hexdigest()


def send_approval_requests(peer: LocalPeer) -> set[str]:
    """Queue each open approval request for every steward who has not been sent it yet.

    A steward receives requests through a peer of their own, called a mailbox. Opens a problem if
    the cluster has no mailbox. Must be called inside a transaction.

    Returns:
        The addresses of the mailboxes for which new messages were queued.
    """
    requests = peer.home.approvals.list_open()
    mailboxes = get_authorization(peer).mailboxes
    has_no_mailbox = not mailboxes and not get_authorization(peer).is_mailbox
    _update_no_mailbox_problem(peer, len(requests) if has_no_mailbox else 0)
    already_sent = peer.home.approvals.list_notified() if requests else set()
    recipients = set[str]()
    for request in requests:
        for mailbox in map(peer.full_address, mailboxes):
            if (request.item, mailbox) in already_sent or not is_within_auto_send_limit(
                peer, mailbox
            ):
                continue
            peer.home.sent.add([_compose_request(peer, request)], mailbox, peer.clock.wall_ms())
            peer.home.approvals.mark_notified(request.item, mailbox)
            recipients.add(mailbox)
    return recipients


def send_withdrawals(peer: LocalPeer) -> None:
    """Tell the stewards which requests no longer need a decision. Call inside a transaction."""
    for item_id, audience, mailbox in peer.home.approvals.list_unreported_withdrawals():
        if peer.short_name(mailbox) in get_authorization(peer).mailboxes:
            if not is_within_auto_send_limit(peer, mailbox):
                continue
            body = Escalation(
                key=f"request:{audience}:{item_id}",
                text=f"the approval request {item_id[:8]} is withdrawn and needs no decision",
                severity="info",
                resolved=True,
            )
            peer.home.sent.add([compose_automatic(peer, body)], mailbox, peer.clock.wall_ms())
        peer.home.approvals.clear_notified(item_id, mailbox)


def _compose_request(peer: LocalPeer, request: ApprovalRecord) -> Item:
    """Build the message that asks a steward to approve a held item."""
    stored = peer.home.messages.get(request.item)
    item = canonical.decode(stored.data)
    return compose_automatic(
        peer,
        Request(
            audience=request.audience, item=item, rule=request.rule[:500], until=request.deadline_ms
        ),
    )


def compose_automatic(
    peer: LocalPeer, body: Body, priority: int = 1, attachments: tuple[Attachment, ...] = ()
) -> Item:
    """Build a system-generated message that is not a reply to any other message.

    Args:
        peer: The local peer, which becomes the author.
        body: The content of the item.
        priority: The delivery priority. The default, meant for messages to stewards, is above that
            of ordinary items.
        attachments: The files that the item refers to.
    """
    head = ItemHead(
        author=peer.address,
        kind=body.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=peer.clock.wall_ms(),
        auto=True,
        priority=priority,
        attachments=attachments,
    )
    return build_item(head, screen_body(peer, body, is_automatic=True))


def _update_no_mailbox_problem(peer: LocalPeer, pending_count: int) -> None:
    """Open or resolve the problem that requests are pending but no steward has a mailbox."""
    problems = peer.home.problems
    now = peer.clock.wall_ms()
    if not pending_count:
        problems.resolve("no_mailbox", now)
        return
    subject = "1 item is" if pending_count == 1 else f"{pending_count} items are"
    problems.open_or_update(
        "no_mailbox",
        "critical",
        f"{subject} waiting for approval, but no steward has a mailbox (a peer that receives "
        "approval requests) in this cluster",
        "a steward must join as a peer and be admitted with `peer member admit NAME --steward`",
        now,
    )


def apply_decisions(peer: LocalPeer) -> None:
    """Apply new approvals, denials and charter changes to the messages that wait to be sent.

    Call this before building a page, so that nothing is signed under outdated rules. Must be called
    inside a transaction.
    """
    if not have_rules_changed(peer):
        return
    auth = get_authorization(peer)
    for request in peer.home.approvals.list_unfinished():
        _apply_decision(peer, auth, request)
    for item in peer.home.approvals.list_unpaged():
        _reevaluate_queued_item(peer, item)
    peer.home.state.put(state_keys.APPLIED_RULES_HASH, get_rules_hash(peer))


def _apply_decision(peer: LocalPeer, auth: Authorization, request: ApprovalRecord) -> None:
    """Release or drop one held item according to the current decisions and charters."""
    now = peer.clock.wall_ms()
    decision = auth.get_decision(request.hash, peer.address)
    if decision is not None and decision.decision == "deny":
        peer.home.approvals.drop_item(request.item, "denied", decision.reason, now)
        suffix = f": {decision.reason}" if decision.reason else ""
        _report_rejection(peer, request, f"denied by a steward{suffix}")
        return
    if request.state == "open" and _close_if_obsolete(peer, request):
        return
    is_approved = decision is not None and (decision.until is None or now < decision.until)
    if request.effect == RUN_EFFECT:  # Policy is checked again when the task starts.
        if is_approved:
            peer.home.approvals.drop_item(request.item, "approved", "", now)
            _open_subjects(peer, request).release(request)
        return
    evaluation = evaluate_policy(peer, peer.home.messages.get(request.item).kind, request.audience)
    if evaluation.verdict == "forbidden":
        forbid_request(peer, request, evaluation.rule)
    elif request.state == "open" and is_approved:
        _release_item(peer, request, "approved", "")
    elif (
        request.state == "open" and evaluation.verdict != "approve" and peer.age_ms < request.due_ms
    ):
        if evaluation.verdict == "notice":
            peer.home.approvals.count_action("notice", evaluation.effect, evaluation.kind)
        _release_item(peer, request, "withdrawn", NO_LONGER_NEEDED)


def forbid_request(peer: LocalPeer, request: ApprovalRecord, rule: str) -> None:
    """Drop the item or fail the task of a request that `rule` now forbids, in a transaction."""
    peer.home.approvals.drop_item(request.item, "forbidden", rule, peer.clock.wall_ms())
    peer.home.approvals.count_action("forbidden", request.effect, request.kind)
    _report_rejection(peer, request, rule)


def _close_if_obsolete(peer: LocalPeer, request: ApprovalRecord) -> bool:
    """Withdraw an open request whose task, insight or recipient is gone; return whether it is."""
    now = peer.clock.wall_ms()
    if request.effect == RUN_EFFECT:
        subjects = _open_subjects(peer, request)
        if subjects.is_waiting(request):
            return False
        reason = "the task has ended or moved"
        subjects.release(request)  # Retrying the task creates a new request.
    elif request.kind == Insight.kind and peer.home.approvals.is_superseded(request.item):
        reason = "the insight was superseded"
    elif request.audience != ALL and is_former_member(peer, request.audience):
        reason = "its recipient is no longer a member"
        _report_rejection(peer, request, reason)
    else:
        return False
    peer.home.approvals.drop_item(request.item, "withdrawn", reason, now)
    return True


def is_former_member(peer: LocalPeer, address: str) -> bool:
    """Return whether a full address is in the local cluster but has no active key."""
    return "@" not in peer.short_name(address) and not get_authorization(peer).admits(address)


def _open_subjects(peer: LocalPeer, request: ApprovalRecord) -> DecisionSubjects:
    return (DECISION_SUBJECTS.load(request.effect) or DecisionSubjects)(peer)


def _release_item(peer: LocalPeer, request: ApprovalRecord, state: str, reason: str) -> None:
    """Queue a held item, and add it to the knowledge graph so that it can answer questions."""
    from peer.kernel.base import ingest

    if not peer.home.approvals.release_item(request.item, state, reason, peer.clock.wall_ms()):
        return
    item = load_stored_item(peer.home.messages.get(request.item).data, understood=True)
    ingest.ingest_knowledge(peer, item, request.audience)


def _reevaluate_queued_item(peer: LocalPeer, item: UnpagedItem) -> None:
    """Check an item that is not in a page yet against the current policy."""
    if peer.home.approvals.is_approved(item.id):
        return
    head = load_stored_item(item.data, understood=True).head
    # An agent's tasks were checked when it submitted them.
    by_user = head.is_by_user or head.kind.startswith("task")
    evaluation = evaluate_policy(peer, head.kind, item.audience, by_user=by_user)
    now = peer.clock.wall_ms()
    if evaluation.verdict == "forbidden":
        peer.home.approvals.drop_item(item.id, "forbidden", evaluation.rule, now)
        peer.home.approvals.count_action("forbidden", evaluation.effect, evaluation.kind)
        peer.home.problems.open_or_update(
            "forbidden_item",
            "warn",
            f"queued items were dropped by policy, most recently {item.id[:8]}: {evaluation.rule}",
            "see the charter with `peer network show`, or ask a steward",
            now,
            f"{evaluation.effect}:{evaluation.kind}",
        )
    elif evaluation.verdict == "approve" or _is_denied(peer, item):
        peer.home.approvals.hold_item(item.id)
        request = _create_request(
            peer, item.id, item.data, item.audience, evaluation, item.due_ms, None
        )
        _apply_decision(peer, get_authorization(peer), request)


def _is_denied(peer: LocalPeer, item: UnpagedItem) -> bool:
    """Return whether a steward has denied this item (ASK-5).

    A home restored from a backup may have lost the request, but the denial still applies.
    """
    from soma_protocol.governance.request import compute_request_hash

    digest = compute_request_hash(
        peer.identity.network, peer.address, item.audience, item_hash(item.data)
    )
    decision = get_authorization(peer).get_decision(digest, peer.address)
    return decision is not None and decision.decision == "deny"


def expire_requests(peer: LocalPeer) -> None:
    """Drop approval requests that have timed out or have become obsolete.

    Must be called inside a transaction.
    """
    for request in peer.home.approvals.list_open():
        now = peer.clock.wall_ms()
        if not _close_if_obsolete(peer, request) and request.due_ms <= peer.age_ms:
            peer.home.approvals.drop_item(request.item, "lapsed", "", now)
            _report_rejection(peer, request, "the approval request expired without a decision")


def report_unanswered(peer: LocalPeer) -> None:
    """Warn the user while approval requests have been open for over a day, then clear the warning.

    The day is measured by the home's monotonic age. The warning is also sent to the stewards.
    """
    stale_before_ms = peer.age_ms + (REQUEST_TTL_DAYS - 1) * DAY_MS
    stale = [
        request for request in peer.home.approvals.list_open() if request.due_ms <= stale_before_ms
    ]
    if len(stale) == peer.home.state.get(state_keys.STALE_APPROVAL_COUNT):
        return
    now = peer.clock.wall_ms()
    peer.home.state.put(state_keys.STALE_APPROVAL_COUNT, len(stale))
    if not stale:
        peer.home.problems.resolve("stale_approvals", now)
        return
    subject = "1 item has" if len(stale) == 1 else f"{len(stale)} items have"
    peer.home.problems.open_or_update(
        "stale_approvals",
        "critical",
        f"{subject} been waiting for approval for over a day; the oldest is {stale[0].item[:8]}",
        "a steward must run `peer steward approvals`, then `peer steward approve "
        f"{stale[0].item[:8]}` or `peer steward deny`",
        now,
    )


def _report_rejection(peer: LocalPeer, request: ApprovalRecord, reason: str) -> None:
    """Fail the task, or open a problem for the item, of a request that was not approved."""
    short_id = request.item[:8]
    if request.effect == RUN_EFFECT:  # The reason is shown in the list of failed tasks.
        _open_subjects(peer, request).reject(request, reason)
        return
    peer.home.problems.open(
        "denied_item",
        "warn",
        f"item {short_id} ({request.effect} {request.kind}) will not be sent: {reason}",
        f"view it with `peer message show {short_id}`, then revise it or ask a steward",
        peer.clock.wall_ms(),
        request.item,
    )
