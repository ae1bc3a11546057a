"""Authorization of steward documents: which keys may sign what, in which scope.

`SIGNING_ROLES` maps each action to the role that signs it, and any one key with that role suffices.
A `Grant` gives a role to keys within a scope. The root issues grants, and a delegation passes on at
most what its own signers hold. No grant contains a peer's key, so a peer can never sign as a
steward.

This module is pure and does not verify signatures (see `verify`), so evaluating documents that were
already verified does not load the cryptography library.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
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

SIGNING_ROLES: Final = {
    "root": "root",  # The previous root's role must sign too.
    "charter": "charter",
    "roster": "roster",
    "delegation": "delegation",
    "revocation": "revocation",
    "halt": "order",
    "pause": "order",
    "resume": "order",
    "approve": "approval",
    "deny": "approval",
}
STOP_ACTIONS: Final = ("halt", "pause")  # These are allowed even under an expired root.
ROLES: Final = tuple(dict.fromkeys(SIGNING_ROLES.values()))
EXPIRY_GRACE_MS: Final = 48 * HOUR_MS  # Tolerates wrong clocks.


@record
class Grant:
    """A role that a set of steward keys holds within a scope.

    Attributes:
        members_max: The maximum number of active members in a roster signed under this grant.
        until: The expiry time in milliseconds since the Unix epoch, if any.
        depth: The number of delegations between the root and this grant.
    """

    role: str
    scope: str
    keys: frozenset[str]
    members_max: int = limits.members_max
    until: int | None = None
    depth: int = 0


@record
class SignedDelegation:
    """A previously verified delegation, with the keys that signed it and its digest."""

    delegation: Delegation
    keys: frozenset[str]
    hash: str


@record
class Trust:
    """The current signing authority of a network's stewards.

    Two instances are equal if they allow the same.

    Attributes:
        network: The network id.
        root: The current root.
        hash: The hash of that root.
        grants: The grants of the root and of valid delegations.
        revoked: The revoked (key, scope) pairs.
        expired: Whether the root has expired.
        delegate_names: The (key, name) pairs of delegated stewards.
        revocation_trust: The authority for signing revocations, if delegates have revoked keys. It
            ignores those revocations.
    """

    network: str
    root: Root
    hash: str
    grants: tuple[Grant, ...]
    revoked: frozenset[tuple[str, str]] = frozenset()
    expired: bool = False
    delegate_names: tuple[tuple[str, str], ...] = ()
    revocation_trust: Trust | None = None

    def is_void(self, body: StewardBody) -> bool:
        """Return whether a reset has voided a document (AUTH-28)."""
        return not isinstance(body, Root) and body.generation != self.root.generation

    def authorizes(self, body: StewardBody, keys: frozenset[str]) -> bool:
        """Return whether the keys that signed a verified document may sign it now."""
        return (
            not self.is_void(body)
            and find_authorization_error(body, get_document_scope(body), keys, self) is None
        )

    def resolve_location(self, roster: Roster) -> Roster:
        """Return a roster with the shared folder that the root names for its cluster (PLACE-2)."""
        share = self.root.get_location(roster.cluster)
        return roster if share == roster.share else replace(roster, share=share)

    def find_grant(self, action: str, scope: str, keys: frozenset[str]) -> Grant | None:
        """Return a permission (grant) that lets these keys sign a document, or None.

        Of several, the one that allows the most members (`members_max`) is returned.

        Args:
            action: A key of `SIGNING_ROLES`, such as `roster` or `halt`.
            scope: The scope of the document.
            keys: The signing keys. Revoked and unauthorized ones are not counted.
        """
        grants = self.list_grants(action, scope, keys)
        return max(grants, key=lambda grant: grant.members_max, default=None)

    def list_grants(self, action: str, scope: str, keys: frozenset[str]) -> list[Grant]:
        """Return all permissions (grants) under which one of these keys may sign an action.

        Args:
            action: A key of `SIGNING_ROLES`.
            scope: The scope of the document.
            keys: The signing keys.
        """
        if action == "revocation" and self.revocation_trust is not None:
            return self.revocation_trust.list_grants(action, scope, keys)
        return [
            grant
            for grant in self.grants
            if grant.role == SIGNING_ROLES.get(action)
            and scope_contains(grant.scope, scope)
            and self._valid_keys(grant, keys, scope)
        ]

    def may_sign(self, action: str, scope: str, key: str) -> bool:
        """Return whether a public key may sign an action of `SIGNING_ROLES` within a scope."""
        return bool(self.list_grants(action, scope, frozenset((key,))))

    def get_steward_name(self, key: str) -> str:
        """Return the name of the steward with this key, or the key's start if it is unknown."""
        return (
            self.root.get_steward_name(key) or dict(self.delegate_names).get(key) or f"{key[:8]}…"
        )

    def is_revoked(self, key: str, scope: str) -> bool:
        """Return whether a key has been revoked for the given scope."""
        return any(
            revoked_key == key and scope_contains(revoked_scope, scope)
            for revoked_key, revoked_scope in self.revoked
        )

    def __hash__(self) -> int:
        """Hash only the fields that usually differ, because hashing a whole root is slow."""
        return hash((self.network, self.hash, len(self.grants), self.revoked, self.expired))

    def _valid_keys(self, grant: Grant, keys: frozenset[str], scope: str) -> frozenset[str]:
        """Return those of `keys` that are in the grant and not revoked for `scope`."""
        granted = grant.keys & keys
        if not grant.depth or not self.revoked:
            return granted
        return frozenset(key for key in granted if not self.is_revoked(key, scope))


def build_root_trust(network: str, root: Root, digest: str) -> Trust:
    """Return the signing authority that a root grants, without delegations or revocations.

    Args:
        network: The network id.
        root: The root.
        digest: The root's digest.
    """
    grants = [
        Grant(role.role, role.scope, frozenset(role.keys))
        for role in root.roles
        if role.threshold == 1  # Version 0.4 may have stored a root that is refused now (AUTH-16).
    ]
    return Trust(network, root, digest, tuple(grants))


def extend_trust(
    trust: Trust,
    delegations: Iterable[SignedDelegation],
    root_revocations: Iterable[Revocation],
    now_ms: int,
    delegate_revocations: Iterable[Revocation] = (),
) -> Trust:
    """Apply verified delegations and revocations to a root's signing authority.

    A delegation counts while its signers hold the rights that it grants. In each scope, the highest
    authorized version applies, and the lower digest breaks a tie. A delegation grants nothing from
    two days after its expiry.

    Args:
        trust: The authority of the root alone.
        delegations: The delegations.
        root_revocations: The revocations signed by stewards that a root lists.
        now_ms: The current time.
        delegate_revocations: The revocations signed by delegates. They never remove the right to
            revoke, or the result of two delegates revoking each other would depend on arrival
            order.
    """
    all_delegations = list(delegations)
    revoked_by_root = frozenset(
        (revocation.key, revocation.scope) for revocation in root_revocations
    )
    base_trust = _apply_delegations(trust, all_delegations, revoked_by_root, now_ms)
    revoked_by_delegates = frozenset(
        (revocation.key, revocation.scope) for revocation in delegate_revocations
    )
    if revoked_by_delegates <= revoked_by_root:
        return base_trust
    return replace(
        _apply_delegations(trust, all_delegations, revoked_by_root | revoked_by_delegates, now_ms),
        revocation_trust=base_trust,
    )


def _apply_delegations(
    trust: Trust,
    delegations: Iterable[SignedDelegation],
    revoked: frozenset[tuple[str, str]],
    now_ms: int,
) -> Trust:
    expired = trust.root.until is not None and now_ms > trust.root.until + EXPIRY_GRACE_MS
    extended = replace(trust, revoked=revoked, expired=expired)
    by_scope: dict[str, list[SignedDelegation]] = {}
    for signed in sorted(delegations, key=lambda signed: (-signed.delegation.version, signed.hash)):
        by_scope.setdefault(signed.delegation.scope, []).append(signed)
    # Apply broad scopes first, because a delegation depends only on broader ones.
    for scope in sorted(by_scope, key=_scope_sort_key):
        for signed in by_scope[scope]:
            depth = _delegation_depth(extended, signed)
            if depth is not None:
                names = [(steward.key, steward.name) for steward in signed.delegation.stewards]
                extended = replace(
                    extended,
                    grants=(*extended.grants, *_delegated_grants(signed, depth, now_ms)),
                    delegate_names=(*extended.delegate_names, *names),
                )
                break
    return extended


def build_historical_trust(trust: Trust, delegations: Iterable[SignedDelegation]) -> Trust:
    """Return every signing permission ever granted under a root, even if it has since ended.

    Expiry, withdrawal and revocation are ignored, but a reset is not.
    """
    all_delegations = [signed for signed in delegations if not trust.is_void(signed.delegation)]
    grants = [grant for signed in all_delegations for grant in _delegated_grants(signed, 1, 0)]
    names = [
        (steward.key, steward.name)
        for signed in all_delegations
        for steward in signed.delegation.stewards
    ]
    return replace(
        trust,
        grants=(*trust.grants, *grants),
        revoked=frozenset(),
        expired=False,
        delegate_names=tuple(names),
        revocation_trust=None,
    )


def drop_revoked_delegations(
    roots: Sequence[Trust],
    delegations: Sequence[SignedDelegation],
    revoked: frozenset[tuple[str, str]],
) -> list[SignedDelegation]:
    """Return the delegations whose authority does not depend on a revoked key (AUTH-19).

    Expiry and replacement are ignored, as in `build_historical_trust`.

    Args:
        roots: The authority of each root alone, oldest first.
        delegations: All verified delegations.
        revoked: The (key, scope) pairs that stewards of a root have revoked.
    """
    suspects = {key for key, _ in revoked}
    grants = [grant for root in roots for grant in root.grants]
    remaining = []
    for signed in sorted(delegations, key=lambda signed: _scope_sort_key(signed.delegation.scope)):
        if signed.keys & suspects:
            trust = replace(roots[-1], grants=tuple(grants), revoked=revoked)
            if not may_delegate(trust, signed.delegation, signed.keys):
                suspects.update(steward.key for steward in signed.delegation.stewards)
                continue
        remaining.append(signed)
        grants += _delegated_grants(signed, 1, 0)
    return remaining


def _scope_sort_key(scope: str) -> tuple[int, str]:
    """Return a key that sorts each scope after the scopes that contain it."""
    labels = 0 if scope == "*" else scope.count(".") + 1
    return (limits.address_chars_max if "@" in scope else labels, scope)


def _delegation_depth(trust: Trust, signed: SignedDelegation) -> int | None:
    """Return a delegation's distance from the root, or None if its signers lack the rights."""
    for depth in sorted({grant.depth for grant in trust.grants}):
        shallow_trust = replace(
            trust, grants=tuple(grant for grant in trust.grants if grant.depth <= depth)
        )
        if may_delegate(shallow_trust, signed.delegation, signed.keys):
            return depth + 1
    return None


def may_delegate(trust: Trust, delegation: Delegation, keys: frozenset[str]) -> bool:
    """Return whether the signers of a delegation hold every right that it grants.

    Grants from a delegation of the same scope do not count. Delegates therefore cannot extend their
    own rights, and a delegation never depends on the one that it replaces.

    Args:
        trust: The current signing authority.
        delegation: The delegation to check.
        keys: The keys that signed it.
    """
    scope = delegation.scope
    parent_trust = replace(
        trust,
        grants=tuple(
            grant
            for grant in trust.grants
            if not grant.depth
            or (grant.scope != scope and grant.depth < limits.delegation_depth_max)
        ),
        revocation_trust=None,
    )
    return bool(parent_trust.list_grants("delegation", scope, keys)) and all(
        _may_delegate_role(parent_trust, role, delegation, keys) for role in delegation.roles
    )


def _may_delegate_role(
    trust: Trust, role: str, delegation: Delegation, keys: frozenset[str]
) -> bool:
    action = next((action for action, signer in SIGNING_ROLES.items() if signer == role), None)
    if action is None:
        return True  # An unknown role grants nothing, so it needs no authority.
    until = limits.int_abs_max if delegation.until is None else delegation.until
    return any(
        delegation.members_max <= grant.members_max
        and (grant.until is None or until <= grant.until)
        for grant in trust.list_grants(action, delegation.scope, keys)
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
            delegation.members_max,
            delegation.until,
            depth,
        )
        for role in delegation.roles
        if role in ROLES and role != "root" and delegation.threshold == 1
    ]


@memoized
def intern_trust(trust: Trust) -> Trust:
    """Return one shared object for equal `Trust` values while caching, so comparing is fast."""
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
    """Return a steward document's scope: `*`, a region, a cluster or a full address."""
    if isinstance(body, Roster):
        return body.cluster
    return "*" if isinstance(body, Root) else body.scope


_DOCUMENT_TYPE_BY_ACTION = (
    {action: f"soma/{action}/1" for action in SIGNING_ROLES}
    | dict.fromkeys(("halt", "pause", "resume"), ORDER)
    | dict.fromkeys(("approve", "deny"), DECISION)
)


def document_type_for_action(action: str) -> str:
    """Return the wire type of the document for an action, such as `soma/order/1` for `halt`."""
    return _DOCUMENT_TYPE_BY_ACTION[action]


def get_document_action(body: StewardBody) -> str:
    """Return the `SIGNING_ROLES` action that a document performs, such as `roster` or `halt`."""
    if isinstance(body, Order):
        return body.order
    return body.decision if isinstance(body, Decision) else body.type.split("/")[1]


def find_authorization_error(
    body: StewardBody, scope: str, keys: frozenset[str], trust: Trust
) -> RuleError | None:
    """Return the error if these keys may not sign a document (AUTH-4, AUTH-14, AUTH-15), or None.

    Args:
        body: The document.
        scope: Its scope.
        keys: The keys that signed it.
        trust: The current signing authority.
    """
    action = get_document_action(body)
    grant = trust.find_grant(action, scope, keys)
    if grant is None:
        return RuleError("AUTH-4", f"its signer may not sign a {action} document for {scope}")
    if isinstance(body, Delegation) and not may_delegate(trust, body, keys):
        return RuleError("AUTH-15", "the delegation grants more rights than its signers have")
    if isinstance(body, Roster) and grant.members_max < limits.members_max:
        active = sum(member.active for member in body.members) + len(body.tickets or ())
        active += sum(pool.size for pool in body.pools or ())
        if active > grant.members_max:
            return RuleError(
                "AUTH-14",
                f"the roster has {active} active or invited members; its signers may admit at most "
                f"{grant.members_max}",
            )
    return None
