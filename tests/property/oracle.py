"""A reference model of signing authority, transcribed from SPEC.md §9.

It shares no authorization logic with `governance.trust`. Scope coverage and the authority table are
literal tables.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from soma_protocol.governance.documents import Delegation, Revocation, Root, Roster
from soma_protocol.governance.trust import (
    SignedDelegation,
    StewardBody,
    get_document_action,
    get_document_scope,
)
from tests.support.samples import AT

CORE = "core@lab.eu.acme"
COVERS = {  # Maps a scope to the scopes that it fully covers.
    "*": {"*", "acme", "eu.acme", "lab.eu.acme", "us.acme", CORE},
    "acme": {"acme", "eu.acme", "lab.eu.acme", "us.acme", CORE},
    "eu.acme": {"eu.acme", "lab.eu.acme", CORE},
    "lab.eu.acme": {"lab.eu.acme", CORE},
    "us.acme": {"us.acme"},
    CORE: {CORE},
}
AUTHORITY_TABLE = {  # Maps an action to its role.
    "root": "root",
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
DAY = 86_400_000


@dataclass(frozen=True)
class OracleGrant:
    """A role granted to a set of keys."""

    role: str
    scope: str
    keys: frozenset[str]
    members: int = 1000
    until: float = float("inf")
    is_delegated: bool = False


@dataclass(frozen=True)
class OracleState:
    """The grants, revocations and root expiry that determine authority."""

    grants: tuple[OracleGrant, ...]
    revoked: frozenset[tuple[str, str]] = frozenset()
    expired: bool = False

    def is_valid_key(self, grant: OracleGrant, key: str, scope: str) -> bool:
        is_revoked = grant.is_delegated and any(
            revoked_key == key and scope in COVERS[revoked_scope]
            for revoked_key, revoked_scope in self.revoked
        )
        return key in grant.keys and not is_revoked

    def satisfied_grants(self, action: str, scope: str, keys: Iterable[str]) -> list[OracleGrant]:
        role = AUTHORITY_TABLE[action]
        return [
            grant
            for grant in self.grants
            if grant.role == role
            and scope in COVERS[grant.scope]
            and any(self.is_valid_key(grant, key, scope) for key in keys)
        ]

    def may_sign(self, action: str, scope: str, key: str) -> bool:
        return any(
            grant.role == AUTHORITY_TABLE[action]
            and scope in COVERS[grant.scope]
            and self.is_valid_key(grant, key, scope)
            for grant in self.grants
        )

    def may_delegate(self, body: Delegation, keys: Iterable[str]) -> bool:
        """AUTH-15: check that a delegation grants only roles that the root gives its signer."""
        actions = {role: action for action, role in AUTHORITY_TABLE.items()}
        root = OracleState(tuple(grant for grant in self.grants if not grant.is_delegated))
        return all(
            root.satisfied_grants(actions[role], body.scope, keys)
            for role in ("delegation", *body.roles)
            if role in actions  # Unknown roles grant nothing.
        )

    def find_broken_rule(self, body: StewardBody, keys: Iterable[str]) -> str | None:
        """Return the id of the rule that the document breaks with these signers, or None."""
        action = get_document_action(body)
        scope = get_document_scope(body)
        keys = list(keys)
        if not all(self.may_sign(action, scope, key) for key in keys):
            return "AUTH-4"
        if len(keys) > 1:
            return "AUTH-16"
        if self.expired and action not in ("halt", "pause"):
            return "ROOT-11"
        satisfied = self.satisfied_grants(action, scope, keys)
        if isinstance(body, Delegation) and not self.may_delegate(body, keys):
            return "AUTH-15"
        if isinstance(body, Roster) and len(body.members) > max(
            candidate.members for candidate in satisfied
        ):
            return "AUTH-14"
        return None


def build_oracle_state(
    root: Root,
    signed: Sequence[SignedDelegation] = (),
    revoked: Sequence[Revocation] = (),
    now: int = AT,
) -> OracleState:
    """AUTH-18: apply the highest authorized delegation of each scope."""
    root_grants = tuple(
        OracleGrant(grant.role, grant.scope, frozenset(grant.keys)) for grant in root.roles
    )
    revoked_keys = frozenset((document.key, document.scope) for document in revoked)
    expired = root.until is not None and now - root.until > 2 * DAY
    delegated: dict[str, list[OracleGrant]] = {}
    for scope in COVERS:
        for document in sorted(
            signed, key=lambda document: (-document.delegation.version, document.hash)
        ):
            body = document.delegation
            if body.scope != scope or scope in delegated:
                continue
            if OracleState(root_grants).may_delegate(body, document.keys):
                delegated[scope] = list(_delegated_grants(body, now))
    return OracleState(
        (*root_grants, *(grant for grants in delegated.values() for grant in grants)),
        revoked_keys,
        expired,
    )


def _delegated_grants(body: Delegation, now: int) -> Iterator[OracleGrant]:
    if body.until is None or now - body.until <= 2 * DAY:
        keys = frozenset(steward.key for steward in body.stewards)
        until = float("inf") if body.until is None else body.until
        for role in body.roles:
            if role in AUTHORITY_TABLE.values():
                yield OracleGrant(
                    role, body.scope, keys, body.members_max, until, is_delegated=True
                )


def is_authorized(state: OracleState, body: StewardBody, keys: Iterable[str]) -> bool:
    """AUTH-17: check whether the keys may sign the document now, ignoring unauthorized keys."""
    keys = list(keys)
    satisfied = state.satisfied_grants(get_document_action(body), get_document_scope(body), keys)
    if isinstance(body, Delegation):
        return bool(satisfied) and state.may_delegate(body, keys)
    if isinstance(body, Roster):
        return any(len(body.members) <= grant.members for grant in satisfied)
    return bool(satisfied)
