"""Change who may sign: rotate the root, delegate roles and revoke keys.

Documents that a change would invalidate are signed again first (`successors`). Recovery from a
stolen key is in `reset`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import field, replace

from peer.membership.stewards.admission import absorb_admissions, list_exposed_keys
from peer.membership.stewards.catalog import DocumentCatalog, predict_trust
from peer.membership.stewards.describe import describe_document
from peer.membership.stewards.key_rotation import (
    share_with_new_stewards,
    update_cluster_keys,
)
from peer.membership.stewards.signing import SigningSession, load_admitted_roster
from peer.membership.stewards.successors import (
    Cluster,
    Clusters,
    draft_lapsing_documents,
    draft_successor,
    find_newest,
    publish_successors,
    read_clusters,
)
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.governance.documents import (
    DELEGATION,
    REVOCATION,
    ROSTER,
    Decision,
    Delegation,
    Location,
    Member,
    Order,
    Revocation,
    Role,
    Root,
    Roster,
    Steward,
    scope_contains,
)
from soma_protocol.governance.trust import (
    DELEGABLE_ROLES,
    ROLES,
    StewardBody,
    Trust,
    build_root_trust,
)
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.names import describe_scope
from soma_protocol.records import record
from soma_protocol.signing import Signer

_OFFLINE_SUFFIX = "-root"
_MAX_LISTED_STEWARDS = 4  # Per ambiguous name.


@record
class RootChange:
    """The changes to make in the next version of the root.

    Attributes:
        add: The key of each new steward, by name. An existing name gets a new key.
        remove: The names of the stewards to remove.
        until: The expiry in milliseconds since the Unix epoch, 0 for never, or None to keep it.
        locations: The new shared folder of each cluster that moves.
    """

    add: Mapping[str, str] = field(default_factory=dict)
    remove: Collection[str] = ()
    until: int | None = None
    locations: Mapping[str, str] = field(default_factory=dict)


def build_next_root(
    current: Root, digest: str, network: str, change: RootChange, now_ms: int
) -> Root:
    """Build the unsigned root that results from applying a change to the current one.

    Args:
        current: The current root.
        digest: The digest of the current root.
        network: The network id.
        change: The changes to apply.
        now_ms: The time of signing.

    Raises:
        UsageError: The change names an unknown steward, or the new root would be invalid.
    """
    stewards = {steward.name: steward.key for steward in current.stewards}
    if unknown := sorted(set(change.remove) - stewards.keys()):
        raise UsageError(
            f"{unknown[0]} is not a steward of the root; list the stewards with `peer network show`"
        )
    remaining = {name: key for name, key in stewards.items() if name not in change.remove}
    next_stewards = remaining | dict(change.add)
    roles = tuple(_update_role(role, stewards, next_stewards) for role in _list_all_roles(current))
    locations = {entry.cluster: entry.share for entry in current.locations or ()}
    locations.update(change.locations)
    body = replace(
        current,
        locations=tuple(Location(cluster=name, share=locations[name]) for name in sorted(locations))
        or None,
        network=network,
        version=current.version + 1,
        prev=digest,
        at=now_ms,
        stewards=tuple(Steward(name=name, key=key) for name, key in next_stewards.items()),
        roles=roles,
        until=current.until if change.until is None else change.until or None,
    )
    if inconsistency := body.find_inconsistency():
        raise UsageError(f"the new root would be invalid: {inconsistency}")
    return body


def _list_all_roles(root: Root) -> list[Role]:
    """Return a root's roles, giving any that it predates to the keys of its `root` role."""
    root_role = next(role for role in root.roles if role.role == "root" and role.scope == "*")
    existing = {role.role for role in root.roles}
    return [*root.roles, *(replace(root_role, role=name) for name in ROLES if name not in existing)]


def _update_role(role: Role, before: Mapping[str, str], after: Mapping[str, str]) -> Role:
    """Return a role for the next stewards, given the keys of the old and new ones by name.

    A steward with an offline key holds the `root` role only through that key.
    """
    holders = {
        name
        for name, key in after.items()
        if key in role.keys
        or before.get(name) in role.keys
        or (role.scope == "*" and before.get(name) != key)
    }
    if role.role == "root":
        holders -= {name for name in after if get_offline_name(name) in after.keys() - {name}}
    return replace(role, keys=tuple(sorted({after[name] for name in holders})))


def get_offline_name(steward: str) -> str:
    """Return the name under which the root lists a steward's offline key."""
    return steward[: limits.name_chars_max - len(_OFFLINE_SUFFIX)] + _OFFLINE_SUFFIX


def sign_next_root(
    signing: SigningSession, change: RootChange, new_signer: Signer | None = None
) -> Root:
    """Sign the next root, under which the effective documents stay in effect.

    Args:
        signing: The steward's session.
        change: The changes to the root.
        new_signer: The key that this steward is changing to, if any.

    Raises:
        UsageError: The change is invalid.
    """
    catalog = signing.load_catalog()
    signing.require_root_role(catalog.trust, "change the stewards")
    signing.archive_effective(catalog)
    trust = catalog.trust
    proposed = build_next_root(trust.root, trust.hash, trust.network, change, 0)
    own_keys = frozenset([signing.root_key, *([new_signer.key] if new_signer else [])])
    if not build_root_trust(trust.network, proposed, "").find_grant("root", "*", own_keys):
        raise UsageError(
            "you cannot remove your own root key, because a key of the new root must sign it",
            "ask another steward to do that, or replace your key with --new-key",
        )
    share_with_new_stewards(signing, proposed)
    clusters = read_clusters(signing)
    now_ms = signing.clock.wall_ms()
    body = replace(proposed, at=now_ms, keep=None)  # Kept documents get successors.
    delegations = _draft_lapsing_delegations(signing, clusters, body)
    after = predict_trust(catalog, [body, *delegations], now_ms)
    successors = [*delegations, *draft_lapsing_documents(clusters, after, now_ms)]
    _sign_again(signing, clusters, successors, after, new_signer)
    signing.sign_all([body], new_signer)
    if new_signer is not None:
        identity = replace(signing.identity, key=new_signer.key)
        signing = replace(signing, identity=identity, unlock=lambda: new_signer)
    update_cluster_keys(signing)
    return body


def _draft_lapsing_delegations(
    signing: SigningSession, clusters: Clusters, root: Root
) -> list[Delegation]:
    """Return the successor of each delegation whose signer a root removes.

    Another steward's delegation is withdrawn, or that steward could continue under another key.
    """
    before = clusters[signing.identity.cluster].catalog.trust.root
    removed = {steward.key for steward in before.stewards}
    removed.update(key for kept in before.keep or () for key in kept.keys)
    removed -= {steward.key for steward in root.stewards}
    return [
        draft_successor(
            body if signing.identity.key in document.keys else replace(body, roles=()),
            document,
            root.at,
        )
        for document in find_newest(clusters, DELEGATION).values()
        if document.keys <= removed and isinstance(body := document.body, Delegation)
    ]


def _sign_again(
    signing: SigningSession,
    clusters: Clusters,
    bodies: Sequence[StewardBody],
    after: Trust,
    new_signer: Signer | None = None,
) -> None:
    """List the successors of lapsing documents for the user, and publish them."""
    if not bodies:
        return
    if signing.show is not None:
        signing.show(
            [
                f"ends the delegation for {describe_scope(body.scope)}"
                if isinstance(body, Delegation) and not body.roles
                else f"again, because its signer loses the right: {describe_document(body)[0]}"
                for body in bodies
            ]
        )
    publish_successors(signing, clusters, bodies, after, new_signer or signing.unlock())


def delegate_roles(
    signing: SigningSession,
    scope: str,
    stewards: Mapping[str, str],
    roles: Collection[str],
    *,
    until: int | None = None,
) -> StewardDocument:
    """Sign a delegation that gives stewards some roles within a scope.

    Args:
        signing: The steward's session.
        scope: The cluster or region that the roles cover.
        stewards: The key of each steward, by name. If empty, the current delegates are kept.
        roles: The roles to delegate. If empty, the delegation is withdrawn.
        until: The expiry in milliseconds since the Unix epoch, or None for never.

    Raises:
        UsageError: A role cannot be delegated, or the delegation would be invalid.
        NotFoundError: There is no delegation to withdraw.
    """
    catalog = signing.load_catalog()
    if invalid := sorted(set(roles) - set(DELEGABLE_ROLES)):
        allowed = ", ".join(DELEGABLE_ROLES)
        raise UsageError(f"the role {invalid[0]} cannot be delegated; choose from {allowed}")
    current = catalog.get_effective(DELEGATION, scope)
    current_body = current.body if current else None
    assert current_body is None or isinstance(current_body, Delegation)
    version, prev = signing.get_next_version(current)
    body = Delegation(
        network=signing.identity.network,
        scope=scope,
        version=version,
        prev=prev,
        at=signing.clock.wall_ms(),
        stewards=tuple(Steward(name=name, key=key) for name, key in stewards.items())
        or (current_body.stewards if current_body else ()),
        roles=tuple(role for role in ROLES if role in roles),
        until=until,
    )
    if not roles and current_body is None:
        raise NotFoundError(
            f"there is no delegation for {scope}; list the delegations with `peer network show`"
        )
    if inconsistency := body.find_inconsistency():
        raise UsageError(f"the delegation would be invalid: {inconsistency}")
    signing.archive_effective(catalog)
    if current is not None:
        signing.sign_and_verify(body, catalog.trust, [signing.unlock()])  # Check the right first.
        clusters, after = read_clusters(signing), predict_trust(catalog, [body], body.at)
        _sign_again(signing, clusters, draft_lapsing_documents(clusters, after, body.at), after)
    document = signing.sign(body)
    update_cluster_keys(signing, scope)
    return document


def revoke_key(
    signing: SigningSession, key: str, scope: str, reason: str, kept_until: int | None = None
) -> StewardDocument:
    """Revoke the key of a member or a delegated steward, and replace the cluster key. Idempotent.

    Args:
        signing: The steward's session.
        key: The public key to revoke.
        scope: The scope within which the key becomes invalid.
        reason: An explanation that is stored in the revocation.
        kept_until: See `Revocation`. A key is revoked again if that moves this time back.

    Raises:
        UsageError: The key belongs to a steward of the root, which needs a root rotation instead.
    """
    catalog = signing.load_catalog()
    signing.archive_effective(catalog)
    if (name := catalog.trust.root.get_steward_name(key)) is not None:
        raise UsageError(
            f"{name} is a steward of the root; remove that key with `peer steward rotate --remove "
            f"{name}`"
        )
    existing = _find_existing_revocation(catalog, key, scope, signing.identity.key, kept_until)
    if existing is not None:
        signing.restore_missing()
        update_cluster_keys(signing, scope)
        return existing
    body = Revocation(
        network=signing.identity.network,
        scope=scope,
        key=key,
        at=signing.clock.wall_ms(),
        kept_until=kept_until,
        reason=reason,
    )
    _keep_admitted_members(signing, catalog, key)
    # The revocation goes first, so that the key's holder gains no time.
    document = signing.sign(body)
    if any(key in grant.keys for grant in catalog.trust.grants):
        _keep_restrictions(signing, catalog)
    update_cluster_keys(signing, scope)
    return document


def _keep_restrictions(signing: SigningSession, before: DocumentCatalog) -> None:
    """Sign a revoked steward's halts and denials again, so that new members obey them too."""
    clusters = {signing.identity.cluster: Cluster(signing, before)}
    after = signing.load_catalog().trust
    restrictions = [
        body
        for body in draft_lapsing_documents(clusters, after, signing.clock.wall_ms())
        if isinstance(body, Decision) or (isinstance(body, Order) and body.order == "halt")
    ]
    with suppress(HumanNeededError):  # This steward may have no right but to revoke.
        _sign_again(signing, clusters, restrictions, after)


def revoke_keys(
    signing: SigningSession,
    keys: Iterable[str],
    scope: str,
    reason: str,
    agents: Iterable[Member] = (),
    kept_until: int | None = None,
) -> list[str]:
    """Apply `revoke_key`, which describes the arguments, to each key; return the digests.

    The keys of `agents` are then revoked in the steward's cluster (HOSTED-1).
    """
    scopes = dict.fromkeys(keys, scope) | {
        entry.key: signing.identity.cluster
        for agent in agents
        for entry in agent.keys
        if entry.state != "compromised"
    }
    return [
        revoke_key(signing, key, key_scope, reason, kept_until).hash
        for key, key_scope in scopes.items()
    ]


def list_hosted_agents(signing: SigningSession, keys: Collection[str], scope: str) -> list[Member]:
    """Return the agents of the members that a revocation of `keys` within `scope` removes.

    An agent that has moved away, or has a key elsewhere, has only the keys that it has there.
    """
    roster = load_admitted_roster(signing)
    hosts = {
        member.name
        for member in roster.members
        if "active" in map(member.get_key_state, keys)
        and scope_contains(scope, f"{member.name}@{roster.cluster}")
    }
    return [
        replace(member, keys=tuple(entry for entry in member.keys if entry.key in exposed))
        for member in roster.members
        if member.active
        if (exposed := list_exposed_keys(member, hosts))
    ]


def _keep_admitted_members(signing: SigningSession, catalog: DocumentCatalog, key: str) -> None:
    """Absorb the peers that a key has admitted, which its revocation would otherwise remove."""
    current = catalog.get_effective(ROSTER, signing.identity.cluster)
    if current is None:
        return
    assert isinstance(current.body, Roster)
    with suppress(SomaError):  # Nothing may prevent the revocation.
        if any(entry.key == key for entry in catalog.admissions.list_for(current.body)):
            absorb_admissions(signing)


def _find_existing_revocation(
    catalog: DocumentCatalog, key: str, scope: str, revoker_key: str, kept_until: int | None
) -> StewardDocument | None:
    """Return an existing revocation that a new one by `revoker_key` would not improve on.

    A thief who revokes the stolen key can still revoke others, until a root key revokes it.
    """
    trust = catalog.trust
    if trust.root.get_steward_name(revoker_key) is not None:
        trust = trust.revocation_trust or trust
    for document in catalog.documents.iter_by_type(REVOCATION):
        body = document.body
        if isinstance(body, Revocation) and body.key == key and scope_contains(body.scope, scope):
            if kept_until is not None and kept_until < (body.kept_until or 0):
                continue
            return document if trust.is_revoked(key, scope) else None
    return None


def resolve_keys(
    signing: SigningSession, catalog: DocumentCatalog, name_or_key: str
) -> tuple[list[str], str]:
    """Resolve a member name, a steward name or a public key to the keys to revoke.

    Ambiguous names are rejected, because a revocation is permanent and a thief can create
    stewards with any name.

    Args:
        signing: The steward's session.
        catalog: The verified documents.
        name_or_key: A short name, a member's full address or a public key.

    Returns:
        The keys, and the default scope of their revocation.

    Raises:
        UsageError: The name refers to several stewards, or to a steward and a member.
        NotFoundError: Nothing has this name.
    """
    roster = load_admitted_roster(signing)
    member = roster.get_member(name_or_key.partition("@")[0])
    keys = list(
        dict.fromkeys(
            key for key, name in catalog.trust.delegate_names if name_or_key in (key, name)
        )
    )
    if len(keys) + (member is not None and name_or_key == member.name) > 1:
        raise UsageError(
            _describe_ambiguous_name(
                catalog.trust, name_or_key, keys, roster.cluster if member else None
            )
        )
    if member is not None and name_or_key in (member.name, f"{member.name}@{roster.cluster}"):
        if any(steward.name == name_or_key for steward in catalog.trust.root.stewards):
            raise UsageError(
                f"{name_or_key} names both a steward of the root and that steward's peer; "
                "remove the steward with `peer steward rotate --remove "
                f"{name_or_key}`, or the peer with `peer member revoke "
                f"{name_or_key}@{roster.cluster}`"
            )
        # A retired key still verifies pages, and stays in the member's home.
        return [entry.key for entry in member.keys if entry.state != "compromised"], roster.cluster
    keys += [steward.key for steward in catalog.trust.root.stewards if steward.name == name_or_key]
    if not keys and len(name_or_key) == 43:
        keys = [name_or_key]
    if not keys:
        raise NotFoundError(
            f"there is no member or steward named {name_or_key}; list them with `peer network show`"
        )
    return keys, "*"


def _describe_ambiguous_name(trust: Trust, name: str, keys: list[str], cluster: str | None) -> str:
    """List the revoke command for each holder of a name."""
    grants = sorted((grant.scope, key) for grant in trust.grants for key in grant.keys & set(keys))
    labels = {key: f"the steward of {describe_scope(scope)}" for scope, key in reversed(grants)}
    listed_keys = list(dict.fromkeys([*(key for _, key in grants), *keys]))[:_MAX_LISTED_STEWARDS]
    commands = [
        f"`peer member revoke -- {key}` for {labels.get(key, 'a steward without roles')}"
        for key in listed_keys
    ]
    commands += [f"`peer member revoke {name}@{cluster}` for the member"] if cluster else []
    return f"the name {name} is ambiguous; run one of: {', '.join(commands)}"
