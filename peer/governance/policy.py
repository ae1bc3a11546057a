"""What policy says of something that a peer wants to write: free, notice, approve or forbidden.

Rules: every item that leaves a home is judged here, whether a handler or a person wrote it. What
reaches a human (messages to stewards' mailboxes, escalations, requests, digests) is free, so is
taking back one's own words; a vote never waits for a yes, or stewards would vote. The mailboxes of
stewards are bound by no policy: what humans want binds agents. Not here: what follows from a
verdict (`approvals`, `peer.tick.effects`, `peer.mail.send`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Sequence
from typing import Final

from peer.core.context import Context
from peer.governance.authorization import Authorization, get_authorization
from soma_protocol import HOUR_MS
from soma_protocol.governance.effective import (
    RUN_EFFECT,
    STRICTNESS,
    RuleMatch,
    Verdict,
    effect_for_audience,
)
from soma_protocol.messages import Digest, Erasure, Escalation, Relay, Request
from soma_protocol.names import describe_scope
from soma_protocol.page import ALL
from soma_protocol.records import record

MAX_AUTO_SENDS_PER_HOUR = 30  # automatic messages to one reader
RATE_LIMIT_NOTICE_KEY = (
    "automatic"  # of what a person is told, for a day, where automatic items hit a bound
)
EXEMPT_KINDS: Final = frozenset((Escalation.kind, Request.kind, Digest.kind, Erasure.kind))
KINDS_WITHOUT_APPROVAL: Final = frozenset(("vote", "certificate"))
# Whoever has not heard yet what is allowed asks nobody; every network has a charter from the start.
_NO_CHARTER_REASON: Final = "no charter of the network is known here yet; `peer tick` looks for it"
_VERDICT_PHRASES: Final = {
    "notice": "told to stewards",
    "approve": "needs a yes",
    "forbidden": "forbidden",
}


@record
class PolicyDecision:
    """A verdict on one effect that writes one kind of item, and in words the rule that says so.

    `exempt`: whatever any charter says, and however much was written.
    """

    verdict: Verdict
    effect: str
    kind: str
    rule: str = ""
    exempt: bool = False


def evaluate_policy(peer: Context, kinds: Collection[str], audience: str) -> PolicyDecision:
    """Whether an item may go to an audience; of several kinds all must be allowed."""
    return evaluate_policy_batch(peer, [tuple(kinds)], audience)[0]


def evaluate_policy_batch(
    peer: Context, items: Sequence[tuple[str, ...]], audience: str
) -> list[PolicyDecision]:
    """The same for many items, by the kinds of each; like ones are judged once."""
    holds = get_authorization(
        peer
    )  # which first forgets what was derived, where something else holds
    by_audience = peer.home.documents.get_derived(
        "verdicts", dict[str, dict[tuple[str, ...], PolicyDecision]]
    )
    found = by_audience.setdefault(audience, {})
    for kinds in items:
        if kinds not in found:
            permits = [_evaluate_kind(peer, holds, kind, audience) for kind in kinds]
            found[kinds] = max(permits, key=lambda one: STRICTNESS.index(one.verdict))
    return [found[kinds] for kinds in items]


def _evaluate_kind(peer: Context, auth: Authorization, kind: str, audience: str) -> PolicyDecision:
    effect = effect_for_audience(audience, peer.address)
    to_human = audience != ALL and peer.short_name(audience) in auth.mailboxes
    if kind in EXEMPT_KINDS or to_human or auth.is_mailbox:
        return PolicyDecision("free", effect, kind, exempt=True)
    if not auth.policy.has_network_charter:
        return PolicyDecision("forbidden", effect, kind, _NO_CHARTER_REASON)
    ruled = auth.policy.evaluate(effect, kind)
    named = effect
    if audience != ALL and "@" in peer.short_name(audience):  # it has to leave the cluster, too
        leaves = auth.policy.evaluate("carry", kind)
        if STRICTNESS.index(leaves.verdict) > STRICTNESS.index(ruled.verdict):
            ruled = leaves
            named = "carry"
    verdict = ruled.verdict
    if verdict == "approve" and kind in KINDS_WITHOUT_APPROVAL:
        verdict = "notice"
    return PolicyDecision(verdict, effect, kind, _describe_rule(ruled, named, kind))


def evaluate_run_policy(peer: Context, methods: Collection[str]) -> PolicyDecision:
    """What charters say of running something here that counts as all of these methods.

    They bind stewards, too: whoever wanted it, a program or an agent does it.
    """
    policy = get_authorization(peer).policy
    ruled = [(policy.evaluate(RUN_EFFECT, method), method) for method in methods]
    found, method = max(ruled, key=lambda one: STRICTNESS.index(one[0].verdict))
    return PolicyDecision(
        found.verdict, RUN_EFFECT, method, _describe_rule(found, RUN_EFFECT, method)
    )


def evaluate_local_effect(peer: Context, effect: str) -> PolicyDecision:
    """Whether an effect that writes no item may happen. What cannot be asked for is forbidden."""
    holds = get_authorization(peer)
    if not holds.policy.has_network_charter and not holds.is_mailbox:
        return PolicyDecision("forbidden", effect, "", _NO_CHARTER_REASON)
    ruled = RuleMatch("free") if holds.is_mailbox else holds.policy.evaluate(effect, "")
    verdict: Verdict = "forbidden" if ruled.verdict == "approve" else ruled.verdict
    return PolicyDecision(verdict, effect, "", _describe_rule(ruled, effect, ""))


def _describe_rule(match: RuleMatch, effect: str, kind: str) -> str:
    if match.rule is None:
        return ""
    verdict = _VERDICT_PHRASES.get(match.verdict, "free")
    return f"{verdict} by the charter of {describe_scope(match.scope)}: {effect} {kind}"


def have_rules_changed(peer: Context) -> bool:
    """Whether charters or decisions are others than `apply_decisions` saw last."""
    return (peer.home.state.get_text("rules") or "") != get_rules_hash(peer)


def get_rules_hash(peer: Context) -> str:
    """What verdicts rest on, as one hash; empty where nothing is ruled."""
    holds = get_authorization(peer)
    return peer.home.documents.get_derived("rules", lambda: _hash_rules(holds))


def _hash_rules(auth: Authorization) -> str:
    if not auth.decisions and not any(one.policy for one in auth.policy.charters):
        return ""
    decided = sorted(
        (one.of, one.decision, one.scope, str(one.until))
        for said in auth.decisions.values()
        for one in said
    )
    said = repr((auth.policy.charters, decided, auth.mailboxes, auth.is_mailbox))
    return hashlib.sha256(said.encode()).hexdigest()


def find_exceeded_budget(peer: Context, effect: str, count: int) -> str | None:
    """Why so many more items are too many, and when they are not any more; None: they are not.

    Counted by the wall clock over everything written, also what waits for a yes or was refused one:
    asking has a bound, too.
    """
    holds = get_authorization(peer)
    now = peer.clock.wall_ms()
    published = effect == "publish"
    but = EXEMPT_KINDS if published else EXEMPT_KINDS | {Relay.kind}  # what is carried for others
    for budget in () if holds.is_mailbox else holds.policy.get_budgets(effect):
        asks = peer.home.approvals
        since = now - budget.ms
        used = asks.count_written(published=published, since_ms=since, exclude=but)
        if used + count <= budget.amount:
            continue
        said = f"over the budget of the charter: {budget.amount} × {effect} in {_format_rounded_duration(budget.ms)}"
        if count > budget.amount:
            return said
        first = asks.get_written_time_ms(
            published=published, since_ms=since, exclude=but, ordinal=used + count - budget.amount
        )
        return f"{said}; possible again in {_format_rounded_duration((first or now) + budget.ms - now)}"
    return None


def is_within_auto_send_limit(peer: Context, audience: str) -> bool:
    """Whether one more automatic item may go to an audience in this hour."""
    since = peer.clock.wall_ms() - HOUR_MS
    return peer.home.sent.count_automatic(audience, since) < MAX_AUTO_SENDS_PER_HOUR


def _format_rounded_duration(duration_ms: int) -> str:
    for unit, size in (("d", 24 * HOUR_MS), ("h", HOUR_MS), ("min", 60_000)):
        if duration_ms >= size and (duration_ms % size == 0 or duration_ms >= 2 * size):
            return f"{-(-duration_ms // size)} {unit}"
    return f"{max(-(-duration_ms // 1000), 1)} s"
