"""Change who may sign: rotate the root, delegate roles and revoke keys.

A command that removes a permission also re-signs the documents that depended on it, so that
newcomers can still verify them. Documents signed with a stolen key are not re-signed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import field, replace

from peer.stewards.catalog import DocumentCatalog
from peer.stewards.reissue import (
    compute_trust_after,
    has_lost_validity,
    is_restrictive,
    list_documents_to_reissue,
    may_sign,
)
from peer.stewards.signing import SigningSession, load_current_roster
from soma_protocol import limits
from soma_protocol.errors import NotFoundError, UsageError, WaitingError
from soma_protocol.governance.documents import (
    DELEGATION,
    REVOCATION,
    Delegation,
    Revocation,
    Role,
    Root,
    Roster,
    Steward,
    scope_contains,
)
from soma_protocol.governance.effective import compute_effective_documents
from soma_protocol.governance.trust import ROLES, Trust, build_root_trust, find_authorization_error
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.names import describe_scope
from soma_protocol.records import record
from soma_protocol.signing import Signer

_MAX_LISTED_STEWARDS = 4  # Per ambiguous name.


@record
class RootChange:
    """The changes to make in the next version of the root.

    Attributes:
        add: The key of each new steward, by name. An existing name gets a new key.
        remove: The names of the stewards to remove.
        thresholds: The number of signatures required, by role. `*` stands for all roles.
        until: The expiry in milliseconds since the Unix epoch, 0 for never, or None to keep it.
        disown: The digests of the documents that a thief signed with a key being removed.
    """

    add: Mapping[str, str] = field(default_factory=dict)
    remove: Collection[str] = ()
    thresholds: Mapping[str, int] = field(default_factory=dict)
    until: int | None = None
    disown: Collection[str] = ()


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
        UsageError: The change names an unknown steward or role, or the new root would be invalid.
    """
    stewards = {steward.name: steward.key for steward in current.stewards}
    if unknown := sorted(set(change.remove) - stewards.keys()):
        raise UsageError(
            f"{unknown[0]} is not a steward of the root; list the stewards with `peer network show`"
        )
    if unknown_roles := sorted(set(change.thresholds) - {*ROLES, "*"}):
        raise UsageError(f"unknown role {unknown_roles[0]}; choose from {', '.join(ROLES)}")
    remaining = {name: key for name, key in stewards.items() if name not in change.remove}
    next_stewards = remaining | dict(change.add)
    removed_keys = set(stewards.values()) - set(next_stewards.values())
    added_keys = [key for name, key in next_stewards.items() if stewards.get(name) != key]
    roles = tuple(
        _update_role(role, removed_keys, added_keys, change.thresholds)
        for role in _list_all_roles(current)
    )
    if len(change.disown) > limits.disowned_max:
        raise UsageError(
            "a root can disown (mark as signed with a stolen key) at most "
            f"{limits.disowned_max:,} documents; list fewer"
        )
    disowned = tuple(dict.fromkeys((*(current.disowned or ()), *sorted(change.disown))))
    body = replace(
        current,
        disowned=disowned[-limits.disowned_max :] or None,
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


def _update_role(
    role: Role,
    removed_keys: Collection[str],
    added_keys: Iterable[str],
    thresholds: Mapping[str, int],
) -> Role:
    """Return a role with the removed keys dropped, new keys added and its threshold updated."""
    keys = [key for key in role.keys if key not in removed_keys]
    if role.scope == "*":
        keys += [key for key in added_keys if key not in keys]
    threshold = thresholds.get(role.role, thresholds.get("*", role.threshold))
    return replace(role, keys=tuple(sorted(keys)), threshold=threshold)


def sign_next_root(
    signing: SigningSession, change: RootChange, new_signer: Signer | None = None
) -> Root:
    """Sign the next root, and re-sign the documents that depend on the keys that it removes.

    A document is disowned if the new root declares that it was signed with a stolen key. For each
    disowned document, the version that was effective before it is re-signed instead.

    Args:
        signing: The steward's session.
        change: The changes to the root.
        new_signer: The key that this steward is changing to, if any.

    Raises:
        WaitingError: Other stewards must also sign. All parts have been published for them.
        UsageError: The change is invalid, or a disowned document would remain valid.
    """
    catalog = signing.load_catalog()
    signing.archive_effective(catalog)
    body = build_next_root(
        catalog.trust.root,
        catalog.trust.digest,
        catalog.trust.network,
        change,
        signing.clock.wall_ms(),
    )
    for digest in change.disown:
        _check_disown_takes_effect(catalog, digest, body, change.disown, signing.clock.wall_ms())
    _sign_and_reissue(signing, catalog, body, new_signer)
    return body


def _check_disown_takes_effect(
    catalog: DocumentCatalog, digest: str, root: Root, disowned: Collection[str], now_ms: int
) -> None:
    """Raise UsageError if a disowned document's signers would still be authorized afterwards."""
    document = catalog.documents[digest]
    network = catalog.trust.network
    if isinstance(document.body, Root):
        raise UsageError(
            "a root cannot be disowned (marked as signed with a stolen key); replace it with "
            "`peer steward rotate`"
        )
    remaining = [
        summary for summary in catalog.documents.list_summaries() if summary.digest not in disowned
    ]
    effective = compute_effective_documents(network, remaining, now_ms)
    trust = effective.trust if effective else catalog.trust
    delegated = replace(trust, grants=tuple(grant for grant in trust.grants if grant.depth))
    for next_trust, remedy in (
        (
            build_root_trust(network, root, ""),
            "remove that steward with --remove, or change your key with --new-key",
        ),
        (
            replace(delegated, revocation_trust=None),
            "revoke that steward with `peer revoke`, or withdraw the delegation",
        ),
    ):
        if (
            find_authorization_error(document.body, document.scope, document.keys, next_trust)
            is None
        ):
            raise UsageError(
                f"disowning {digest[:8]} would have no effect because its signer remains a "
                f"steward; {remedy}"
            )


def _sign_and_reissue(
    signing: SigningSession,
    before: DocumentCatalog,
    body: Root | Delegation,
    new_signer: Signer | None = None,
) -> StewardDocument:
    """Sign a change of trust and re-sign the affected documents, as parts if it is pending."""
    try:
        (document,) = signing.sign_all([body], new_signer)
    except WaitingError:
        catalog = signing.load_catalog()
        now = signing.clock.wall_ms()
        for part in catalog.incomplete:
            if part.body == body:  # A competing pending version may be a thief's.
                _reissue_documents(
                    signing, before, new_signer, compute_trust_after(catalog, part, now)
                )
        raise
    _reissue_documents(signing, before, new_signer)
    return document


def delegate_roles(
    signing: SigningSession,
    scope: str,
    stewards: Mapping[str, str],
    roles: Collection[str],
    *,
    threshold: int = 1,
    members_max: int | None = None,
    until: int | None = None,
) -> StewardDocument:
    """Sign a delegation that gives stewards some roles within a scope.

    Args:
        signing: The steward's session.
        scope: The cluster or region that the roles cover.
        stewards: The key of each steward, by name. If empty, the current delegates are kept.
        roles: The roles to delegate. If empty, the delegation is withdrawn.
        threshold: The number of delegates who must sign.
        members_max: The most active members per cluster. Defaults to the signer's own limit.
        until: The expiry in milliseconds since the Unix epoch, or None for never.

    Raises:
        UsageError: A role cannot be delegated, or the delegation would be invalid.
        NotFoundError: There is no delegation to withdraw.
        WaitingError: Other stewards must also sign.
    """
    catalog = signing.load_catalog()
    if invalid := sorted(set(roles) - set(ROLES) | {"root"} & set(roles)):
        allowed = ", ".join(role for role in ROLES if role != "root")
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
        threshold=threshold,
        members_max=_get_member_limit(catalog.trust, scope, signing.identity.key)
        if members_max is None
        else members_max,
        until=until,
    )
    if not roles and current_body is None:
        raise NotFoundError(
            f"there is no delegation for {scope}; list the delegations with `peer network show`"
        )
    if inconsistency := body.find_inconsistency():
        raise UsageError(f"the delegation would be invalid: {inconsistency}")
    signing.archive_effective(catalog)
    return _sign_and_reissue(signing, catalog, body)


def _get_member_limit(trust: Trust, scope: str, key: str) -> int:
    """Return the most members that a key may admit within a scope."""
    grant = trust.find_grant("roster", scope, frozenset((key,)))
    return limits.members_max if grant is None else grant.members_max


def revoke_key(signing: SigningSession, key: str, scope: str, reason: str) -> StewardDocument:
    """Permanently revoke the key of a member or a delegated steward. Idempotent.

    Args:
        signing: The steward's session.
        key: The public key to revoke.
        scope: The scope within which the key becomes invalid.
        reason: An explanation that is stored in the revocation.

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
    if (
        existing := _find_existing_revocation(catalog, key, scope, signing.identity.key)
    ) is not None:
        signing.restore_missing()
        return existing
    document = signing.sign(
        Revocation(
            network=signing.identity.network,
            scope=scope,
            key=key,
            at=signing.clock.wall_ms(),
            because=reason,
        )
    )
    # The revocation goes first, so that the key's holder gains no time. Only halts and denials are
    # re-signed without asking; otherwise a thief who hid the genuine charter would get a forged one
    # adopted.
    _reissue_documents(signing, catalog, only=is_restrictive)
    return document


def _find_existing_revocation(
    catalog: DocumentCatalog, key: str, scope: str, revoker_key: str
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
            return document if trust.is_revoked(key, scope) else None
    return None


def resolve_keys(
    signing: SigningSession, catalog: DocumentCatalog, name_or_key: str
) -> tuple[list[str], str]:
    """Resolve a member name, a steward name or a public key to the keys to revoke.

    Ambiguous names are rejected, because revocation is permanent and a thief can create stewards
    with any name.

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
    roster = load_current_roster(signing).body
    assert isinstance(roster, Roster)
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
                f"{name_or_key} names both a steward of the root and that steward's peer "
                "(mailbox); remove the steward with `peer steward rotate --remove "
                f"{name_or_key}`, or the peer with `peer revoke {name_or_key}@{roster.cluster}`"
            )
        return [entry.key for entry in member.keys if entry.state == "active"], roster.cluster
    keys += [steward.key for steward in catalog.trust.root.stewards if steward.name == name_or_key]
    if not keys and len(name_or_key) == 43:
        keys = [name_or_key]
    if not keys:
        raise NotFoundError(
            f"there is no member or steward named {name_or_key}; list them with `peer network show`"
        )
    return keys, "*"


def _describe_ambiguous_name(trust: Trust, name: str, keys: list[str], cluster: str | None) -> str:
    """List the revoke command for each holder of a name, those closest to the root first."""
    grants = sorted(
        (grant.depth, grant.scope, key) for grant in trust.grants for key in grant.keys & set(keys)
    )
    labels = {key: f"the steward of {describe_scope(scope)}" for _, scope, key in reversed(grants)}
    listed_keys = list(dict.fromkeys([*(key for _, _, key in grants), *keys]))[
        :_MAX_LISTED_STEWARDS
    ]
    commands = [
        f"`peer revoke -- {key}` for {labels.get(key, 'a steward without roles')}"
        for key in listed_keys
    ]
    commands += [f"`peer revoke {name}@{cluster}` for the member"] if cluster else []
    return f"the name {name} is ambiguous; run one of: {', '.join(commands)}"


def _reissue_documents(
    signing: SigningSession,
    before: DocumentCatalog,
    new_signer: Signer | None = None,
    next_trust: Trust | None = None,
    only: Callable[[StewardDocument], bool] = lambda document: True,
) -> None:
    """Re-sign, fully or as parts, the effective documents whose signers have just lost trust.

    The user is not asked, so only documents that a newcomer would have accepted before the command
    are signed. `next_trust` is the trust that will apply once a pending change is complete.
    """
    signer = new_signer or signing.unlock()
    done = set[str]()
    previously_effective = dict(before.effective.newest)
    while True:  # The quota limits each round, so a large backlog takes several.
        catalog = signing.load_catalog()
        trust = next_trust or catalog.trust
        batch = list_documents_to_reissue(before, trust, signing.clock.wall_ms(), done)
        if not batch:
            return
        done.update(document.digest for document in batch)
        for document in filter(only, batch):
            if has_lost_validity(document, before.trust) or not may_sign(
                document, trust, signer.key
            ):
                continue
            # Within a type and scope, the newest version comes first.
            replaced = previously_effective.pop((document.type, document.scope), "")
            is_disowned = replaced in (trust.root.disowned or ())
            signing.preview_reissue(document, catalog, before, replaced if is_disowned else None)
            with suppress(WaitingError):
                signing.publish(signing.sign_parts(document.body, trust, [signer]), catalog, trust)
