"""Determine which verified steward documents are in effect, and evaluate charter policy.

The result is a pure function of the stored documents and the time, so peers with the same documents
agree. It is computed in this order:

1. The chain of roots, and the grants of the newest one. Documents that it voids are ignored.
2. Delegations and revocations, as far as their signers are authorized.
3. For every other type and scope, the newest document whose signers are authorized now.

If no authorized document is left, the previous one stays in effect: withdrawing a key does not
cancel a document that has not been replaced. The version numbers that the key used become free.

The effective charters form one `Policy`. Within a charter, the first matching rule decides. Across
charters, the strictest verdict wins and all budgets apply.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Final, Literal

from soma_protocol.governance.documents import (
    DECISION,
    DELEGATION,
    ORDER,
    REVOCATION,
    ROOT,
    Budget,
    Charter,
    Delegation,
    Goal,
    Order,
    Revocation,
    Root,
    Rule,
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
    intern_trust,
)
from soma_protocol.records import record, replace

# These types determine the validity of the others, so they are read first, in this order.
TRUST_DOCUMENT_TYPES: Final = (ROOT, DELEGATION, REVOCATION)

# In a charter, `task` stands for giving out a task, and `step` for every later message about it.
_RULE_KINDS = {
    "task-submit": "task",
    "task-state": "step",
    "task-event": "step",
    "task-commits": "step",
    "task-notifier": "step",
}


@record
class DocumentSummary:
    """The metadata of a previously verified steward document, with a lazily loaded body.

    Attributes:
        number: Its version, or 0 if it is unversioned.
        keys: The public keys that signed it.
        load_body: Returns the parsed body.
    """

    type: str
    scope: str
    number: int
    hash: str
    keys: frozenset[str]
    load_body: Callable[[], StewardBody]


@record
class EffectiveDocuments:
    """The steward documents and halts that currently apply.

    Attributes:
        trust: The current signing authority.
        roots: The digests of the root chain, from version 1.
        newest: The digest of the effective document for each (type, scope).
        unauthorized: The (type, scope) pairs whose effective document has signers that are no
            longer authorized.
        halts: The halts and pauses that have not been lifted, by digest.
        recompute_at_ms: The time at which an expiry may change this result, or None if only a new
            document can.
    """

    trust: Trust
    roots: tuple[str, ...]
    newest: dict[tuple[str, str], str]
    unauthorized: frozenset[tuple[str, str]]
    halts: dict[str, Order]
    recompute_at_ms: int | None


def compute_effective_documents(
    network: str, stored: Sequence[DocumentSummary], now_ms: int
) -> EffectiveDocuments | None:
    """Determine which steward documents are in effect, or return None without the first root.

    Args:
        network: The network id, which is the digest of the first root.
        stored: All documents that have been verified.
        now_ms: The later of the wall clock and the last time that the home recorded.
    """
    by_type: dict[str, list[DocumentSummary]] = {}
    for document in stored:
        by_type.setdefault(document.type, []).append(document)
    roots = _build_root_chain(network, by_type.pop(ROOT, []))
    if not roots:
        return None
    root_trusts = [
        build_root_trust(network, _load_body_as(document, Root), document.hash)
        for document in roots
    ]
    for type_ in (DELEGATION, REVOCATION, ORDER):
        documents = by_type.get(type_, ())
        by_type[type_] = [entry for entry in documents if not is_void(entry, root_trusts[-1])]
        if root_trusts[-1].root.keep:
            by_type[type_] = [
                replace(entry, keys=root_trusts[-1].resolve_signers(entry.hash, entry.keys))
                for entry in by_type[type_]
            ]
    delegations = by_type.pop(DELEGATION, [])
    signed_delegations = [
        SignedDelegation(_load_body_as(document, Delegation), document.keys, document.hash)
        for document in delegations
    ]
    root_revocations, delegate_revocations = _classify_revocations(
        by_type.pop(REVOCATION, []), root_trusts, signed_delegations
    )
    current_root = root_trusts[-1].root
    trust = extend_trust(
        root_trusts[-1], signed_delegations, root_revocations, now_ms, delegate_revocations
    )
    orders = by_type.pop(ORDER, [])
    by_type.pop(DECISION, None)
    newest, unauthorized = _select_newest(
        [*delegations, *chain.from_iterable(by_type.values())], trust
    )
    newest[ROOT, "*"] = roots[-1].hash
    expiry_times = [document.delegation.until for document in signed_delegations] + [
        current_root.until
    ]
    next_expiry_ms = min(
        (
            expiry_ms + EXPIRY_GRACE_MS
            for expiry_ms in expiry_times
            if expiry_ms and expiry_ms + EXPIRY_GRACE_MS >= now_ms
        ),
        default=None,
    )
    return EffectiveDocuments(
        intern_trust(trust),
        tuple(document.hash for document in roots),
        newest,
        unauthorized,
        _collect_active_halts(orders, trust),
        None if next_expiry_ms is None else next_expiry_ms + 1,
    )


def _classify_revocations(
    revocations: list[DocumentSummary],
    root_trusts: list[Trust],
    delegations: list[SignedDelegation],
) -> tuple[list[Revocation], list[Revocation]]:
    """Split the valid revocations into those by root stewards and those by delegates.

    A revocation stays valid if its signers later lose their role. A delegate's revocation is
    dropped if a root steward revoked that delegate, regardless of arrival order.
    """
    by_root = [
        document
        for document in revocations
        if any(_may_revoke(document, trust) for trust in root_trusts)
    ]
    revoked_by_root = frozenset(
        (body.key, body.scope)
        for body in (_load_body_as(document, Revocation) for document in by_root)
    )
    historical_trusts = [
        replace(build_historical_trust(trust, delegations), revoked=revoked_by_root)
        for trust in root_trusts
    ]
    by_delegates = [
        document
        for document in revocations
        if document not in by_root
        and any(_may_revoke(document, trust) for trust in historical_trusts)
    ]
    return (
        [_load_body_as(document, Revocation) for document in by_root],
        [_load_body_as(document, Revocation) for document in by_delegates],
    )


def _may_revoke(document: DocumentSummary, trust: Trust) -> bool:
    return trust.find_grant("revocation", document.scope, document.keys) is not None


def _build_root_chain(network: str, roots: Iterable[DocumentSummary]) -> list[DocumentSummary]:
    """Order the roots from version 1 by following their `prev` digests.

    A home stores only the first successor that it saw for each root, so a thief with the keys of a
    superseded root cannot redirect peers that know the real successor.
    """
    remaining = {root.hash: root for root in roots}
    first = remaining.pop(network, None)
    ordered = [] if first is None else [first]
    while ordered:
        successors = [
            root
            for root in remaining.values()
            if _load_body_as(root, Root).prev == ordered[-1].hash
        ]
        if not successors:
            break
        ordered.append(min(successors, key=lambda root: root.hash))
        del remaining[ordered[-1].hash]
    return ordered


def _select_newest(
    documents: list[DocumentSummary], trust: Trust
) -> tuple[dict[tuple[str, str], str], frozenset[tuple[str, str]]]:
    """For each type and scope, pick the authorized document with the highest version.

    The lowest digest breaks a tie. Also return the pairs that have no authorized document.
    """
    newest: dict[tuple[str, str], str] = {}
    unauthorized: set[tuple[str, str]] = set()
    by_type_and_scope: dict[tuple[str, str], list[DocumentSummary]] = {}
    for document in sorted(documents, key=lambda document: (-document.number, document.hash)):
        by_type_and_scope.setdefault((document.type, document.scope), []).append(document)
    for type_and_scope, ranked in by_type_and_scope.items():
        best = next((document for document in ranked if is_authorized(document, trust)), None)
        if best is None:
            best = next((document for document in ranked if not is_void(document, trust)), None)
            if best is None:
                continue
            unauthorized.add(type_and_scope)
        newest[type_and_scope] = best.hash
    return newest, frozenset(unauthorized)


def is_void(document: DocumentSummary, trust: Trust) -> bool:
    """Return whether a reset has voided a stored document."""
    return trust.root.generation is not None and trust.is_void(document.load_body())


def is_authorized(document: DocumentSummary, trust: Trust) -> bool:
    """Return whether the signers of a stored document may currently sign it."""
    return trust.authorizes(
        document.load_body(), trust.resolve_signers(document.hash, document.keys)
    )


def _collect_active_halts(orders: list[DocumentSummary], trust: Trust) -> dict[str, Order]:
    """Return the halts that have not been lifted by a steward who may still resume."""
    valid_orders: dict[str, Order] = {}
    for document in orders:
        body = _load_body_as(document, Order)
        if body.order != "resume" or any(
            trust.may_sign("resume", document.scope, key) for key in document.keys
        ):
            valid_orders[document.hash] = body
    return find_active_halts(valid_orders)


def _load_body_as[T](document: DocumentSummary, body_type: type[T]) -> T:
    body = document.load_body()
    assert isinstance(body, body_type)
    return body


Verdict = Literal["allowed", "approve", "forbidden"]
STRICTNESS: Final[tuple[Verdict, ...]] = ("allowed", "approve", "forbidden")


@record
class RuleMatch:
    """The result of a policy evaluation.

    Attributes:
        verdict: The verdict.
        rule: The rule that matched, or None if none did.
        scope: The scope of that rule's charter.
    """

    verdict: Verdict
    rule: Rule | None = None
    scope: str = "*"


@record
class Policy:
    """The combined policy of all effective charters that cover one peer, broadest scope first."""

    charters: tuple[Charter, ...] = ()

    @property
    def has_network_charter(self) -> bool:
        """Whether the network-wide charter is present. Without it, nothing is allowed."""
        return any(charter.scope == "*" for charter in self.charters)

    @property
    def goals(self) -> tuple[Goal, ...]:
        """The active goals without duplicate ids, from the broadest charter first."""
        by_id: dict[str, Goal] = {}
        for charter in self.charters:
            for goal in charter.goals:
                if goal.state == "active":
                    by_id.setdefault(goal.id, goal)
        return tuple(by_id.values())

    @property
    def values(self) -> tuple[str, ...]:
        """The charters' stated values without duplicates, from the broadest charter first."""
        return tuple(dict.fromkeys(value for charter in self.charters for value in charter.values))

    def evaluate(self, effect: str, kind: str) -> RuleMatch:
        """Return the strictest verdict of any charter on an action (effect), such as `send`.

        `kind` is the kind of message, or empty for an action that writes none.
        """
        kind = _RULE_KINDS.get(kind, kind)
        matches = [_evaluate_charter(charter, effect, kind) for charter in self.charters]
        return max(
            matches, key=lambda match: STRICTNESS.index(match.verdict), default=RuleMatch("allowed")
        )

    def get_budgets(self, resource: str) -> tuple[Budget, ...]:
        """Return all budgets that limit a resource, such as `money` or `tokens`."""
        return tuple(
            budget
            for charter in self.charters
            for budget in charter.budgets
            if budget.resource == resource
        )


RUN_EFFECT: Final = "run"


def effect_for_audience(audience: str, author: str) -> str:
    """Return the action that policy rules check when `author` sends a message to `audience`.

    It is `publish` for all peers, `run` for the author itself, and otherwise `send`.
    """
    # Deferred: `page` loads the cryptography library, which evaluating documents does not need.
    from soma_protocol.page import ALL

    if audience == author:
        return RUN_EFFECT
    return "publish" if audience == ALL else "send"


def _evaluate_charter(charter: Charter, effect: str, kind: str) -> RuleMatch:
    for rule in charter.policy:
        if rule.effect in ("*", effect) and rule.kind in ("*", kind):
            return RuleMatch(_parse_verdict(rule.verdict), rule, charter.scope)
    return RuleMatch("allowed")


def _parse_verdict(text: str) -> Verdict:
    return next((verdict for verdict in STRICTNESS if verdict == text), "forbidden")


def build_policy(charters: Sequence[Charter]) -> Policy:
    """Combine the charters that cover one peer, ordered from the whole network to that peer."""
    return Policy(tuple(sorted(charters, key=lambda charter: _scope_sort_key(charter.scope))))


def _scope_sort_key(scope: str) -> tuple[int, int, str]:
    if scope == "*":
        return (0, 0, scope)
    return (1 + ("@" in scope), scope.count("."), scope)
