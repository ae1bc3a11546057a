"""Trust: who may sign what, as the root, delegations and revocations in force say it together.

`RIGHTS` is *the* table: what is signed → the role whose keys sign it, and whether one of them is
enough or the role's threshold must be reached. A grant gives a role to keys within a scope. The
root gives some; a delegation passes on what its own signers have, never more. A peer's key is in no
grant, so nothing that a peer signs is ever a steward's word. `FORMS` has the form of each document
(`documents`), and `fault_under` says why those who signed one may not sign it.

Values in, values out: no clock. Nothing here opens or verifies anything (`authority` does), so that
whoever only weighs what verified before loads no keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from soma_protocol import HOUR_MS, limits
from soma_protocol.cache import memoized
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import (
    CHARTER,
    DECISION,
    DELEGATION,
    ORDER,
    REVOCATION,
    ROOT,
    ROSTER,
    Charter,
    Decision,
    Delegation,
    Order,
    Revocation,
    Root,
    Roster,
    scope_contains,
)
from soma_protocol.records import record, replace


@record
class SigningRule:
    """`together`: as many keys of the role as its threshold says; else any one of them."""

    role: str
    needs_threshold: bool


SIGNING_RULES: Final = {
    # what is signed        role          together
    "root": SigningRule("root", True),  # and by the root before it
    "charter": SigningRule("charter", True),
    "roster": SigningRule("roster", True),
    "delegation": SigningRule("delegation", True),
    "revocation": SigningRule("revocation", True),
    "halt": SigningRule("order", False),
    "pause": SigningRule("order", False),
    "resume": SigningRule("order", True),
    "approve": SigningRule("approval", True),
    "deny": SigningRule("approval", False),
}
STOP_ACTIONS: Final = (
    "halt",
    "pause",
)  # what any one of them can do, and also under a root that ended
ROLES: Final = tuple(dict.fromkeys(right.role for right in SIGNING_RULES.values()))
EXPIRY_GRACE_MS: Final = 48 * HOUR_MS  # clocks may be wrong


@record
class Grant:
    """`threshold` of these keys have a role within a scope.

    `depth`: how many delegations it hangs on; 0: the root itself gives it.
    """

    role: str
    scope: str
    keys: frozenset[str]
    threshold: int = 1
    members_max: int = limits.members_max
    until: int | None = None
    depth: int = 0


@record
class SignedDelegation:
    """A delegation that verified once, and the keys whose signatures it carries."""

    delegation: Delegation
    keys: frozenset[str]
    digest: str


@record
class Trust:
    """What a network's stewards may do now. Two of them are equal where they allow the same."""

    network: str
    root: Root
    digest: str
    grants: tuple[Grant, ...]
    revoked: frozenset[tuple[str, str]] = frozenset()  # (key, scope)
    expired: bool = False
    delegate_names: tuple[tuple[str, str], ...] = ()  # (key, name) of those whom delegations name
    # By which revocations are weighed, where delegated stewards revoked somebody: without that.
    revocation_trust: Trust | None = None

    def find_grant(self, action: str, scope: str, keys: frozenset[str]) -> Grant | None:
        """The widest grant by which these keys may sign together; None where there is none.

        `act` is a word of `RIGHTS`. Keys that are void, or have no such right, do not count.
        """
        found = self.list_grants(action, scope, keys)
        return max(found, key=lambda grant: grant.members_max, default=None)

    def list_grants(self, action: str, scope: str, keys: frozenset[str]) -> list[Grant]:
        """Every grant by which these keys may sign together."""
        if action == "revocation" and self.revocation_trust is not None:
            return self.revocation_trust.list_grants(action, scope, keys)
        right = SIGNING_RULES.get(action)
        return [
            grant
            for grant in self.grants
            if right is not None
            and grant.role == right.role
            and scope_contains(grant.scope, scope)
            and len(self._valid_keys(grant, keys, scope))
            >= (grant.threshold if right.needs_threshold else 1)
        ]

    def may_sign(self, action: str, scope: str, key: str) -> bool:
        """Whether a key may be one of those who sign it."""
        if action == "revocation" and self.revocation_trust is not None:
            return self.revocation_trust.may_sign(action, scope, key)
        right = SIGNING_RULES.get(action)
        return right is not None and any(
            grant.role == right.role
            and scope_contains(grant.scope, scope)
            and self._valid_keys(grant, frozenset((key,)), scope)
            for grant in self.grants
        )

    def count_missing_signatures(
        self, action: str, scope: str, keys: frozenset[str]
    ) -> tuple[int, frozenset[str]]:
        """How many more have to sign, and who can; 0 where these are enough.

        Of several grants the one counts that lacks least; (1, nobody) where there is none.
        """
        right = SIGNING_RULES[action]
        found = []
        for grant in self.grants:
            if grant.role == right.role and scope_contains(grant.scope, scope):
                signed = self._valid_keys(grant, keys, scope)
                asked = grant.threshold if right.needs_threshold else 1
                others = self._valid_keys(grant, grant.keys, scope) - keys
                rest = frozenset(self.get_steward_name(key) for key in others)
                found.append((max(asked - len(signed), 0), rest))
        return min(found, key=lambda one: (one[0], sorted(one[1])), default=(1, frozenset()))

    def get_steward_name(self, key: str) -> str:
        """What the steward who holds `key` is called; the start of the key where nobody says it."""
        return (
            self.root.get_steward_name(key) or dict(self.delegate_names).get(key) or f"{key[:8]}…"
        )

    def is_revoked(self, key: str, scope: str) -> bool:
        """Whether a revocation takes this key's word for `scope`."""
        return any(void == key and scope_contains(where, scope) for void, where in self.revoked)

    def __hash__(self) -> int:
        """Of what usually tells two of them apart; a whole root takes long."""
        return hash((self.network, self.digest, len(self.grants), self.revoked, self.expired))

    def _valid_keys(self, grant: Grant, keys: frozenset[str], scope: str) -> frozenset[str]:
        """Those of the grant's keys whose word counts for `scope`, which may be a part of it."""
        both = grant.keys & keys
        if not grant.depth or not self.revoked:
            return both
        return frozenset(key for key in both if not self.is_revoked(key, scope))


def build_root_trust(network: str, root: Root, digest: str) -> Trust:
    """What a root alone gives."""
    grants = [
        Grant(role.role, role.scope, frozenset(role.keys), role.threshold) for role in root.roles
    ]
    return Trust(network, root, digest, tuple(grants))


def extend_trust(
    trust: Trust,
    delegations: Iterable[SignedDelegation],
    root_revocations: Iterable[Revocation],
    now_ms: int,
    delegate_revocations: Iterable[Revocation] = (),
) -> Trust:
    """The same with delegations and revocations that verified once.

    A delegation counts as long as its signers have what it gives. Of those of one scope the highest
    version counts (of two the lower digest) whose signers have any right to it. Those that ended
    more than two days ago give nothing. `void`: revocations by keys that a root names; `more`: by
    delegated stewards. Of these none takes another's right to revoke, or what holds would hang on
    which of two stewards who revoke each other was heard first.
    """
    known = list(delegations)
    firm = frozenset((one.key, one.scope) for one in root_revocations)
    before = _apply_delegations(trust, known, firm, now_ms)
    rest = frozenset((one.key, one.scope) for one in delegate_revocations)
    if rest <= firm:
        return before
    return replace(_apply_delegations(trust, known, firm | rest, now_ms), revocation_trust=before)


def _apply_delegations(
    trust: Trust,
    delegations: Iterable[SignedDelegation],
    revoked: frozenset[tuple[str, str]],
    now_ms: int,
) -> Trust:
    over = trust.root.until is not None and now_ms > trust.root.until + EXPIRY_GRACE_MS
    known = replace(trust, revoked=revoked, expired=over)
    by_scope: dict[str, list[SignedDelegation]] = {}
    for one in sorted(delegations, key=lambda one: (-one.delegation.version, one.digest)):
        by_scope.setdefault(one.delegation.scope, []).append(one)
    # The wide ones first: what a delegation hangs on always speaks for more than itself.
    for scope in sorted(by_scope, key=_scope_sort_key):
        for one in by_scope[scope]:
            depth = _delegation_depth(known, one)
            if depth is not None:
                called = [(steward.key, steward.name) for steward in one.delegation.stewards]
                known = replace(
                    known,
                    grants=(*known.grants, *_delegated_grants(one, depth, now_ms)),
                    delegate_names=(*known.delegate_names, *called),
                )
                break
    return known


def build_historical_trust(trust: Trust, delegations: Iterable[SignedDelegation]) -> Trust:
    """What was granted under a root at any time, whatever was taken back or revoked since."""
    found = list(delegations)
    given = [grant for one in found for grant in _delegated_grants(one, 1, 0)]
    called = [(steward.key, steward.name) for one in found for steward in one.delegation.stewards]
    return replace(
        trust,
        grants=(*trust.grants, *given),
        revoked=frozenset(),
        expired=False,
        delegate_names=tuple(called),
        revocation_trust=None,
    )


def _scope_sort_key(scope: str) -> tuple[int, str]:
    """Ascending: whatever contains a scope stands before it."""
    labels = 0 if scope == "*" else scope.count(".") + 1
    return (limits.address_chars_max if "@" in scope else labels, scope)


def _delegation_depth(trust: Trust, signed: SignedDelegation) -> int | None:
    """On how many delegations this one hangs, itself counted; None where it has no right."""
    for depth in sorted({grant.depth for grant in trust.grants}):
        near = replace(trust, grants=tuple(g for g in trust.grants if g.depth <= depth))
        if may_delegate(near, signed.delegation, signed.keys):
            return depth + 1
    return None


def may_delegate(trust: Trust, delegation: Delegation, keys: frozenset[str]) -> bool:
    """Whether these keys may sign this delegation: they have every right that it gives.

    What a delegation of the same scope gives does not count: who was given a scope cannot extend
    what it was given, and no delegation hangs on one that it would replace.
    """
    scope = delegation.scope
    above = replace(
        trust,
        grants=tuple(
            grant
            for grant in trust.grants
            if not grant.depth
            or (grant.scope != scope and grant.depth < limits.delegation_depth_max)
        ),
        revocation_trust=None,
    )
    return bool(above.list_grants("delegation", scope, keys)) and all(
        _may_delegate_role(above, role, delegation, keys) for role in delegation.roles
    )


def _may_delegate_role(
    trust: Trust, role: str, delegation: Delegation, keys: frozenset[str]
) -> bool:
    act = next(
        (act for act, right in SIGNING_RULES.items() if right == SigningRule(role, True)), None
    )
    if act is None:
        return True  # an unknown word gives nothing
    until = limits.int_abs_max if delegation.until is None else delegation.until
    return any(
        delegation.members_max <= grant.members_max
        and (grant.until is None or until <= grant.until)
        for grant in trust.list_grants(act, delegation.scope, keys)
    )


def _delegated_grants(signed: SignedDelegation, depth: int, now_ms: int) -> list[Grant]:
    delegation = signed.delegation
    if delegation.until is not None and now_ms > delegation.until + EXPIRY_GRACE_MS:
        return []
    keys = frozenset(steward.key for steward in delegation.stewards)
    return [
        Grant(
            role,
            delegation.scope,
            keys,
            delegation.threshold,
            delegation.members_max,
            delegation.until,
            depth,
        )
        for role in delegation.roles
        if role in ROLES and role != "root"
    ]


@memoized
def intern_trust(trust: Trust) -> Trust:
    """Equal ones as one object, where many peers remember together: they compare at once."""
    return trust


StewardBody = Root | Charter | Roster | Delegation | Revocation | Order | Decision
BODY_TYPES: dict[str, type[StewardBody]] = {
    ROOT: Root,
    CHARTER: Charter,
    ROSTER: Roster,
    DELEGATION: Delegation,
    REVOCATION: Revocation,
    ORDER: Order,
    DECISION: Decision,
}


def get_document_scope(body: StewardBody) -> str:
    """What a document speaks for: `*`, a region, a cluster or a full address."""
    if isinstance(body, Roster):
        return body.cluster
    return "*" if isinstance(body, Root) else body.scope


# What is signed → the type of the document that says it.
_DOCUMENT_TYPE_BY_ACTION = (
    {act: f"soma/{act}/1" for act in SIGNING_RULES}
    | dict.fromkeys(("halt", "pause", "resume"), ORDER)
    | dict.fromkeys(("approve", "deny"), DECISION)
)


def document_type_for_action(action: str) -> str:
    """The type of the document that says a word of the table."""
    return _DOCUMENT_TYPE_BY_ACTION[action]


def get_document_action(body: StewardBody) -> str:
    """The word of the table (`soma_protocol.governance.trust.SIGNING_RULES`) for a document."""
    if isinstance(body, Order):
        return body.order
    return body.decision if isinstance(body, Decision) else body.type.split("/")[1]


def find_authorization_error(
    body: StewardBody, scope: str, keys: frozenset[str], trust: Trust
) -> RuleError | None:
    """Why those who signed may not sign this together; AUTH-14 to AUTH-16, None where they may."""
    act = get_document_action(body)
    grant = trust.find_grant(act, scope, keys)
    if grant is None:
        return RuleError("AUTH-16", f"{len(keys)} signatures are too few for a {act} of {scope}")
    if isinstance(body, Delegation) and not may_delegate(trust, body, keys):
        return RuleError("AUTH-15", "it gives more than those who signed it have")
    if isinstance(body, Roster) and len(body.members) > grant.members_max:
        active = sum(member.active for member in body.members)
        if active > grant.members_max:
            return RuleError("AUTH-14", f"{active} members, {grant.members_max} are allowed")
    return None
