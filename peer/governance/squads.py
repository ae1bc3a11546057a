"""Look up squads in the effective roster. Ticks import this module."""

from __future__ import annotations

from collections.abc import Iterable

from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization, load_effective_roster
from peer.storage import Home
from peer.storage.paths import Identity


def list_own_squads(peer: LocalPeer) -> tuple[str, ...]:
    """Return the names of the local peer's squads."""
    return list_squads_of(peer, peer.address)


def load_own_squads(home: Home, identity: Identity) -> tuple[str, ...]:
    """Return the same as `list_own_squads`, for commands that do not load the peer's key."""
    roster = load_effective_roster(home, identity.network, identity.cluster)
    member = roster.get_member(identity.name) if roster else None
    return member.squads if member and member.active else ()


def list_squads_of(peer: LocalPeer, address: str) -> tuple[str, ...]:
    """Return the squads of the peer with a full address; none unless it is an active member."""
    authorization = get_authorization(peer)
    if not authorization.admits(address):
        return ()
    member = authorization.find_member(peer.short_name(address))
    return () if member is None else member.squads


def list_common_squads(peer: LocalPeer, addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the local peer's squads to which all peers with these full addresses also belong."""
    memberships = [list_squads_of(peer, address) for address in addresses]
    return tuple(
        squad for squad in list_own_squads(peer) if all(squad in other for other in memberships)
    )


def list_squad_members(peer: LocalPeer, squad: str) -> list[str]:
    """Return the short names of a squad's active members, including the local peer."""
    roster = get_authorization(peer).roster
    members = roster.members if roster else ()
    return [member.name for member in members if member.active and squad in member.squads]


def find_squad_coordinator(peer: LocalPeer, squad: str) -> str:
    """Return the full address of a squad's coordinator, or "" if it has none (SQUAD-1).

    The address is the local peer's own if it is the coordinator.
    """
    roster = get_authorization(peer).roster
    name = None if roster is None else roster.get_squad_coordinator(squad)
    return "" if name is None else peer.full_address(name)


def is_owner_squad(peer: LocalPeer, squad: str) -> bool:
    """Return whether a squad consists of one user's machines. Output never calls that a squad."""
    roster = get_authorization(peer).roster
    return roster is not None and roster.is_owner(squad)


def find_owner_squad(peer: LocalPeer) -> str:
    """Return the squad of the local user's machines, which is named after that user, or ""."""
    return next((squad for squad in list_own_squads(peer) if is_owner_squad(peer, squad)), "")


def list_own_machines(peer: LocalPeer) -> list[str]:
    """Return the short names of the local user's other machines."""
    return [name for name in list_squad_members(peer, find_owner_squad(peer)) if name != peer.name]


def describe_squad(peer: LocalPeer, squad: str) -> str:
    """Return a squad's label for the user, such as "squad dev" or "your machines"."""
    if not is_owner_squad(peer, squad):
        return f"squad {squad}"
    return "your machines" if squad == find_owner_squad(peer) else f"{squad}'s machines"
