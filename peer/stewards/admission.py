"""Admitting: a steward makes the key on a card a member's, or changes what a roster says of it."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from shlex import quote
from typing import Any, Literal

from peer.core import keys
from peer.governance.authorization import apply_revocations
from peer.stewards.catalog import DocumentCatalog
from peer.stewards.describe import format_key_fingerprint
from peer.stewards.signing import SigningSession, get_roster_and_draft
from peer.storage.paths import list_identities
from soma_protocol import limits, names
from soma_protocol.errors import (
    HumanNeededError,
    MissingError,
    NotFoundError,
    RuleError,
    UsageError,
)
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    LINK_ROLE_PREFIX,
    SQUAD_ROLE_PREFIX,
    STEWARD_ROLE,
    LinkedCluster,
    Member,
    MemberKey,
    Roster,
    scope_contains,
)
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.peer_documents import Card, find_predecessor_key, verify_card
from soma_protocol.signing import is_same_fingerprint, normalize_fingerprint
from soma_registry import peer_folder

# Why a name that has a key gets another one; None: nobody said.
KeyChange = Literal["rekey", "compromised", "reuse"] | None


def fetch_applicant_card(signing: SigningSession, name: str) -> Card:
    """The card of whoever asks to be called `name`; UsageError where that can be no name."""
    try:
        names.check_name(name)
    except RuleError as error:
        raise UsageError(f"{name!r} can be no name: {error.reason}") from error
    try:
        data = peer_folder.fetch_card(signing.share, name)
        return verify_card(data, signing.identity.network, name, signing.identity.cluster)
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


def admit_peer(
    signing: SigningSession,
    name: str,
    expected_fingerprint: str | None,
    *,
    reuse: bool,
    confirm: Callable[[str], bool],
    rekey: bool = False,
    compromised: bool = False,
    steward: bool = False,
    link: str | None = None,
    root: str | None = None,
    confirm_similar_name: Callable[[str], bool] = lambda other: True,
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
    known = signing.load_catalog()  # another network's card is nobody's here
    card = fetch_applicant_card(signing, name)
    shown = format_key_fingerprint(card.key)
    if expected_fingerprint is not None and not is_same_fingerprint(expected_fingerprint, shown):
        raise HumanNeededError(
            f"the card of {name} shows {shown}, not {expected_fingerprint}; ask its owner what is right"
        )
    current, draft = get_roster_and_draft(signing, known)
    member = get_valid_member(known, draft, name)
    if member is None:
        _check_name_distinct(name, draft, confirm_similar_name)
    asked: KeyChange = "reuse" if reuse else "compromised" if compromised else None
    if asked is None and rekey:
        asked = "rekey"
    if expected_fingerprint is None:
        more = " --steward" * steward + (f" --link {link}" if link else "")
        more += f" --root {root}" if root else ""
        _check_key_confirmed(signing, member, card, asked, confirm, more)
    changed = apply_card(member, card, asked)
    if steward:
        _check_steward_exists(known, signing.identity.cluster, name)
        changed = add_role(changed, STEWARD_ROLE)
    linked = draft.linked
    if link is not None:
        changed = add_role(changed, make_link_role(link, signing.identity.cluster))
        linked = linked if root is None else add_linked_root(draft, link, root)
    if (changed, linked) == (member, draft.linked):
        signing.restore_missing()
        assert isinstance(current.body, Roster)
        if (get_valid_member(known, current.body, name), current.body.linked) != (changed, linked):
            raise signing.make_waiting_error(draft)
        return draft, False
    draft = replace(draft, linked=linked)
    return sign_member_changes(signing, current, draft, {name: changed}), True


def add_linked_root(draft: Roster, cluster: str, root: str) -> tuple[LinkedCluster, ...]:
    """The linked clusters with the root of one; UsageError where that can be no fingerprint."""
    plain = normalize_fingerprint(root)
    if not re.fullmatch(r"[a-z2-7]{26}", plain):
        raise UsageError(
            f"{root!r} is no fingerprint of a network; `peer network show` of {cluster} has it"
        )
    roots = {one.cluster: one.root for one in draft.linked or ()} | {cluster: plain}
    return tuple(LinkedCluster(cluster=one, root=root) for one, root in sorted(roots.items()))


def unlink_cluster(signing: SigningSession, cluster: str) -> tuple[list[str], bool]:
    """Let nobody bring knowledge from a cluster; (who could, whether that changed anything)."""
    role = make_link_role(cluster, signing.identity.cluster)
    return _change_roles(signing, lambda one: remove_role(one, role), unlinked=cluster)


def update_squad(
    signing: SigningSession, squad: str, member_names: Collection[str], *, add: bool
) -> tuple[list[str], bool]:
    """Members join a squad or leave it; (for whom that is new, whether it is for anybody)."""
    role = make_squad_role(squad)
    _, draft = get_roster_and_draft(signing, signing.load_catalog())
    known = {one.name for one in draft.members if one.active}
    if add and (strange := sorted({*member_names} - known)):
        raise NotFoundError(f"no {strange[0]} is a member here; `peer network show` lists them")
    change = add_role if add else remove_role
    return _change_roles(
        signing, lambda one: change(one, role) if one.name in member_names else one
    )


def _change_roles(
    signing: SigningSession, change: Callable[[Member], Member], *, unlinked: str = ""
) -> tuple[list[str], bool]:
    """Sign what a change makes of the members; (who is another one then, whether any is)."""
    current, draft = get_roster_and_draft(signing, signing.load_catalog())
    changed = {one.name: new for one in draft.members if (new := change(one)) != one}
    if changed:
        left = tuple(one for one in draft.linked or () if one.cluster != unlinked)
        sign_member_changes(signing, current, replace(draft, linked=left or None), changed)
    else:
        signing.restore_missing()
        assert isinstance(current.body, Roster)
        if any(change(one) != one for one in current.body.members):
            raise signing.make_waiting_error(draft)
    return list(changed), bool(changed)


def get_valid_member(catalog: DocumentCatalog, roster: Roster, name: str) -> Member | None:
    """The member of that name, whose revoked keys vouch for nobody."""
    return apply_revocations(catalog.trust, roster).get_member(name)


def sign_member_changes(
    signing: SigningSession,
    current: StewardDocument,
    draft: Roster,
    changed: Mapping[str, Member | None],
) -> Roster:
    """The next members' list: `draft` with these in place of who has the name; None: nobody."""
    members = {member.name: member for member in draft.members if member.name not in changed}
    members |= {name: member for name, member in changed.items() if member is not None}
    return sign_next_roster(
        signing, current, draft, members=tuple(one for _, one in sorted(members.items()))
    )


def sign_next_roster(
    signing: SigningSession, current: StewardDocument, draft: Roster, **changes: Any
) -> Roster:
    """The members' list after the `current` one: `draft` with these changes."""
    if verify.has_unknown_fields(current):
        raise UsageError(
            "a newer version wrote the members' list; upgrade soma-network before you change it"
        )
    version, prev = signing.get_next_version(current)
    body = replace(
        draft,
        version=version,
        prev=prev,
        at=signing.clock.wall_ms(),
        **changes,
    )
    signing.sign(body)
    return body


def _check_name_distinct(
    name: str, roster: Roster, confirm_similar_name: Callable[[str], bool]
) -> None:
    """HumanNeededError where a person says that a new name is too much like another one."""
    for member in roster.members:
        if names.are_confusable(name, member.name) and not confirm_similar_name(member.name):
            raise HumanNeededError(
                f"{name} was not admitted; let it join under a name that nobody takes for"
                f" {member.name}"
            )


def _is_local_key(signing: SigningSession, key: str) -> bool:
    network = signing.identity.network
    return any(
        key == i.key or key in keys.list_public_keys(folder)
        for folder, i in list_identities(signing.home, "peers")
        if i.network == network
    )


def _check_key_confirmed(
    signing: SigningSession,
    member: Member | None,
    card: Card,
    key_change: KeyChange,
    confirm: Callable[[str], bool],
    extra_options: str,
) -> None:
    """HumanNeededError where no person has vouched for the card's key, nor may another key."""
    if key_change != "reuse" and member is not None and member.get_key_state(card.key) == "active":
        return  # it admits nobody
    vouched = key_change in (None, "rekey") and _is_endorsed_by_active_key(member, card)
    if _is_local_key(signing, card.key) or (vouched and key_change == "rekey"):
        return
    shown = format_key_fingerprint(card.key)
    if not confirm(shown):
        if key_change is None and not vouched and _has_different_key(member, card):
            raise HumanNeededError(_describe_key_conflict(card))
        raise _make_unconfirmed_error(
            card.name,
            shown,
            vouched,
            f"{extra_options} --{key_change}" if key_change else extra_options,
        )


def _has_different_key(member: Member | None, card: Card) -> bool:
    """Whether the name is in use with another key than the card's."""
    return member is not None and member.active and member.get_key_state(card.key) is None


def _describe_key_conflict(card: Card) -> str:
    """What only a person knows where a name in use gets another key, each with its command."""
    name = card.name
    shown = format_key_fingerprint(card.key)
    return (
        f"{name} is admitted with another key than {shown}; ask its owner. If the home was lost,"
        f" run `peer admit {name} --rekey --fingerprint {shown}`; if it is another peer, with"
        " --reuse in place of --rekey"
    )


def _is_endorsed_by_active_key(member: Member | None, card: Card) -> bool:
    """Whether a key with which the member may act now says that the card's key follows it."""
    former = find_predecessor_key(card)
    return former is not None and member is not None and member.get_key_state(former) == "active"


def _make_unconfirmed_error(
    name: str, fingerprint: str, endorsed: bool, options: str
) -> HumanNeededError:
    if endorsed:
        return HumanNeededError(
            f"{name} asks for the key {fingerprint}, and its present key vouches for that;"
            f" if its owner wants it, run `peer admit {name} --rekey`"
        )
    return HumanNeededError(
        f"the key of {name} is not of this home; compare {fingerprint} with its owner,"
        f" then run `peer admit {name}{options} --fingerprint {fingerprint}`"
    )


def apply_card(member: Member | None, card: Card, key_change: KeyChange) -> Member:
    """The member with the card's key, as far as it has it not."""
    if member is None:
        return Member(name=card.name, keys=(_make_member_key(card),))
    if member.get_key_state(card.key) == "active":
        kept = compromise_former_keys(member) if key_change == "compromised" else member
        return _update_encryption_key(kept, card)
    if key_change is None and _is_endorsed_by_active_key(member, card):
        key_change = "rekey"
    return _replace_key(member, card, key_change)


def compromise_former_keys(member: Member) -> Member:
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


def _update_encryption_key(member: Member, card: Card) -> Member:
    """The member with the encryption key of its card, which the key that is admitted signed."""
    if card.encryption is None:
        return member
    known = [_make_member_key(card) if one.key == card.key else one for one in member.keys]
    return replace(member, keys=tuple(known))


def _make_member_key(card: Card) -> MemberKey:
    """The card's key as one to act with from now on, and to encrypt for."""
    return MemberKey(key=card.key, encryption=card.encryption)


def _replace_key(member: Member, card: Card, change: KeyChange) -> Member:
    name = card.name
    if change is None and member.active:
        raise UsageError(_describe_key_conflict(card))
    if member.get_key_state(card.key) is not None:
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
    return replace(member, keys=(*old, _make_member_key(card)))


def add_role(member: Member, role: str) -> Member:
    """The member with one more role; UsageError where it has too many."""
    roles = tuple(dict.fromkeys((*member.roles, role)))
    if len(roles) > limits.member_roles_max:
        raise UsageError(f"{member.name} has {len(member.roles)} roles; let another peer do that")
    return replace(member, roles=roles)


def remove_role(member: Member, role: str) -> Member:
    """The member without a role."""
    return replace(member, roles=tuple(one for one in member.roles if one != role))


def make_squad_role(squad: str) -> str:
    """The role of who is in a squad; UsageError where it can have no such name."""
    try:
        return SQUAD_ROLE_PREFIX + names.check_name(squad)
    except RuleError as error:
        raise UsageError(f"{squad!r} can be no squad: {error.reason}") from error


def make_link_role(cluster: str, local_cluster: str) -> str:
    """The role of who may bring what a cluster knows into its own; UsageError where none may."""
    try:
        names.check_cluster(cluster)
    except RuleError as error:
        raise UsageError(f"{cluster!r} can be no cluster: {error.reason}") from error
    if cluster == local_cluster:
        raise UsageError(f"{cluster} is this cluster itself; name the other one")
    if len(role := LINK_ROLE_PREFIX + cluster) > limits.word_chars_max:
        longest = limits.word_chars_max - len(LINK_ROLE_PREFIX)
        raise UsageError(
            f"{cluster} cannot be linked: its name is longer than {longest} characters"
        )
    return role


def _check_steward_exists(catalog: DocumentCatalog, cluster: str, name: str) -> None:
    """UsageError where no steward of the root, or of a delegation in force, has this name."""
    if name not in _list_steward_names(catalog, cluster):
        raise UsageError(
            f"no steward is called {name}; a mailbox has the name of its steward, as"
            " `peer network show` lists them"
        )


def _list_steward_names(catalog: DocumentCatalog, cluster: str) -> set[str]:
    """The names of the stewards who have a say in a cluster."""
    keys = [
        key
        for grant in catalog.trust.grants
        if scope_contains(grant.scope, cluster)
        for key in grant.keys
        if not (grant.depth and catalog.trust.is_revoked(key, cluster))
    ]
    return {catalog.trust.get_steward_name(key) for key in keys}
