"""Admitting: a steward makes the key on a card a member's, or changes what a roster says of it."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from shlex import quote
from typing import Any, Literal

from peer.core import keys
from peer.governance.in_force import without_void_keys
from peer.stewards.known import Known
from peer.stewards.signing import Signing, roster_base
from peer.stewards.words import key_fingerprint
from peer.storage.paths import identities
from protocol import limits, names
from protocol.errors import (
    HumanNeededError,
    MissingError,
    NotFoundError,
    RuleError,
    UsageError,
)
from protocol.governance import authority
from protocol.governance.authority import StewardDocument
from protocol.governance.documents import (
    LINK,
    SQUAD,
    STEWARD,
    Linked,
    Member,
    MemberKey,
    Roster,
    contains,
)
from protocol.self_signed import Card, open_card, predecessor
from protocol.signing import plain_fingerprint, same_fingerprint
from registry import peer_folder

# Why a name that has a key gets another one; None: nobody said.
Change = Literal["rekey", "compromised", "reuse"] | None


def card_of(signing: Signing, name: str) -> Card:
    """The card of whoever asks to be called `name`; UsageError where that can be no name."""
    try:
        names.check_name(name)
    except RuleError as error:
        raise UsageError(f"{name!r} can be no name: {error.reason}") from error
    try:
        data = peer_folder.fetch_card(signing.share, name)
        return open_card(data, signing.identity.network, name, signing.identity.cluster)
    except MissingError as error:
        there = quote(signing.identity.share)
        raise NotFoundError(
            f"no card of {name} in the shared folder; it runs `peer join {there} --name {name}`"
            " first"
        ) from error
    except RuleError as error:
        raise NotFoundError(
            f"the card of {name} is not valid ({error}); let it join again"
        ) from error


def admit(
    signing: Signing,
    name: str,
    expected: str | None,
    *,
    reuse: bool,
    confirm: Callable[[str], bool],
    rekey: bool = False,
    compromised: bool = False,
    steward: bool = False,
    link: str | None = None,
    root: str | None = None,
    distinct: Callable[[str], bool] = lambda other: True,
) -> tuple[Roster, bool]:
    """Make the key on the card of `name` a member; (roster in force, whether it changed).

    `expected` is the fingerprint a person got from the peer's owner; without it only a key of this
    home, or one that `confirm` (asked with the fingerprint) says yes to, or with `rekey` one that
    the present key vouches for. HumanNeededError else. `rekey`: the same holder has a new key, and
    the old one retires; `compromised`: somebody else has the old one, whose word then counts for
    nothing. `reuse`: the name has another holder. `steward`: it is the mailbox of the steward who
    has this name (UsageError where none has). `link`: it may bring knowledge from this
    cluster, of whose network `root` is the fingerprint: then that cluster's stewards say who its
    members are. `distinct` is asked where a new name looks like that of another member: whether
    people will keep them apart.
    """
    known = signing.known()  # another network's card is nobody's here
    card = card_of(signing, name)
    shown = key_fingerprint(card.key)
    if expected is not None and not same_fingerprint(expected, shown):
        raise HumanNeededError(
            f"the card of {name} shows {shown}, not {expected}; ask its owner what is right"
        )
    current, draft = roster_base(signing, known)
    member = valid_member(known, draft, name)
    if member is None:
        _check_distinct(name, draft, distinct)
    asked: Change = "reuse" if reuse else "compromised" if compromised else None
    if asked is None and rekey:
        asked = "rekey"
    if expected is None:
        more = " --steward" * steward + (f" --link {link}" if link else "")
        more += f" --root {root}" if root else ""
        _check_sure(signing, member, card, asked, confirm, more)
    changed = with_card(member, card, asked)
    if steward:
        _check_steward(known, signing.identity.cluster, name)
        changed = with_role(changed, STEWARD)
    linked = draft.linked
    if link is not None:
        changed = with_role(changed, link_role(link, signing.identity.cluster))
        linked = linked if root is None else with_root(draft, link, root)
    if (changed, linked) == (member, draft.linked):
        signing.put_back()
        assert isinstance(current.body, Roster)
        if (valid_member(known, current.body, name), current.body.linked) != (changed, linked):
            raise signing.still_waits(draft)
        return draft, False
    draft = replace(draft, linked=linked)
    return sign_members(signing, current, draft, {name: changed}), True


def with_root(draft: Roster, cluster: str, root: str) -> tuple[Linked, ...]:
    """The linked clusters with the root of one; UsageError where that can be no fingerprint."""
    plain = plain_fingerprint(root)
    if not re.fullmatch(r"[a-z2-7]{26}", plain):
        raise UsageError(
            f"{root!r} is no fingerprint of a network; `peer network show` of {cluster} has it"
        )
    roots = {one.cluster: one.root for one in draft.linked or ()} | {cluster: plain}
    return tuple(Linked(cluster=one, root=root) for one, root in sorted(roots.items()))


def unlink(signing: Signing, cluster: str) -> tuple[list[str], bool]:
    """Let nobody bring knowledge from a cluster; (who could, whether that changed anything)."""
    role = link_role(cluster, signing.identity.cluster)
    return _change_roles(signing, lambda one: without_role(one, role), unlinked=cluster)


def change_squad(
    signing: Signing, squad: str, who: Collection[str], *, joins: bool
) -> tuple[list[str], bool]:
    """Members join a squad or leave it; (for whom that is new, whether it is for anybody)."""
    role = squad_role(squad)
    _, draft = roster_base(signing, signing.known())
    known = {one.name for one in draft.members if one.active}
    if joins and (strange := sorted({*who} - known)):
        raise NotFoundError(f"no {strange[0]} is a member here; `peer network show` lists them")
    change = with_role if joins else without_role
    return _change_roles(signing, lambda one: change(one, role) if one.name in who else one)


def _change_roles(
    signing: Signing, change: Callable[[Member], Member], *, unlinked: str = ""
) -> tuple[list[str], bool]:
    """Sign what a change makes of the members; (who is another one then, whether any is)."""
    current, draft = roster_base(signing, signing.known())
    changed = {one.name: new for one in draft.members if (new := change(one)) != one}
    if changed:
        left = tuple(one for one in draft.linked or () if one.cluster != unlinked)
        sign_members(signing, current, replace(draft, linked=left or None), changed)
    else:
        signing.put_back()
        assert isinstance(current.body, Roster)
        if any(change(one) != one for one in current.body.members):
            raise signing.still_waits(draft)
    return list(changed), bool(changed)


def valid_member(known: Known, roster: Roster, name: str) -> Member | None:
    """The member of that name, whose revoked keys vouch for nobody."""
    return without_void_keys(known.trust, roster).member(name)


def sign_members(
    signing: Signing, current: StewardDocument, draft: Roster, changed: Mapping[str, Member | None]
) -> Roster:
    """The next members' list: `draft` with these in place of who has the name; None: nobody."""
    members = {member.name: member for member in draft.members if member.name not in changed}
    members |= {name: member for name, member in changed.items() if member is not None}
    return sign_next(
        signing, current, draft, members=tuple(one for _, one in sorted(members.items()))
    )


def sign_next(signing: Signing, current: StewardDocument, draft: Roster, **changes: Any) -> Roster:
    """The members' list after the `current` one: `draft` with these changes."""
    if authority.says_more(current):
        raise UsageError(
            "a newer version wrote the members' list; upgrade soma-network before you change it"
        )
    version, prev = signing.after(current)
    body = replace(
        draft,
        version=version,
        prev=prev,
        at=signing.clock.wall_ms(),
        **changes,
    )
    signing.sign(body)
    return body


def _check_distinct(name: str, members: Roster, distinct: Callable[[str], bool]) -> None:
    """HumanNeededError where a person says that a new name is too much like another one."""
    for member in members.members:
        if names.look_alike(name, member.name) and not distinct(member.name):
            raise HumanNeededError(
                f"{name} was not admitted; let it join under a name that nobody takes for"
                f" {member.name}"
            )


def _is_mine(signing: Signing, key: str) -> bool:
    network = signing.identity.network
    return any(
        key == i.key or key in keys.own_keys(folder)
        for folder, i in identities(signing.home, "peers")
        if i.network == network
    )


def _check_sure(
    signing: Signing,
    member: Member | None,
    card: Card,
    asked: Change,
    confirm: Callable[[str], bool],
    more: str,
) -> None:
    """HumanNeededError where no person has vouched for the card's key, nor may another key."""
    if asked != "reuse" and member is not None and member.state_of(card.key) == "active":
        return  # it admits nobody
    vouched = asked in (None, "rekey") and _is_vouched(member, card)
    if _is_mine(signing, card.key) or (vouched and asked == "rekey"):
        return
    shown = key_fingerprint(card.key)
    if not confirm(shown):
        if asked is None and not vouched and _is_anothers(member, card):
            raise HumanNeededError(_which_change(card))
        raise _unsure(card.name, shown, vouched, f"{more} --{asked}" if asked else more)


def _is_anothers(member: Member | None, card: Card) -> bool:
    """Whether the name is in use with another key than the card's."""
    return member is not None and member.active and member.state_of(card.key) is None


def _which_change(card: Card) -> str:
    """What only a person knows where a name in use gets another key, each with its command."""
    name, shown = card.name, key_fingerprint(card.key)
    return (
        f"{name} is admitted with another key than {shown}; ask its owner. If the home was lost,"
        f" run `peer admit {name} --rekey --fingerprint {shown}`; if it is another peer, with"
        " --reuse in place of --rekey"
    )


def _is_vouched(member: Member | None, card: Card) -> bool:
    """Whether a key with which the member may act now says that the card's key follows it."""
    former = predecessor(card)
    return former is not None and member is not None and member.state_of(former) == "active"


def _unsure(name: str, shown: str, vouched: bool, options: str) -> HumanNeededError:
    if vouched:
        return HumanNeededError(
            f"{name} asks for the key {shown}, and its present key vouches for that;"
            f" if its owner wants it, run `peer admit {name} --rekey`"
        )
    return HumanNeededError(
        f"the key of {name} is not of this home; compare {shown} with its owner,"
        f" then run `peer admit {name}{options} --fingerprint {shown}`"
    )


def with_card(member: Member | None, card: Card, asked: Change) -> Member:
    """The member with the card's key, as far as it has it not."""
    if member is None:
        return Member(name=card.name, keys=(_fresh(card),))
    if member.state_of(card.key) == "active":
        kept = without_former(member) if asked == "compromised" else member
        return _with_encryption(kept, card)
    if asked is None and _is_vouched(member, card):
        asked = "rekey"
    return _with_key(member, card, asked)


def without_former(member: Member) -> Member:
    """Nothing counts any more that a former key signs."""
    if len(member.keys) == 1:
        raise UsageError(
            f"{member.name} never had another key than the one that it works with; let it ask for"
            f" one: `peer rekey --as {member.name} --compromised`"
        )
    lost = [
        known if known.state == "active" else replace(known, state="compromised")
        for known in member.keys
    ]
    return replace(member, keys=tuple(lost))


def _with_encryption(member: Member, card: Card) -> Member:
    """The member with the encryption key of its card, which the key that is admitted signed."""
    if card.encryption is None:
        return member
    known = [_fresh(card) if one.key == card.key else one for one in member.keys]
    return replace(member, keys=tuple(known))


def _fresh(card: Card) -> MemberKey:
    """The card's key as one to act with from now on, and to encrypt for."""
    return MemberKey(key=card.key, encryption=card.encryption)


def _with_key(member: Member, card: Card, change: Change) -> Member:
    name = card.name
    if change is None and member.active:
        raise UsageError(_which_change(card))
    if member.state_of(card.key) is not None:
        raise UsageError(
            f"the key of {name} was retired or revoked, and never counts again; it needs a new one:"
            f" `peer rekey --as {name}`, then `peer admit {name} --rekey`"
        )
    if len(member.keys) >= limits.member_keys_max:
        raise UsageError(f"{name} has had {len(member.keys)} keys; let it join under another name")
    if change == "rekey":
        # What was signed before still counts; nothing is active but the new key.
        old = [replace(k, state="retired") if k.state == "active" else k for k in member.keys]
    else:
        # What somebody else signs from now on must not pass as the new holder's.
        old = [replace(known, state="compromised") for known in member.keys]
    if change in (None, "reuse"):  # another holder begins without the rights of the former one
        member = replace(member, roles=(), reused=member.reused + 1)
    return replace(member, keys=(*old, _fresh(card)))


def with_role(member: Member, role: str) -> Member:
    """The member with one more role; UsageError where it has too many."""
    roles = tuple(dict.fromkeys((*member.roles, role)))
    if len(roles) > limits.member_roles_max:
        raise UsageError(f"{member.name} has {len(member.roles)} roles; let another peer do that")
    return replace(member, roles=roles)


def without_role(member: Member, role: str) -> Member:
    """The member without a role."""
    return replace(member, roles=tuple(one for one in member.roles if one != role))


def squad_role(squad: str) -> str:
    """The role of who is in a squad; UsageError where it can have no such name."""
    try:
        return SQUAD + names.check_name(squad)
    except RuleError as error:
        raise UsageError(f"{squad!r} can be no squad: {error.reason}") from error


def link_role(cluster: str, own: str) -> str:
    """The role of who may bring what a cluster knows into its own; UsageError where none may."""
    try:
        names.check_cluster(cluster)
    except RuleError as error:
        raise UsageError(f"{cluster!r} can be no cluster: {error.reason}") from error
    if cluster == own:
        raise UsageError(f"{cluster} is this cluster itself; name the other one")
    if len(role := LINK + cluster) > limits.word_chars_max:
        longest = limits.word_chars_max - len(LINK)
        raise UsageError(
            f"{cluster} cannot be linked: its name is longer than {longest} characters"
        )
    return role


def _check_steward(known: Known, cluster: str, name: str) -> None:
    """UsageError where no steward of the root, or of a delegation in force, has this name."""
    if name not in _steward_names(known, cluster):
        raise UsageError(
            f"no steward is called {name}; a mailbox has the name of its steward, as"
            " `peer network show` lists them"
        )


def _steward_names(known: Known, cluster: str) -> set[str]:
    """The names of the stewards who have a say in a cluster."""
    keys = [
        key
        for grant in known.trust.grants
        if contains(grant.scope, cluster)
        for key in grant.keys
        if not (grant.depth and known.trust.is_void(key, cluster))
    ]
    return {known.trust.name_of(key) for key in keys}
