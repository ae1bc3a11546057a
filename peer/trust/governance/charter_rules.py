"""Evaluate the charters' rules, and the rate limit of automatic items, for the local peer.

The verdicts are `allowed`, `approve` (needs approval) and `forbidden`. Every item that leaves a
home is evaluated here, whether a handler or a user wrote it.

Anything addressed to a steward is always allowed, and so is erasing one's own items. Copies are
judged by the items in them. Votes never wait for approval, because that would let the stewards do
the voting. Items that a steward writes in person are exempt, but not those of the steward's agents,
which use the same peer.

The verdicts are acted on in `peer.trust.approvals.signed`, `peer.service.tick.effects` and
`peer.bus.mail.send`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from typing import Final

from peer.home.clock import read_horizon_ms
from peer.home.extension_points import list_kinds_with
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import Authorization, get_authorization
from soma_protocol import HOUR_MS
from soma_protocol.errors import HumanNeededError
from soma_protocol.governance.effective import (
    RUN_EFFECT,
    STRICTNESS,
    RuleMatch,
    Verdict,
    effect_for_audience,
)
from soma_protocol.messages import (
    Control,
    ControlResult,
    Copies,
    Erasure,
    Escalation,
    Handled,
    Handover,
    InboxUpdate,
    Item,
    Listing,
    PendingApprovals,
    Sharing,
    Signal,
    StewardApproval,
    Stopped,
    UserDecision,
)
from soma_protocol.names import describe_scope
from soma_protocol.page import ALL
from soma_protocol.records import record

MAX_AUTO_SENDS_PER_HOUR = 30  # Per recipient.
EXEMPT_KINDS: Final = frozenset(
    (
        Escalation.kind,
        StewardApproval.kind,
        Erasure.kind,
        Copies.kind,
        InboxUpdate.kind,
        Sharing.kind,
        PendingApprovals.kind,
        UserDecision.kind,
        Handled.kind,
        Handover.kind,
        Stopped.kind,
        Control.kind,
        ControlResult.kind,
        Listing.kind,  # It goes only to the peers to which its question may go.
        Signal.kind,
    )
)
# A charter's rule about publishing this kind decides whether heartbeats name tasks and projects.
WORK_TITLES_KIND: Final = "announcement"
# Every network starts with a charter, so a peer without one is out of date and may do nothing.
_NO_CHARTER_REASON: Final = (
    "the network's charter has not been received yet; run `peer tick` to fetch it"
)
_VERDICT_PHRASES: Final = {
    "approve": "approval required",
    "forbidden": "forbidden",
}


@record
class PolicyDecision:
    """The result of checking one action against the charters.

    Attributes:
        verdict: `allowed`, `approve` (needs a steward's approval) or `forbidden`.
        effect: The action, such as `send`, `publish` or `run`.
        kind: The kind of item, or the task method for `run`.
        rule: A description of the matching rule, or empty if no rule matched.
    """

    verdict: Verdict
    effect: str
    kind: str
    rule: str = ""


def evaluate_policy(
    peer: LocalPeer, kind: str, audience: str, *, by_user: bool = False
) -> PolicyDecision:
    """Decide whether the charters allow the local peer to send a message to one peer or to all.

    Args:
        peer: The local peer.
        kind: The item's kind.
        audience: The recipient's full address, or `ALL` for a broadcast.
        by_user: Whether the user is writing in person, and not an agent or a handler.
    """
    # This call must come first, because it invalidates cached verdicts that are out of date.
    auth = get_authorization(peer)
    if by_user and auth.is_mailbox:
        return PolicyDecision("allowed", effect_for_audience(audience, peer.address), kind)
    return peer.home.documents.get_derived(
        f"verdict:{audience}:{kind}", lambda: _evaluate_kind(peer, auth, kind, audience)
    )


def require_not_forbidden(peer: LocalPeer, item: Item, audience: str) -> PolicyDecision:
    """Return the charters' decision on an outgoing item, or raise `HumanNeededError`."""
    decision = evaluate_policy(peer, item.head.kind, audience, by_user=item.head.is_by_user)
    if decision.verdict == "forbidden":
        raise HumanNeededError(decision.rule, "only a steward can change that")
    return decision


def require_none_forbidden(
    peer: LocalPeer, items: list[Item], audience: str
) -> list[PolicyDecision]:
    """Return the result of `require_not_forbidden` for each item, and decide equal cases once."""
    cases = [(item.head.kind, item.head.is_by_user) for item in items]
    examples = dict(zip(cases, items, strict=True))
    decisions = {case: require_not_forbidden(peer, examples[case], audience) for case in examples}
    return [decisions[case] for case in cases]


def _evaluate_kind(
    peer: LocalPeer, auth: Authorization, kind: str, audience: str
) -> PolicyDecision:
    """Evaluate the policy for sending one kind of item to an audience."""
    effect = effect_for_audience(audience, peer.address)
    is_to_mailbox = audience != ALL and peer.short_name(audience) in auth.mailboxes
    if kind in EXEMPT_KINDS or is_to_mailbox:
        return PolicyDecision("allowed", effect, kind)
    if not auth.policy.has_network_charter:
        return PolicyDecision("forbidden", effect, kind, _NO_CHARTER_REASON)
    match = auth.policy.evaluate(effect, kind)
    matched_effect = effect
    # A message to another cluster must also satisfy the rules for forwarding.
    if audience != ALL and "@" in peer.short_name(audience):
        forward_match = auth.policy.evaluate("forward", kind)
        if STRICTNESS.index(forward_match.verdict) > STRICTNESS.index(match.verdict):
            match = forward_match
            matched_effect = "forward"
    verdict = match.verdict
    if verdict == "approve" and kind in list_kinds_with("immediate"):
        verdict = "allowed"
    return PolicyDecision(verdict, effect, kind, _describe_rule(match, matched_effect, kind))


def evaluate_run_policy(peer: LocalPeer, methods: Collection[str]) -> PolicyDecision:
    """Return the strictest policy decision for running a task with any of these methods locally.

    Steward mailboxes are not exempt here, because a program or an agent runs the task no matter who
    submitted it.
    """
    policy = get_authorization(peer).policy
    matches = [(policy.evaluate(RUN_EFFECT, method), method) for method in methods]
    strictest, method = max(matches, key=lambda pair: STRICTNESS.index(pair[0].verdict))
    return PolicyDecision(
        strictest.verdict, RUN_EFFECT, method, _describe_rule(strictest, RUN_EFFECT, method)
    )


def _describe_rule(match: RuleMatch, effect: str, kind: str) -> str:
    """Describe the matching rule for users, or return an empty string if no rule matched."""
    if match.rule is None:
        return ""
    verdict = _VERDICT_PHRASES.get(match.verdict, "allowed")
    return f"{verdict} by the charter of {describe_scope(match.scope)}: {effect} {kind}"


def have_rules_changed(peer: LocalPeer) -> bool:
    """Return whether charters or approval decisions changed since `apply_decisions` last ran."""
    return (peer.home.state.get(state_keys.APPLIED_RULES_HASH) or "") != get_rules_hash(peer)


def get_rules_hash(peer: LocalPeer) -> str:
    """Return a hash of all inputs to policy verdicts, or "" if there are no rules or decisions."""
    auth = get_authorization(peer)
    return peer.home.documents.get_derived("rules", lambda: _hash_rules(auth))


def _hash_rules(auth: Authorization) -> str:
    """Hash the charters, decisions and mailboxes that verdicts depend on."""
    if not auth.decisions and not any(charter.policy for charter in auth.policy.charters):
        return ""
    decisions = sorted(
        (decision.subject, decision.decision, decision.scope, str(decision.until))
        for group in auth.decisions.values()
        for decision in group
    )
    inputs = repr((auth.policy.charters, decisions, auth.mailboxes, auth.is_mailbox))
    return hashlib.sha256(inputs.encode()).hexdigest()


def is_within_auto_send_limit(peer: LocalPeer, audience: str) -> bool:
    """Return whether the hourly rate limit allows another automatic message to this recipient."""
    since_ms = peer.clock.wall_ms() - HOUR_MS
    count = peer.home.sent.count_automatic(audience, since_ms, read_horizon_ms(peer.clock))
    return count < MAX_AUTO_SENDS_PER_HOUR
