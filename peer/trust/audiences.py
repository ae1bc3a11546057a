"""Decide which peers may read a restricted item (READER-2).

The lessons of sessions and tasks, imported notes, the insights of agents with private input, and
the opinions on them are *restricted*: they never enter a feed. Their readers are the machines of
one user, the owner, with their agents, and the members of the squads with which that user shares
the lessons of the item's repository.

The decision to share is a restricted item too, so every machine of the owner, and every member of
the squad, comes to the same result. A peer that has not received it shares nothing.
"""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import (
    describe_squad,
    is_owner_squad,
    list_memberships,
    list_squads_of,
)
from peer.trust.policy import (
    OUTSIDERS,
    OWN_PEERS,
    Action,
    Party,
    build_classifier,
    classify,
    is_allowed,
)
from soma_protocol import canonical
from soma_protocol.messages import Item, Restriction, Sharing
from soma_protocol.records import replace


def list_machine_squads(peer: LocalPeer, address: str) -> tuple[str, ...]:
    """Return the squads of the member with a full address, and for an agent also its host's."""
    squads = list_squads_of(peer, _find_machine(peer, address))
    return tuple(dict.fromkeys((*squads, *list_memberships(peer, address))))


def _find_machine(peer: LocalPeer, address: str) -> str:
    host = get_authorization(peer).get_host(peer.short_name(address))
    return peer.full_address(host) if host else address


def identify_user(peer: LocalPeer, address: str) -> str:
    """Return the name of the user to whom a peer belongs, which is that of their first machine."""
    return build_classifier(peer).list_users(address)[0]


def have_same_user(peer: LocalPeer, first: str, second: str) -> bool:
    """Return whether two peers, given by their full addresses, belong to one user."""
    return build_classifier(peer).classify_for(first, second) in OWN_PEERS


def may_declare_rules(peer: LocalPeer, author: str, reader: str) -> bool:
    """Return whether one peer's user can give conventions to another's agents (READER-5)."""
    return is_allowed(Action.DECLARE_RULE, [build_classifier(peer).classify_for(author, reader)])


def find_restriction(peer: LocalPeer, item_id: str) -> Restriction | None:
    """Return the restriction of a stored item, or None if it is unknown or has none."""
    data = peer.home.restricted.get(item_id)
    if data is None:
        return None
    fields = canonical.decode(data)["restriction"]
    return Restriction(
        owner=fields["owner"], repository=fields.get("repository"), squad=fields.get("squad")
    )


def may_read_restricted(peer: LocalPeer, reader: str, restriction: Restriction) -> bool:
    """Return whether the peer with a full address is one of an item's readers."""
    owner = get_authorization(peer).find_member(peer.short_name(restriction.owner))
    # The owner's name may have passed to another user. Only a worker holds a lesson for a stranger.
    is_in_doubt = owner is not None and owner.reuse_count > 0 and restriction.repository is None
    readers = (reader, peer.address) if is_in_doubt else (reader,)
    return all(_is_reader(peer, each, restriction) for each in readers)


def _is_reader(peer: LocalPeer, reader: str, restriction: Restriction) -> bool:
    squads = set(list_reading_squads(peer, restriction))
    if is_owner_squad(peer, user := identify_user(peer, restriction.owner)):
        squads.add(user)  # A machine can belong to several users.
    is_shared = not squads.isdisjoint(list_machine_squads(peer, reader))
    party = build_classifier(peer).classify_for(reader, restriction.owner)
    return is_allowed(Action.RECEIVE_LESSON, [party], is_accepted=is_shared)


def may_have_read(peer: LocalPeer, reader: str, restriction: Restriction) -> bool:
    """Return whether a peer is one of an item's readers, or was until the sharing ended."""
    return may_read_restricted(peer, reader, restriction) or any(
        get_sharing_version(peer, replace(restriction, squad=squad))
        and build_classifier(peer).classify_for(reader, restriction.owner) not in OUTSIDERS
        for squad in list_machine_squads(peer, reader)
    )


def list_reading_squads(peer: LocalPeer, restriction: Restriction) -> list[str]:
    """Return the sorted squads whose members may read the items with a restriction."""
    scope = (identify_user(peer, restriction.owner), restriction.repository or "")
    squads = {squad for user, squad, name in list_shares(peer) if (user, name) == scope}
    return sorted(squads | {restriction.squad} if restriction.squad else squads)


def list_shares(peer: LocalPeer) -> list[tuple[str, ...]]:
    """Return the user, the squad and the repository (or "") of each decision to share in effect."""
    return [scope for scope, version in _load_versions(peer).items() if version % 2]


def _load_versions(peer: LocalPeer) -> dict[tuple[str, ...], int]:
    """Return the highest `Sharing.version` by user, squad and repository (or "").

    A decision to share whose key is no longer trusted counts as the next version, which ends it.
    """
    state = peer.home.state
    versions: dict[tuple[str, ...], int] = {}
    for suffix in state.list_suffixes(state_keys.SHARING_VERSION):
        user, squad, author, key, repository = suffix.split(" ", 4)
        version = state.get(state_keys.SHARING_VERSION[suffix])
        if version % 2 and classify(peer, author, key) is Party.UNKNOWN:
            version += 1
        scope = (user, squad, repository)
        versions[scope] = max(version, versions.get(scope, 0))
    return versions


def list_former_squads(peer: LocalPeer, restriction: Restriction) -> list[str]:
    """Return the sorted squads that could read the items with a restriction until sharing ended."""
    scope = (identify_user(peer, restriction.owner), restriction.repository or "")
    squads = {squad for user, squad, name in _load_versions(peer) if (user, name) == scope}
    return sorted(squads.difference(list_reading_squads(peer, restriction)))


def get_sharing_version(peer: LocalPeer, restriction: Restriction) -> int:
    """Return the `Sharing.version` in effect for an owner, a squad and a repository, or 0."""
    user = identify_user(peer, restriction.owner)
    return _load_versions(peer).get(
        (user, restriction.squad or "", restriction.repository or ""), 0
    )


def apply_sharing(peer: LocalPeer, item: Item, signing_key: str | None) -> None:
    """Record a decision if its owner made it in person (READER-4). Requires a transaction."""
    head, body = item.head, item.body
    if not (isinstance(body, Sharing) and head.restriction and head.restriction.squad):
        return
    if (
        head.is_by_user
        and _find_machine(peer, head.author) == head.restriction.owner == head.author
    ):
        scope = f"{identify_user(peer, head.author)} {head.restriction.squad}"
        suffix = f"{scope} {head.author} {signing_key} {head.restriction.repository or ''}"
        key = state_keys.SHARING_VERSION[suffix]
        peer.home.state.put(key, max(body.version, peer.home.state.get(key)))


def describe_readers(peer: LocalPeer, restriction: Restriction, pronoun: str = "it") -> str:
    """Say who can read the items with a restriction, as in "only your machines can read it"."""
    is_own = have_same_user(peer, peer.address, restriction.owner)
    owner = "your" if is_own else f"{identify_user(peer, restriction.owner)}'s"
    squads = [describe_squad(peer, squad) for squad in list_reading_squads(peer, restriction)]
    groups = [f"{owner} machines and their agents", *squads]
    if not peer.is_encrypted:
        return f"meant for {', and '.join(groups)}, but the shared folder is not encrypted"
    return f"only {', and '.join(groups)}{',' if squads else ''} can read {pronoun}"
