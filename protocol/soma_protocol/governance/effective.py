"""What is in force of all that verified once, and what it allows an agent to do.

One pure answer, so that all who hold the same agree. In this order: the chain of roots; what it
grants; delegations and revocations, as far as whoever signed them has the right; of every other
kind the newest document that its signers may sign *now*. Where none is left that they may, what
held before stays: a key that is withdrawn takes nothing out of force that nobody has replaced, and
the numbers that it used up do not count any more.

The charters in force make one `Policy`: rules, goals, budgets, votes. Within one charter the first
rule that fits decides; of several charters the strictest verdict counts, every budget holds, and
where two name a votable key, the one of the wider scope says which roster votes. Values in, values
out: no clock.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Final, Literal, TypeVar

from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    DELEGATION,
    ORDER,
    REVOCATION,
    ROOT,
    ROSTER,
    Budget,
    Charter,
    Delegation,
    Goal,
    Order,
    Revocation,
    Root,
    Rule,
    VotableKey,
    find_active_halts,
)
from soma_protocol.governance.trust import (
    EXPIRY_GRACE_MS,
    SignedDelegation,
    StewardBody,
    Trust,
    build_historical_trust,
    build_root_trust,
    extend_trust,
    find_authorization_error,
    intern_trust,
)
from soma_protocol.records import record, replace

T = TypeVar("T")

# These change what others are worth, so they are read first, in this order.
TRUST_DOCUMENT_TYPES: Final = (ROOT, DELEGATION, REVOCATION)


@record
class StoredDocument:
    """A document that verified once, and whose signatures it carries; `read` gives its body."""

    type: str
    scope: str
    number: int
    digest: str
    keys: frozenset[str]
    load_body: Callable[[], StewardBody]


@record
class EffectiveDocuments:
    """`roots`: digests from version 1 on. `newest`: (type, scope) → digest of what is in force.

    `unsure`: where that is not by those who may sign it now. `halts`: halts and pauses that nothing
    lifts, by digest. `until`: from then on, ms since 1970,
    it may be another one; None: it stays until a document comes.
    """

    trust: Trust
    roots: tuple[str, ...]
    newest: dict[tuple[str, str], str]
    unauthorized: frozenset[tuple[str, str]]
    halts: dict[str, Order]
    recompute_at_ms: int | None


def compute_effective_documents(
    network: str, stored: Sequence[StoredDocument], now_ms: int
) -> EffectiveDocuments | None:
    """What is in force now; None where the first root, whose digest `network` is, is not held.

    `now_ms` is the later of two: the own clock, and when the home last knew the time.
    """
    by_type: dict[str, list[StoredDocument]] = {}
    for one in stored:
        by_type.setdefault(one.type, []).append(one)
    roots = _build_root_chain(network, by_type.pop(ROOT, []))
    if not roots:
        return None
    delegations = by_type.pop(DELEGATION, [])
    signed = [
        SignedDelegation(_load_body_as(one, Delegation), one.keys, one.digest)
        for one in delegations
    ]
    bare = [build_root_trust(network, _load_body_as(one, Root), one.digest) for one in roots]
    void, more = _classify_revocations(by_type.pop(REVOCATION, []), bare, signed)
    last = bare[-1].root
    trust = extend_trust(bare[-1], signed, void, now_ms, more)
    orders = by_type.pop(ORDER, [])
    by_type.pop(DECISION, None)
    newest, unsure = _select_newest([*delegations, *chain.from_iterable(by_type.values())], trust)
    newest[ROOT, "*"] = roots[-1].digest
    ends = [one.delegation.until for one in signed] + [last.until]
    until = min(
        (end + EXPIRY_GRACE_MS for end in ends if end and end + EXPIRY_GRACE_MS >= now_ms),
        default=None,
    )
    return EffectiveDocuments(
        intern_trust(trust),
        tuple(one.digest for one in roots),
        newest,
        unsure,
        _collect_active_halts(orders, trust),
        None if until is None else until + 1,
    )


def _classify_revocations(
    revocations: list[StoredDocument], root_trusts: list[Trust], delegations: list[SignedDelegation]
) -> tuple[list[Revocation], list[Revocation]]:
    """Revocations by keys that a root of the chain names, and by delegated stewards.

    They count for good, whoever lost the right since. Of the latter those do not whose signers a
    key of a root has revoked, also if they were read first.
    """
    void = [one for one in revocations if any(_may_revoke(one, trust) for trust in root_trusts)]
    firm = frozenset(
        (body.key, body.scope) for body in (_load_body_as(one, Revocation) for one in void)
    )
    once = [
        replace(build_historical_trust(trust, delegations), revoked=firm) for trust in root_trusts
    ]
    more = [
        one for one in revocations if one not in void and any(_may_revoke(one, t) for t in once)
    ]
    return [_load_body_as(one, Revocation) for one in void], [
        _load_body_as(one, Revocation) for one in more
    ]


def _may_revoke(document: StoredDocument, trust: Trust) -> bool:
    return trust.find_grant("revocation", document.scope, document.keys) is not None


def _build_root_chain(network: str, roots: Iterable[StoredDocument]) -> list[StoredDocument]:
    """From version 1 on; each was opened as the next one of its `prev`.

    Of two that follow one root a home holds the one that it saw first, which stays: who stole the
    keys of a root that is over must not lead away those who know better.
    """
    left = {one.digest: one for one in roots}
    first = left.pop(network, None)
    found = [] if first is None else [first]
    while found:
        after = [one for one in left.values() if _load_body_as(one, Root).prev == found[-1].digest]
        if not after:
            break
        found.append(min(after, key=lambda one: one.digest))
        del left[found[-1].digest]
    return found


def _select_newest(
    documents: list[StoredDocument], trust: Trust
) -> tuple[dict[tuple[str, str], str], frozenset[tuple[str, str]]]:
    """For each scope: the highest number, then the lowest digest, of those that hold."""
    found: dict[tuple[str, str], str] = {}
    unsure: set[tuple[str, str]] = set()
    by_place: dict[tuple[str, str], list[StoredDocument]] = {}
    for one in sorted(documents, key=lambda one: (-one.number, one.digest)):
        by_place.setdefault((one.type, one.scope), []).append(one)
    for place, ranked in by_place.items():
        best = next((one for one in ranked if is_authorized(one, trust)), None)
        if best is None:
            unsure.add(place)
        found[place] = (best or ranked[0]).digest
    return found, frozenset(unsure)


def is_authorized(document: StoredDocument, trust: Trust) -> bool:
    """Whether those who signed it may sign it together now."""
    return (
        find_authorization_error(document.load_body(), document.scope, document.keys, trust) is None
    )


def find_voting_dependencies(
    stored: Sequence[StoredDocument], effective: EffectiveDocuments
) -> frozenset[str]:
    """By which of these votes are judged, though newer versions may have taken their place.

    Of each key that a charter in force declares votable the rosters that it, or an earlier version
    of it, names, and those versions: what was agreed on by them holds for newcomers, too.
    """
    by_digest = {one.digest: one for one in stored if one.type == CHARTER}
    rosters: dict[tuple[str, int], list[StoredDocument]] = {}
    for one in stored:
        if one.type == ROSTER:
            rosters.setdefault((one.scope, one.number), []).append(one)
    found: set[str] = set()
    for (type_, scope), digest in effective.newest.items():
        last = _load_body_as(by_digest[digest], Charter) if type_ == CHARTER else None
        keys = {(votable.key, votable.cluster) for votable in (last.votable if last else ())}
        for one in by_digest.values() if keys else ():
            if one.scope != scope or one.number > by_digest[digest].number:
                continue
            named = [v for v in _load_body_as(one, Charter).votable if (v.key, v.cluster) in keys]
            found.update([one.digest] if named else [])
            every = [rosters.get((v.cluster, v.roster), []) for v in named]
            found.update(_select_roster(some, effective.trust).digest for some in every if some)
    return frozenset(found)


def _select_roster(rosters: list[StoredDocument], trust: Trust) -> StoredDocument:
    """Of those of one number one by whoever may sign it now; of those the lowest digest."""
    return min(rosters, key=lambda one: (not is_authorized(one, trust), one.digest))


def _collect_active_halts(orders: list[StoredDocument], trust: Trust) -> dict[str, Order]:
    """Whoever stops somebody has stopped it until it is let go by those who may do that now."""
    known: dict[str, Order] = {}
    for one in orders:
        body = _load_body_as(one, Order)
        # A higher threshold since then takes nothing back; a right that all of them lost does.
        if body.order != "resume" or any(
            trust.may_sign("resume", one.scope, key) for key in one.keys
        ):
            known[one.digest] = body
    return find_active_halts(known)


def _load_body_as(document: StoredDocument, body_type: type[T]) -> T:
    body = document.load_body()
    assert isinstance(body, body_type)
    return body


Verdict = Literal["free", "notice", "approve", "forbidden"]
GoalWarning = Literal["no-goal", "unknown-goal"]
STRICTNESS: Final[tuple[Verdict, ...]] = ("free", "notice", "approve", "forbidden")


@record
class RuleMatch:
    """A verdict, the rule that says it and the scope of its charter; None where all is free."""

    verdict: Verdict
    rule: Rule | None = None
    scope: str = "*"


@record
class Policy:
    """What holds for one peer; `charters` are those in force whose scope it is in, widest first."""

    charters: tuple[Charter, ...] = ()

    @property
    def has_network_charter(self) -> bool:
        """Whether the charter of the whole network is among them: without it nothing is allowed."""
        return any(charter.scope == "*" for charter in self.charters)

    @property
    def goals(self) -> tuple[Goal, ...]:
        """The goals that are active, those of the widest charter first; each id once."""
        found: dict[str, Goal] = {}
        for charter in self.charters:
            for goal in charter.goals:
                if goal.state == "active":
                    found.setdefault(goal.id, goal)
        return tuple(found.values())

    def check_goals(self, serves: Sequence[str]) -> GoalWarning | None:
        """See `flag_of`."""
        return check_served_goals(self.goals, serves)

    @property
    def values(self) -> tuple[str, ...]:
        """The values, those of the widest charter first."""
        return tuple(dict.fromkeys(value for one in self.charters for value in one.values))

    def evaluate(self, effect: str, kind: str) -> RuleMatch:
        """What becomes of an effect that writes an item of this kind (empty: it writes none)."""
        found = [_evaluate_charter(charter, effect, kind) for charter in self.charters]
        return max(found, key=lambda one: STRICTNESS.index(one.verdict), default=RuleMatch("free"))

    def get_budgets(self, resource: str) -> tuple[Budget, ...]:
        """Every bound on `what`; all of them hold."""
        return tuple(b for charter in self.charters for b in charter.budgets if b.what == resource)

    def get_votable_key(self, key: str, cluster: str) -> VotableKey | None:
        """Whether the peers of a cluster may agree on `key`; the widest charter that says so."""
        return next((v for v in self.list_votable_keys(cluster) if v.key == key), None)

    def list_votable_keys(self, cluster: str) -> tuple[VotableKey, ...]:
        """What the peers of a cluster may agree on; each key once."""
        found: dict[str, VotableKey] = {}
        for charter in self.charters:
            for votable in charter.votable:
                if votable.cluster == cluster:
                    found.setdefault(votable.key, votable)
        return tuple(found.values())


RUN_EFFECT: Final = "run"


def effect_for_audience(audience: str, author: str) -> str:
    """What an item of `author` does: `publish` to all, `send` to a peer, `run` at the author's."""
    from soma_protocol.page import (
        ALL,  # with keys, which whoever only weighs documents need not load
    )

    if audience == author:
        return RUN_EFFECT
    return "publish" if audience == ALL else "send"


def check_served_goals(goals: Sequence[Goal], serves: Sequence[str]) -> GoalWarning | None:
    """What is odd about something that says it serves these goals; nothing where there are none.

    `no-goal`: none of them is in force; `unknown-goal`: some are, and some are not.
    """
    known = {goal.id for goal in goals}
    if not known or (serves and known.issuperset(serves)):
        return None
    return "no-goal" if known.isdisjoint(serves) else "unknown-goal"


def _evaluate_charter(charter: Charter, effect: str, kind: str) -> RuleMatch:
    for rule in charter.policy:
        if rule.effect in ("*", effect) and rule.kind in ("*", kind):
            return RuleMatch(_parse_verdict(rule.verdict), rule, charter.scope)
    return RuleMatch("free")


def _parse_verdict(text: str) -> Verdict:
    return next((verdict for verdict in STRICTNESS if verdict == text), "forbidden")


def build_policy(charters: Sequence[Charter]) -> Policy:
    """The policy of whoever all of these speak for; `*` first, then regions, clusters, peers."""
    return Policy(tuple(sorted(charters, key=lambda charter: _scope_sort_key(charter.scope))))


def _scope_sort_key(scope: str) -> tuple[int, int, str]:
    if scope == "*":
        return (0, 0, scope)
    return (1 + ("@" in scope), scope.count("."), scope)
