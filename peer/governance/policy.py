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
from peer.governance.in_force import Authorization, authorization
from protocol import HOUR_MS
from protocol.governance.in_force import RUN, STRICTNESS, Ruled, Verdict, effect_to
from protocol.messages import Digest, Erasure, Escalation, Relay, Request
from protocol.names import describe_scope
from protocol.page import ALL
from protocol.records import record

auto_sends_hourly_max = 30  # automatic messages to one reader
BOUND_KEY = "automatic"  # of what a person is told, for a day, where automatic items hit a bound
ALWAYS_FREE: Final = frozenset((Escalation.kind, Request.kind, Digest.kind, Erasure.kind))
NEVER_ASKED: Final = frozenset(("vote", "certificate"))
# Whoever has not heard yet what is allowed asks nobody; every network has a charter from the start.
_UNKNOWN: Final = "no charter of the network is known here yet; `peer tick` looks for it"
_WORDS: Final = {"notice": "told to stewards", "approve": "needs a yes", "forbidden": "forbidden"}


@record
class Permit:
    """A verdict on one effect that writes one kind of item, and in words the rule that says so.

    `exempt`: whatever any charter says, and however much was written.
    """

    verdict: Verdict
    effect: str
    kind: str
    rule: str = ""
    exempt: bool = False


def judge(peer: Context, kinds: Collection[str], audience: str) -> Permit:
    """Whether an item may go to an audience; of several kinds all must be allowed."""
    return judge_all(peer, [tuple(kinds)], audience)[0]


def judge_all(peer: Context, items: Sequence[tuple[str, ...]], audience: str) -> list[Permit]:
    """The same for many items, by the kinds of each; like ones are judged once."""
    holds = authorization(peer)  # which first forgets what was derived, where something else holds
    by_audience = peer.home.documents.derived("verdicts", dict[str, dict[tuple[str, ...], Permit]])
    found = by_audience.setdefault(audience, {})
    for kinds in items:
        if kinds not in found:
            permits = [_judge_one(peer, holds, kind, audience) for kind in kinds]
            found[kinds] = max(permits, key=lambda one: STRICTNESS.index(one.verdict))
    return [found[kinds] for kinds in items]


def _judge_one(peer: Context, holds: Authorization, kind: str, audience: str) -> Permit:
    effect = effect_to(audience, peer.address)
    to_human = audience != ALL and peer.bare(audience) in holds.mailboxes
    if kind in ALWAYS_FREE or to_human or holds.is_mailbox:
        return Permit("free", effect, kind, exempt=True)
    if not holds.policy.is_known:
        return Permit("forbidden", effect, kind, _UNKNOWN)
    ruled, named = holds.policy.rule(effect, kind), effect
    if audience != ALL and "@" in peer.bare(audience):  # it has to leave the cluster, too
        leaves = holds.policy.rule("carry", kind)
        if STRICTNESS.index(leaves.verdict) > STRICTNESS.index(ruled.verdict):
            ruled, named = leaves, "carry"
    verdict = ruled.verdict
    if verdict == "approve" and kind in NEVER_ASKED:
        verdict = "notice"
    return Permit(verdict, effect, kind, _words(ruled, named, kind))


def judge_run(peer: Context, methods: Collection[str]) -> Permit:
    """What charters say of running something here that counts as all of these methods.

    They bind stewards, too: whoever wanted it, a program or an agent does it.
    """
    policy = authorization(peer).policy
    ruled = [(policy.rule(RUN, method), method) for method in methods]
    found, method = max(ruled, key=lambda one: STRICTNESS.index(one[0].verdict))
    return Permit(found.verdict, RUN, method, _words(found, RUN, method))


def judge_inner(peer: Context, effect: str) -> Permit:
    """Whether an effect that writes no item may happen. What cannot be asked for is forbidden."""
    holds = authorization(peer)
    if not holds.policy.is_known and not holds.is_mailbox:
        return Permit("forbidden", effect, "", _UNKNOWN)
    ruled = Ruled("free") if holds.is_mailbox else holds.policy.rule(effect, "")
    verdict: Verdict = "forbidden" if ruled.verdict == "approve" else ruled.verdict
    return Permit(verdict, effect, "", _words(ruled, effect, ""))


def _words(ruled: Ruled, effect: str, kind: str) -> str:
    if ruled.rule is None:
        return ""
    verdict = _WORDS.get(ruled.verdict, "free")
    return f"{verdict} by the charter of {describe_scope(ruled.scope)}: {effect} {kind}"


def is_news(peer: Context) -> bool:
    """Whether charters or decisions are others than `apply_decisions` saw last."""
    return (peer.home.state.text("rules") or "") != rules(peer)


def rules(peer: Context) -> str:
    """What verdicts rest on, as one hash; empty where nothing is ruled."""
    holds = authorization(peer)
    return peer.home.documents.derived("rules", lambda: _summed(holds))


def _summed(holds: Authorization) -> str:
    if not holds.decisions and not any(one.policy for one in holds.policy.charters):
        return ""
    decided = sorted(
        (one.of, one.decision, one.scope, str(one.until))
        for said in holds.decisions.values()
        for one in said
    )
    said = repr((holds.policy.charters, decided, holds.mailboxes, holds.is_mailbox))
    return hashlib.sha256(said.encode()).hexdigest()


def over_budget(peer: Context, effect: str, wanted: int) -> str | None:
    """Why so many more items are too many, and when they are not any more; None: they are not.

    Counted by the wall clock over everything written, also what waits for a yes or was refused one:
    asking has a bound, too.
    """
    holds, now = authorization(peer), peer.clock.wall_ms()
    published = effect == "publish"
    but = ALWAYS_FREE if published else ALWAYS_FREE | {Relay.kind}  # what is carried for others
    for budget in () if holds.is_mailbox else holds.policy.budgets(effect):
        asks = peer.home.approvals
        since = now - budget.ms
        used = asks.written(published=published, since=since, but=but)
        if used + wanted <= budget.amount:
            continue
        said = f"over the budget of the charter: {budget.amount} × {effect} in {_span(budget.ms)}"
        if wanted > budget.amount:
            return said
        first = asks.written_at(
            published=published, since=since, but=but, n=used + wanted - budget.amount
        )
        return f"{said}; possible again in {_span((first or now) + budget.ms - now)}"
    return None


def has_room(peer: Context, audience: str) -> bool:
    """Whether one more automatic item may go to an audience in this hour."""
    since = peer.clock.wall_ms() - HOUR_MS
    return peer.home.sent.auto_count(audience, since) < auto_sends_hourly_max


def _span(ms: int) -> str:
    for unit, size in (("d", 24 * HOUR_MS), ("h", HOUR_MS), ("min", 60_000)):
        if ms >= size and (ms % size == 0 or ms >= 2 * size):
            return f"{-(-ms // size)} {unit}"
    return f"{max(-(-ms // 1000), 1)} s"
