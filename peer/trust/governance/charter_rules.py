"""Evaluate charter policy, budgets and rate limits for the actions of the local peer.

The verdicts are `allowed`, `notice` (allowed and reported to the stewards), `approve` (needs
approval) and `forbidden`. Every item that leaves a home is evaluated here, whether a handler or a
user wrote it.

Anything addressed to a human (messages to steward mailboxes, escalations, requests and digests) is
always allowed, and so is erasing one's own items. Copies are judged by the items in them.
Votes never wait for approval, because that would
let the stewards do the voting. What a steward writes in person is exempt, since policy exists to
constrain agents. That includes the steward's own agents, which use the same peer.

The verdicts are acted on in `peer.trust.approvals.signed`, `peer.kernel.tick.effects` and
`peer.kernel.mail.send`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Sequence
from typing import Final

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import format_duration
from peer.kernel.extension_points import list_kinds_with
from peer.kernel.storage import state_keys
from peer.trust.governance.authorization import Authorization, get_authorization
from soma_protocol import HOUR_MS
from soma_protocol.governance.effective import (
    RUN_EFFECT,
    STRICTNESS,
    RuleMatch,
    Verdict,
    effect_for_audience,
)
from soma_protocol.messages import Copies, Digest, Erasure, Escalation, Relay, Request, Sharing
from soma_protocol.names import describe_scope
from soma_protocol.page import ALL
from soma_protocol.records import record

MAX_AUTO_SENDS_PER_HOUR = 30  # Per recipient.
# The key of the problem that stays open for a day after automatic items hit a rate limit.
EXEMPT_KINDS: Final = frozenset(
    (Escalation.kind, Request.kind, Digest.kind, Erasure.kind, Copies.kind, Sharing.kind)
)
# Every network starts with a charter, so a peer without one is out of date and may do nothing.
_NO_CHARTER_REASON: Final = (
    "the network's charter has not been received yet; run `peer tick` to fetch it"
)
_VERDICT_PHRASES: Final = {
    "notice": "reported to the stewards, as required",
    "approve": "approval required",
    "forbidden": "forbidden",
}


@record
class PolicyDecision:
    """The result of checking one action against the charters.

    Attributes:
        verdict: `allowed`, `notice` (allowed and reported), `approve` (needs a steward's
            approval) or `forbidden`.
        effect: The action, such as `send`, `publish` or `run`.
        kind: The kind of item, or the task method for `run`.
        rule: A description of the matching rule, or empty if no rule matched.
        exempt: Whether the action is exempt from all rules and budgets.
    """

    verdict: Verdict
    effect: str
    kind: str
    rule: str = ""
    exempt: bool = False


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
    return evaluate_policy_batch(peer, [kind], audience, by_user=by_user)[0]


def evaluate_policy_batch(
    peer: LocalPeer, kinds: Sequence[str], audience: str, *, by_user: bool = False
) -> list[PolicyDecision]:
    """Decide for each message whether the charters allow it, checking equal kinds only once.

    Args:
        peer: The local peer.
        kinds: The kind of each item.
        audience: The recipient's full address, or `ALL` for a broadcast.
        by_user: Whether the user is writing in person, and not an agent or a handler.
    """
    # This call must come first, because it invalidates cached verdicts that are out of date.
    auth = get_authorization(peer)
    if by_user and auth.is_mailbox:
        effect = effect_for_audience(audience, peer.address)
        return [PolicyDecision("allowed", effect, kind, exempt=True) for kind in kinds]
    by_audience = peer.home.documents.get_derived("verdicts", dict[str, dict[str, PolicyDecision]])
    cache = by_audience.setdefault(audience, {})
    for kind in kinds:
        if kind not in cache:
            cache[kind] = _evaluate_kind(peer, auth, kind, audience)
    return [cache[kind] for kind in kinds]


def _evaluate_kind(
    peer: LocalPeer, auth: Authorization, kind: str, audience: str
) -> PolicyDecision:
    """Evaluate the policy for sending one kind of item to an audience."""
    effect = effect_for_audience(audience, peer.address)
    is_to_mailbox = audience != ALL and peer.short_name(audience) in auth.mailboxes
    if kind in EXEMPT_KINDS or is_to_mailbox:
        return PolicyDecision("allowed", effect, kind, exempt=True)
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
        verdict = "notice"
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


def evaluate_local_effect(peer: LocalPeer, effect: str) -> PolicyDecision:
    """Decide whether the charters allow a message handler's action that sends nothing.

    There is no item to approve, so a verdict of `approve` becomes `forbidden`.
    """
    auth = get_authorization(peer)
    if not auth.policy.has_network_charter and not auth.is_mailbox:
        return PolicyDecision("forbidden", effect, "", _NO_CHARTER_REASON)
    match = RuleMatch("allowed") if auth.is_mailbox else auth.policy.evaluate(effect, "")
    verdict: Verdict = "forbidden" if match.verdict == "approve" else match.verdict
    return PolicyDecision(verdict, effect, "", _describe_rule(match, effect, ""))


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


def find_exceeded_budget(peer: LocalPeer, effect: str, count: int) -> str | None:
    """Check whether sending more items would exceed a budget (rate limit) set by a charter.

    Usage is measured by the wall clock. Held and denied items count too, which also limits the rate
    of approval requests.

    Args:
        peer: The local peer.
        effect: `send` or `publish`.
        count: The number of new items.

    Returns:
        A message that names the budget and says when to retry, or None if the items fit.
    """
    auth = get_authorization(peer)
    now = peer.clock.wall_ms()
    published = effect == "publish"
    # Messages forwarded for other peers do not count.
    excluded_kinds = EXEMPT_KINDS if published else EXEMPT_KINDS | {Relay.kind}
    for budget in auth.policy.get_budgets(effect):
        outgoing = peer.home.outgoing
        since_ms = now - budget.window_ms
        used = outgoing.count_written(
            published=published, since_ms=since_ms, exclude=excluded_kinds
        )
        if used + count <= budget.amount:
            continue
        message = (
            f"charter budget exceeded: at most {budget.amount} × {effect} in "
            f"{format_duration(budget.window_ms / 1000, round_up=True)}"
        )
        if count > budget.amount:
            return message
        oldest_ms = outgoing.get_written_time_ms(
            published=published,
            since_ms=since_ms,
            exclude=excluded_kinds,
            ordinal=used + count - budget.amount,
        )
        wait_ms = (oldest_ms or now) + budget.window_ms - now
        return f"{message}; try again in {format_duration(wait_ms / 1000, round_up=True)}"
    return None


def is_within_auto_send_limit(peer: LocalPeer, audience: str) -> bool:
    """Return whether the hourly rate limit allows another automatic message to this recipient."""
    since_ms = peer.clock.wall_ms() - HOUR_MS
    return peer.home.sent.count_automatic(audience, since_ms) < MAX_AUTO_SENDS_PER_HOUR
