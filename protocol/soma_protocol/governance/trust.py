"""Authorization of steward documents: which keys may sign what, in which scope.

`SIGNING_ROLES` maps each action to the role that signs it, and any one key with that role suffices.
A `Grant` gives a role to keys within a scope. The root issues grants, and its stewards can delegate
some of theirs. A delegate cannot delegate further. No grant contains a peer's key, so a peer can
never sign as a steward.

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
DELEGABLE_ROLES: Final = tuple(role for role in ROLES if role not in ("root", "delegation"))
EXPIRY_GRACE_MS: Final = 48 * HOUR_MS  # Tolerates wrong clocks.


@record
class Grant:
    """A role that a set of steward keys holds within a scope.

    Attributes:
        members_max: The maximum number of active members in a roster signed under this grant.
        until: The expiry time in milliseconds since the Unix epoch, if any.
        is_delegated: Whether a delegation gives it, rather than the root.
    """

    role: str
    scope: str
    keys: frozenset[str]
    members_max: int = limits.members_max
    until: int | None = None
    is_delegated: bool = False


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

    def resolve_signers(self, digest: str, keys: frozenset[str]) -> frozenset[str]:
        """Return the keys that answer for a document: the root's if it is kept, else its own."""
        if any(kept.hash == digest and keys == set(kept.keys) for kept in self.root.keep or ()):
            return frozenset(steward.key for steward in self.root.stewards)
        return keys

    def authorizes(self, body: StewardBody, keys: frozenset[str]) -> bool:
        """Return whether the keys that signed a verified document may sign it now."""
        return (
            not self.is_void(body)
            and find_authorization_error(body, get_document_scope(body), keys, self) is None
        )

    def resolve_location(self, roster: Roster) -> Roster:
        """Return a roster with the shared folder that the root names for its cluster (PLACE-1)."""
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
        if not grant.is_delegated or not self.revoked:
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

    A delegation counts while the root lets its signer grant it. In each scope, the highest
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
    newest: dict[str, Delegation] = {}
    for signed in sorted(delegations, key=lambda signed: (-signed.delegation.version, signed.hash)):
        if _may_delegate(trust, signed.delegation, signed.keys):
            newest.setdefault(signed.delegation.scope, signed.delegation)
    extended = _add_delegates(trust, [newest[scope] for scope in sorted(newest)], now_ms)
    return replace(extended, revoked=revoked, expired=expired)


def _add_delegates(trust: Trust, delegations: Sequence[Delegation], now_ms: int) -> Trust:
    """Add the stewards of some delegations, with the rights that have not expired."""
    grants = [grant for body in delegations for grant in _delegated_grants(body, now_ms)]
    names = [(steward.key, steward.name) for body in delegations for steward in body.stewards]
    return replace(trust, grants=(*trust.grants, *grants), delegate_names=tuple(names))


def build_historical_trust(trust: Trust, delegations: Iterable[SignedDelegation]) -> Trust:
    """Return every signing permission ever granted under a root, even if it has since ended.

    Expiry, withdrawal and revocation are ignored, but a reset is not.
    """
    bodies = [signed.delegation for signed in delegations if not trust.is_void(signed.delegation)]
    extended = _add_delegates(trust, bodies, 0)
    return replace(extended, revoked=frozenset(), expired=False, revocation_trust=None)


def _may_delegate(trust: Trust, delegation: Delegation, keys: frozenset[str]) -> bool:
    """Return whether the root gives a delegation's signer that right, and each role in it."""
    held = {
        grant.role
        for grant in trust.grants
        if not grant.is_delegated
        and grant.keys & keys
        and scope_contains(grant.scope, delegation.scope)
    }
    # An unknown role grants nothing, so it needs no authority.
    return held >= {"delegation", *(role for role in delegation.roles if role in ROLES)}


def _delegated_grants(delegation: Delegation, now_ms: int) -> list[Grant]:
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
            is_delegated=True,
        )
        for role in delegation.roles
        if role in DELEGABLE_ROLES and delegation.threshold == 1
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
    if isinstance(body, Delegation) and not _may_delegate(trust, body, keys):
        return RuleError("AUTH-15", "the delegation grants more rights than its signer has")
    if isinstance(body, Roster) and grant.members_max < limits.members_max:
        active = sum(member.active for member in body.members)
        active += sum(ticket.size for ticket in body.tickets or ())
        if active > grant.members_max:
            return RuleError(
                "AUTH-14",
                f"the roster has {active} active or invited members; its signers may admit at most "
                f"{grant.members_max}",
            )
    return None
