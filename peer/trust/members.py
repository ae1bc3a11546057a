"""Look up the standing of another member, given its full address."""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.squads import (
    is_owner_squad,
    is_pool_worker,
    list_common_squads,
    list_squads_of,
)
from peer.trust.policy import build_classifier, list_own_machines, list_sibling_machines
from soma_protocol.governance.documents import STEWARD_ROLE


def is_own_machine(peer: LocalPeer, address: str) -> bool:
    """Return whether an address is the local peer's, or that of another machine of its user."""
    return address == peer.address or peer.short_name(address) in list_own_machines(peer)


def list_inbox_machines(peer: LocalPeer) -> list[str]:
    """Return the sorted names of the local machine and of those that share its inbox."""
    others = [member.name for member in build_classifier(peer).list_copy_holders()]
    return sorted([get_authorization(peer).get_host(peer.name) or peer.name, *others])


def shares_inbox(peer: LocalPeer, address: str) -> bool:
    """Return whether an address is in `list_inbox_machines`, or a revoked machine of that user."""
    name, roster = peer.short_name(address), get_authorization(peer).roster
    machines = list_inbox_machines(peer)
    if name in machines or roster is None or get_authorization(peer).admits(address):
        return name in machines
    return any(member.name == name for member in list_sibling_machines(roster, machines[0]))


def is_mirrored_recipient(peer: LocalPeer, address: str) -> bool:
    """Return whether an agent's mail to an address is also in the inbox of the agent's host."""
    host = get_authorization(peer).get_host(peer.name)
    return bool(host) and peer.short_name(address) != host and shares_inbox(peer, address)


def is_steward(peer: LocalPeer, address: str) -> bool:
    """Return whether an address belongs to a steward's mailbox in the local cluster."""
    member = get_authorization(peer).find_member(peer.short_name(address))
    return member is not None and STEWARD_ROLE in member.roles


def is_unowned(peer: LocalPeer, address: str) -> bool:
    """Return whether a machine is in a squad with the local peer, and has no known owner."""
    has_owner = any(is_owner_squad(peer, squad) for squad in list_squads_of(peer, address))
    return bool(list_common_squads(peer, [address])) and not (
        has_owner or is_steward(peer, address) or is_pool_worker(address)
    )


def has_left(peer: LocalPeer, address: str) -> bool:
    """Return whether a peer of the local cluster was removed, or has announced its departure."""
    name = peer.short_name(address)
    neighbour = peer.home.neighbours.all().get(name)
    is_removed = "@" not in name and not get_authorization(peer).admits(address)
    return is_removed or (neighbour is not None and neighbour.lifecycle == "left")


def find_epoch(peer: LocalPeer, address: str) -> str | None:
    """Return the epoch of another peer's tasks, from its heartbeat or its receipts, or None."""
    neighbour = peer.home.neighbours.all().get(peer.short_name(address))
    if neighbour is not None:
        return neighbour.epoch
    return next(iter(peer.home.receipts.list_epochs(address)), None)


def is_stolen_key(peer: LocalPeer, address: str, key: str) -> bool:
    """Return whether a local member's key is compromised, revoked or no longer in the roster.

    An unknown key, given as "", counts as stolen if any key of the member is compromised.
    """
    member = get_authorization(peer).find_member(peer.short_name(address))
    if member is None or not member.active:
        return True
    if not key:
        return any(each.state == "compromised" for each in member.keys)
    return member.get_key_state(key) in (None, "compromised")
