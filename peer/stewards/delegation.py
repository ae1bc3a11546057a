"""Changing who may sign: the next root, delegations, revocations; and signing again what needs it.

Rules: whoever takes a right away signs again, in one go, what was in force by that right alone, so
that newcomers find documents that verify; what somebody else did with a stolen key is left out.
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

_MAX_LISTED_STEWARDS = 4  # stewards of one name


@record
class RootChange:
    """What the next root has that the present one has not. `thresholds`: by role; `*` is all.

    `add`: name → key; a name that is there gets another key. `until`: ms since 1970, 0: no end.
    `disown`: hashes of what a thief signed with a key that goes.
    """

    add: Mapping[str, str] = field(default_factory=dict)
    remove: Collection[str] = ()
    thresholds: Mapping[str, int] = field(default_factory=dict)
    until: int | None = None
    disown: Collection[str] = ()


def build_next_root(
    current: Root, digest: str, network: str, change: RootChange, now_ms: int
) -> Root:
    """The root after `current`, whose hash is `digest`; UsageError where that could not hold."""
    stewards = {steward.name: steward.key for steward in current.stewards}
    if unknown := sorted(set(change.remove) - stewards.keys()):
        raise UsageError(f"{unknown[0]} is no steward of the root; `peer network show` lists them")
    if strange := sorted(set(change.thresholds) - {*ROLES, "*"}):
        raise UsageError(f"there is no role {strange[0]}; there are {', '.join(ROLES)}")
    others = {name: key for name, key in stewards.items() if name not in change.remove}
    after = others | dict(change.add)
    gone = set(stewards.values()) - set(after.values())
    fresh = [key for name, key in after.items() if stewards.get(name) != key]
    roles = tuple(
        _update_role(role, gone, fresh, change.thresholds) for role in _list_all_roles(current)
    )
    if len(change.disown) > limits.disowned_max:
        raise UsageError(f"a root disowns at most {limits.disowned_max:,} documents; name fewer")
    disowned = tuple(dict.fromkeys((*(current.disowned or ()), *sorted(change.disown))))
    body = replace(
        current,
        disowned=disowned[-limits.disowned_max :] or None,
        network=network,
        version=current.version + 1,
        prev=digest,
        at=now_ms,
        stewards=tuple(Steward(name=name, key=key) for name, key in after.items()),
        roles=roles,
        until=current.until if change.until is None else change.until or None,
    )
    if fault := body.find_inconsistency():
        raise UsageError(f"nobody could go on under that root: {fault}")
    return body


def _list_all_roles(root: Root) -> list[Role]:
    """Its roles, and those that a newer version knows, for whoever signs the root."""
    top = next(role for role in root.roles if role.role == "root" and role.scope == "*")
    known = {role.role for role in root.roles}
    return [*root.roles, *(replace(top, role=word) for word in ROLES if word not in known)]


def _update_role(
    role: Role,
    removed_keys: Collection[str],
    added_keys: Iterable[str],
    thresholds: Mapping[str, int],
) -> Role:
    keys = [key for key in role.keys if key not in removed_keys]
    if role.scope == "*":
        keys += [key for key in added_keys if key not in keys]
    threshold = thresholds.get(role.role, thresholds.get("*", role.threshold))
    return replace(role, keys=tuple(sorted(keys)), threshold=threshold)


def sign_next_root(
    signing: SigningSession, change: RootChange, new_signer: Signer | None = None
) -> Root:
    """Sign the next root, and again what only keys that it drops have signed.

    `fresh`: the key that this steward changes to. In the place of what is disowned, what was in
    force before is signed again. WaitingError where others have to sign, too; all is prepared for
    them then. UsageError where something that is disowned would hold all the same.
    """
    known = signing.load_catalog()
    signing.archive_effective(known)
    body = build_next_root(
        known.trust.root, known.trust.digest, known.trust.network, change, signing.clock.wall_ms()
    )
    for digest in change.disown:
        _check_disown_takes_effect(known, digest, body, change.disown, signing.clock.wall_ms())
    _sign_and_reissue(signing, known, body, new_signer)
    return body


def _check_disown_takes_effect(
    catalog: DocumentCatalog, digest: str, root: Root, disowned: Collection[str], now_ms: int
) -> None:
    document = catalog.documents[digest]
    network = catalog.trust.network
    if isinstance(document.body, Root):
        raise UsageError("a root cannot be disowned; the next one takes its place")
    kept = [one for one in catalog.documents.list_summaries() if one.digest not in disowned]
    ruling = compute_effective_documents(network, kept, now_ms)
    trust = ruling.trust if ruling else catalog.trust
    delegated = replace(trust, grants=tuple(grant for grant in trust.grants if grant.depth))
    for after, mend in (
        (build_root_trust(network, root, ""), "--remove that steward, or take a --new-key"),
        (
            replace(delegated, revocation_trust=None),
            "`peer revoke` that steward, or take the rights back",
        ),
    ):
        if find_authorization_error(document.body, document.scope, document.keys, after) is None:
            raise UsageError(
                f"who signed {digest[:8]} stays a steward, so it would hold all the same; {mend}"
            )


def _sign_and_reissue(
    signing: SigningSession,
    before: DocumentCatalog,
    body: Root | Delegation,
    new_signer: Signer | None = None,
) -> StewardDocument:
    """Sign what may end rights, and again what rests on them; as parts where that has to wait."""
    try:
        (document,) = signing.sign_all([body], new_signer)
    except WaitingError:
        known = signing.load_catalog()
        now = signing.clock.wall_ms()
        for part in known.incomplete:
            if part.body == body:  # not a rival, which may be a thief's
                _reissue_documents(
                    signing, before, new_signer, compute_trust_after(known, part, now)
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
    """Give these stewards (name → key) roles within a scope; without roles all is taken back."""
    known = signing.load_catalog()
    if strange := sorted(set(roles) - set(ROLES) | {"root"} & set(roles)):
        allowed = ", ".join(word for word in ROLES if word != "root")
        raise UsageError(f"{strange[0]} cannot be delegated; what can be: {allowed}")
    before = known.get_effective(DELEGATION, scope)
    former = before.body if before else None
    assert former is None or isinstance(former, Delegation)
    version, prev = signing.get_next_version(before)
    body = Delegation(
        network=signing.identity.network,
        scope=scope,
        version=version,
        prev=prev,
        at=signing.clock.wall_ms(),
        stewards=tuple(Steward(name=name, key=key) for name, key in stewards.items())
        or (former.stewards if former else ()),
        roles=tuple(word for word in ROLES if word in roles),
        threshold=threshold,
        members_max=_get_member_limit(known.trust, scope, signing.identity.key)
        if members_max is None
        else members_max,
        until=until,
    )
    if not roles and former is None:
        raise NotFoundError(f"nothing is delegated for {scope}; `peer network show` lists what is")
    if fault := body.find_inconsistency():
        raise UsageError(f"that says nothing that could hold: {fault}")
    signing.archive_effective(known)
    return _sign_and_reissue(signing, known, body)


def _get_member_limit(trust: Trust, scope: str, key: str) -> int:
    """As many members as whoever signs may admit there."""
    grant = trust.find_grant("roster", scope, frozenset((key,)))
    return limits.members_max if grant is None else grant.members_max


def revoke_key(signing: SigningSession, key: str, scope: str, reason: str) -> StewardDocument:
    """A key counts for nothing within `scope` any more; nothing takes that back."""
    known = signing.load_catalog()
    signing.archive_effective(known)
    if (name := known.trust.root.get_steward_name(key)) is not None:
        raise UsageError(
            f"the root names {name}; `peer steward rotate --remove {name}` withdraws that key"
        )
    if (done := _find_existing_revocation(known, key, scope, signing.identity.key)) is not None:
        signing.restore_missing()
        return done
    document = signing.sign(
        Revocation(
            network=signing.identity.network,
            scope=scope,
            key=key,
            at=signing.clock.wall_ms(),
            because=reason,
        )
    )
    # After it: whoever has the key must not win time. Of what stays in force only halts and
    # denials are signed unasked: who hid an honest charter would else have his own adopted.
    _reissue_documents(signing, known, only=is_restrictive)
    return document


def _find_existing_revocation(
    catalog: DocumentCatalog, key: str, scope: str, revoker_key: str
) -> StewardDocument | None:
    """What takes the word of a key for all of `scope` already, as firmly as the key `by` can.

    A thief who revokes himself can go on revoking others, until a key of the root revokes him.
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
    """(keys, the scope that is meant where none is named) of a member, a steward, or a key.

    UsageError where a name is that of a steward and of a member, or of several stewards: what is
    revoked never comes back, and a thief can give names.
    """
    body = load_current_roster(signing).body
    assert isinstance(body, Roster)
    member = body.get_member(name_or_key.partition("@")[0])
    named = list(
        dict.fromkeys(
            key for key, name in catalog.trust.delegate_names if name_or_key in (key, name)
        )
    )
    if len(named) + (member is not None and name_or_key == member.name) > 1:
        raise UsageError(
            _describe_ambiguous_name(
                catalog.trust, name_or_key, named, body.cluster if member else None
            )
        )
    if member is not None and name_or_key in (member.name, f"{member.name}@{body.cluster}"):
        if any(steward.name == name_or_key for steward in catalog.trust.root.stewards):
            raise UsageError(
                f"{name_or_key} is a steward of the root and a mailbox;"
                f" `peer steward rotate --remove {name_or_key}` withdraws the steward,"
                f" `peer revoke {name_or_key}@{body.cluster}` the mailbox"
            )
        return [one.key for one in member.keys if one.state == "active"], body.cluster
    named += [steward.key for steward in catalog.trust.root.stewards if steward.name == name_or_key]
    if not named and len(name_or_key) == 43:
        named = [name_or_key]
    if not named:
        raise NotFoundError(
            f"no member and no steward {name_or_key}; `peer network show` lists them"
        )
    return named, "*"


def _describe_ambiguous_name(trust: Trust, name: str, keys: list[str], cluster: str | None) -> str:
    """Which command means whom; of the stewards the first few, those whom the root named first."""
    given = sorted((g.depth, g.scope, key) for g in trust.grants for key in g.keys & set(keys))
    said = {key: f"the steward of {describe_scope(scope)}" for _, scope, key in reversed(given)}
    first = list(dict.fromkeys([*(key for _, _, key in given), *keys]))[:_MAX_LISTED_STEWARDS]
    ways = [f"`peer revoke -- {key}` {said.get(key, 'one without rights')}" for key in first]
    ways += [f"`peer revoke {name}@{cluster}` the member"] if cluster else []
    return f"several are called {name}; say whom you mean: {', '.join(ways)}"


def _reissue_documents(
    signing: SigningSession,
    before: DocumentCatalog,
    new_signer: Signer | None = None,
    next_trust: Trust | None = None,
    only: Callable[[StewardDocument], bool] = lambda document: True,
) -> None:
    """Sign what was in force `before` and has just lost its signers; or put a part of it there.

    Nobody is asked, so it is only what a newcomer would have accepted before the command.
    `soon`: who may sign what once others have signed the change, too.
    """
    signer = new_signer or signing.unlock()
    done = set[str]()
    former = dict(before.effective.newest)
    while True:  # what is left of somebody's crowd comes in the next round
        known = signing.load_catalog()
        trust = next_trust or known.trust
        again = list_documents_to_reissue(before, trust, signing.clock.wall_ms(), done)
        if not again:
            return
        done.update(document.digest for document in again)
        for document in filter(only, again):
            if has_lost_validity(document, before.trust) or not may_sign(
                document, trust, signer.key
            ):
                continue
            # Of one type and scope the newest comes first.
            gone = former.pop((document.type, document.scope), "")
            is_disowned = gone in (trust.root.disowned or ())
            signing.preview_reissue(document, known, before, gone if is_disowned else None)
            with suppress(WaitingError):
                signing.publish(signing.sign_parts(document.body, trust, [signer]), known, trust)
