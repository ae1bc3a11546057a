"""Changing who may sign: the next root, delegations, revocations; and signing again what needs it.

Rules: whoever takes a right away signs again, in one go, what was in force by that right alone, so
that newcomers find documents that verify; what somebody else did with a stolen key is left out.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import field, replace

from peer.stewards.known import Known
from peer.stewards.resigning import (
    is_lost,
    is_stop,
    may_sign,
    to_sign_again,
    trust_after,
)
from peer.stewards.signing import Signing, newest_roster
from protocol import limits
from protocol.errors import NotFoundError, UsageError, WaitingError
from protocol.governance.authority import StewardDocument
from protocol.governance.documents import (
    DELEGATION,
    REVOCATION,
    Delegation,
    Revocation,
    Role,
    Root,
    Roster,
    Steward,
    contains,
)
from protocol.governance.in_force import ruling_of
from protocol.governance.trust import ROLES, Trust, fault_under, trust_of
from protocol.names import describe_scope
from protocol.records import record
from protocol.signing import Signer

_SHOWN = 4  # stewards of one name


@record
class Change:
    """What the next root has that the present one has not. `thresholds`: by role; `*` is all.

    `add`: name → key; a name that is there gets another key. `until`: ms since 1970, 0: no end.
    `disown`: hashes of what a thief signed with a key that goes.
    """

    add: Mapping[str, str] = field(default_factory=dict)
    remove: Collection[str] = ()
    thresholds: Mapping[str, int] = field(default_factory=dict)
    until: int | None = None
    disown: Collection[str] = ()


def next_root(current: Root, digest: str, network: str, change: Change, at: int) -> Root:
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
    roles = tuple(_role(role, gone, fresh, change.thresholds) for role in _all_roles(current))
    if len(change.disown) > limits.disowned_max:
        raise UsageError(f"a root disowns at most {limits.disowned_max:,} documents; name fewer")
    disowned = tuple(dict.fromkeys((*(current.disowned or ()), *sorted(change.disown))))
    body = replace(
        current,
        disowned=disowned[-limits.disowned_max :] or None,
        network=network,
        version=current.version + 1,
        prev=digest,
        at=at,
        stewards=tuple(Steward(name=name, key=key) for name, key in after.items()),
        roles=roles,
        until=current.until if change.until is None else change.until or None,
    )
    if fault := body.fault():
        raise UsageError(f"nobody could go on under that root: {fault}")
    return body


def _all_roles(root: Root) -> list[Role]:
    """Its roles, and those that a newer version knows, for whoever signs the root."""
    top = next(role for role in root.roles if role.role == "root" and role.scope == "*")
    known = {role.role for role in root.roles}
    return [*root.roles, *(replace(top, role=word) for word in ROLES if word not in known)]


def _role(
    role: Role, gone: Collection[str], fresh: Iterable[str], thresholds: Mapping[str, int]
) -> Role:
    keys = [key for key in role.keys if key not in gone]
    if role.scope == "*":
        keys += [key for key in fresh if key not in keys]
    threshold = thresholds.get(role.role, thresholds.get("*", role.threshold))
    return replace(role, keys=tuple(sorted(keys)), threshold=threshold)


def sign_next_root(signing: Signing, change: Change, fresh: Signer | None = None) -> Root:
    """Sign the next root, and again what only keys that it drops have signed.

    `fresh`: the key that this steward changes to. In the place of what is disowned, what was in
    force before is signed again. WaitingError where others have to sign, too; all is prepared for
    them then. UsageError where something that is disowned would hold all the same.
    """
    known = signing.known()
    signing.keep(known)
    body = next_root(
        known.trust.root, known.trust.digest, known.trust.network, change, signing.clock.wall_ms()
    )
    for digest in change.disown:
        _check_falls(known, digest, body, change.disown, signing.clock.wall_ms())
    _take_away(signing, known, body, fresh)
    return body


def _check_falls(
    known: Known, digest: str, root: Root, disowned: Collection[str], now: int
) -> None:
    document, network = known.documents[digest], known.trust.network
    if isinstance(document.body, Root):
        raise UsageError("a root cannot be disowned; the next one takes its place")
    kept = [one for one in known.documents.held() if one.digest not in disowned]
    ruling = ruling_of(network, kept, now)
    trust = ruling.trust if ruling else known.trust
    delegated = replace(trust, grants=tuple(grant for grant in trust.grants if grant.depth))
    for after, mend in (
        (trust_of(network, root, ""), "--remove that steward, or take a --new-key"),
        (replace(delegated, weighing=None), "`peer revoke` that steward, or take the rights back"),
    ):
        if fault_under(document.body, document.scope, document.keys, after) is None:
            raise UsageError(
                f"who signed {digest[:8]} stays a steward, so it would hold all the same; {mend}"
            )


def _take_away(
    signing: Signing, before: Known, body: Root | Delegation, fresh: Signer | None = None
) -> StewardDocument:
    """Sign what may end rights, and again what rests on them; as parts where that has to wait."""
    try:
        (document,) = signing.sign_all([body], fresh)
    except WaitingError:
        known, now = signing.known(), signing.clock.wall_ms()
        for part in known.parts:
            if part.body == body:  # not a rival, which may be a thief's
                _sign_again(signing, before, fresh, trust_after(known, part, now))
        raise
    _sign_again(signing, before, fresh)
    return document


def delegate(
    signing: Signing,
    scope: str,
    stewards: Mapping[str, str],
    roles: Collection[str],
    *,
    threshold: int = 1,
    members_max: int | None = None,
    until: int | None = None,
) -> StewardDocument:
    """Give these stewards (name → key) roles within a scope; without roles all is taken back."""
    known = signing.known()
    if strange := sorted(set(roles) - set(ROLES) | {"root"} & set(roles)):
        allowed = ", ".join(word for word in ROLES if word != "root")
        raise UsageError(f"{strange[0]} cannot be delegated; what can be: {allowed}")
    before = known.newest(DELEGATION, scope)
    former = before.body if before else None
    assert former is None or isinstance(former, Delegation)
    version, prev = signing.after(before)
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
        members_max=_widest(known.trust, scope, signing.identity.key)
        if members_max is None
        else members_max,
        until=until,
    )
    if not roles and former is None:
        raise NotFoundError(f"nothing is delegated for {scope}; `peer network show` lists what is")
    if fault := body.fault():
        raise UsageError(f"that says nothing that could hold: {fault}")
    signing.keep(known)
    return _take_away(signing, known, body)


def _widest(trust: Trust, scope: str, key: str) -> int:
    """As many members as whoever signs may admit there."""
    grant = trust.grant("roster", scope, frozenset((key,)))
    return limits.members_max if grant is None else grant.members_max


def revoke(signing: Signing, key: str, scope: str, because: str) -> StewardDocument:
    """A key counts for nothing within `scope` any more; nothing takes that back."""
    known = signing.known()
    signing.keep(known)
    if (name := known.trust.root.steward_of(key)) is not None:
        raise UsageError(
            f"the root names {name}; `peer steward rotate --remove {name}` withdraws that key"
        )
    if (done := _revoked(known, key, scope, signing.identity.key)) is not None:
        signing.put_back()
        return done
    document = signing.sign(
        Revocation(
            network=signing.identity.network,
            scope=scope,
            key=key,
            at=signing.clock.wall_ms(),
            because=because,
        )
    )
    # After it: whoever has the key must not win time. Of what stays in force only halts and
    # denials are signed unasked: who hid an honest charter would else have his own adopted.
    _sign_again(signing, known, only=is_stop)
    return document


def _revoked(known: Known, key: str, scope: str, by: str) -> StewardDocument | None:
    """What takes the word of a key for all of `scope` already, as firmly as the key `by` can.

    A thief who revokes himself can go on revoking others, until a key of the root revokes him.
    """
    trust = known.trust
    if trust.root.steward_of(by) is not None:
        trust = trust.weighing or trust
    for document in known.documents.of(REVOCATION):
        body = document.body
        if isinstance(body, Revocation) and body.key == key and contains(body.scope, scope):
            return document if trust.is_void(key, scope) else None
    return None


def keys_of(signing: Signing, known: Known, word: str) -> tuple[list[str], str]:
    """(keys, the scope that is meant where none is named) of a member, a steward, or a key.

    UsageError where a name is that of a steward and of a member, or of several stewards: what is
    revoked never comes back, and a thief can give names.
    """
    body = newest_roster(signing).body
    assert isinstance(body, Roster)
    member = body.member(word.partition("@")[0])
    named = list(dict.fromkeys(key for key, name in known.trust.called if word in (key, name)))
    if len(named) + (member is not None and word == member.name) > 1:
        raise UsageError(_several(known.trust, word, named, body.cluster if member else None))
    if member is not None and word in (member.name, f"{member.name}@{body.cluster}"):
        if any(steward.name == word for steward in known.trust.root.stewards):
            raise UsageError(
                f"{word} is a steward of the root and a mailbox;"
                f" `peer steward rotate --remove {word}` withdraws the steward,"
                f" `peer revoke {word}@{body.cluster}` the mailbox"
            )
        return [one.key for one in member.keys if one.state == "active"], body.cluster
    named += [steward.key for steward in known.trust.root.stewards if steward.name == word]
    if not named and len(word) == 43:
        named = [word]
    if not named:
        raise NotFoundError(f"no member and no steward {word}; `peer network show` lists them")
    return named, "*"


def _several(trust: Trust, name: str, keys: list[str], cluster: str | None) -> str:
    """Which command means whom; of the stewards the first few, those whom the root named first."""
    given = sorted((g.depth, g.scope, key) for g in trust.grants for key in g.keys & set(keys))
    said = {key: f"the steward of {describe_scope(scope)}" for _, scope, key in reversed(given)}
    first = list(dict.fromkeys([*(key for _, _, key in given), *keys]))[:_SHOWN]
    ways = [f"`peer revoke -- {key}` {said.get(key, 'one without rights')}" for key in first]
    ways += [f"`peer revoke {name}@{cluster}` the member"] if cluster else []
    return f"several are called {name}; say whom you mean: {', '.join(ways)}"


def _sign_again(
    signing: Signing,
    before: Known,
    fresh: Signer | None = None,
    soon: Trust | None = None,
    only: Callable[[StewardDocument], bool] = lambda document: True,
) -> None:
    """Sign what was in force `before` and has just lost its signers; or put a part of it there.

    Nobody is asked, so it is only what a newcomer would have accepted before the command.
    `soon`: who may sign what once others have signed the change, too.
    """
    signer, done = fresh or signing.unlock(), set[str]()
    former = dict(before.ruling.newest)
    while True:  # what is left of somebody's crowd comes in the next round
        known = signing.known()
        trust = soon or known.trust
        again = to_sign_again(before, trust, signing.clock.wall_ms(), done)
        if not again:
            return
        done.update(document.digest for document in again)
        for document in filter(only, again):
            if is_lost(document, before.trust) or not may_sign(document, trust, signer.key):
                continue
            # Of one type and scope the newest comes first.
            gone = former.pop((document.type, document.scope), "")
            is_disowned = gone in (trust.root.disowned or ())
            signing.tell_again(document, known, before, gone if is_disowned else None)
            with suppress(WaitingError):
                signing.put(signing.parts(document.body, trust, [signer]), known, trust)
