"""Look up squads in the effective roster. Ticks import this module.

A squad gives its machines trust and tasks, and all of its members, including agents, its mail and
its knowledge (SQUAD-11). Only the functions about *memberships* and *addressees* count agents.
"""

from __future__ import annotations

from collections.abc import Iterable

from peer.home.effective_documents import load_effective_roster
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.paths import Identity
from peer.trust.governance.authorization import get_authorization
from soma_protocol.governance.pools import derive_worker_prefix
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL


def list_own_squads(peer: LocalPeer) -> tuple[str, ...]:
    """Return the names of the local peer's squads."""
    return list_squads_of(peer, peer.address)


def list_memberships(peer: LocalPeer, address: str) -> tuple[str, ...]:
    """Return the squads whose mail and knowledge the peer with a full address gets."""
    authorization = get_authorization(peer)
    member = authorization.find_member(peer.short_name(address))
    if member is not None and member.host and authorization.admits(address):
        return member.memberships
    return list_squads_of(peer, address)


def list_common_memberships(peer: LocalPeer, addresses: Iterable[str]) -> set[str]:
    """Return the local peer's memberships that all peers with these full addresses share."""
    others = (list_memberships(peer, address) for address in addresses)
    return set(list_memberships(peer, peer.address)).intersection(*others)


def list_squad_addressees(peer: LocalPeer, squad: str) -> list[str]:
    """Return the full addresses of a squad's active machines and agents, without pool workers."""
    roster = get_authorization(peer).roster
    return [
        peer.full_address(member.name)
        for member in (roster.members if roster else ())
        if member.active and not member.pool and squad in member.memberships
    ]


def is_squad_address(peer: LocalPeer, name: str) -> bool:
    """Return whether a recipient's name stands for a squad. A member's name takes precedence."""
    is_taken = name == ALL or name in get_authorization(peer).active_members
    return not is_taken and bool(list_squad_addressees(peer, name))


def load_own_memberships(home: Home, identity: Identity) -> tuple[str, ...]:
    """Return the local peer's memberships, for commands that do not load its key."""
    roster = load_effective_roster(home, identity.network, identity.cluster)
    member = roster.get_member(identity.name) if roster else None
    return member.memberships if member and member.active else ()


def list_squads_of(peer: LocalPeer, address: str) -> tuple[str, ...]:
    """Return the squads of the peer with a full address; none unless it is an active member.

    A former pool worker keeps its squad until the pool is cancelled, because other tasks build on
    its commits (POOL-26).
    """
    authorization = get_authorization(peer)
    name = peer.short_name(address)
    member = authorization.find_member(name)
    if member is not None:
        return member.squads if authorization.admits(address) else ()
    roster = authorization.roster
    pool = roster.get_pool(get_worker_pool(name)) if roster and "@" not in name else None
    if pool is None or not name.startswith(derive_worker_prefix(pool.name, pool.key)):
        return ()
    return (pool.squad,)


def list_common_squads(peer: LocalPeer, addresses: Iterable[str]) -> tuple[str, ...]:
    """Return the local peer's squads to which all peers with these full addresses also belong."""
    memberships = [list_squads_of(peer, address) for address in addresses]
    return tuple(
        squad for squad in list_own_squads(peer) if all(squad in other for other in memberships)
    )


def is_pool_worker(address: str) -> bool:
    """Return whether a short name or full address is that of a present or former pool worker."""
    return bool(get_worker_pool(address))


def list_squad_pools(peer: LocalPeer, squad: str) -> list[str]:
    """Return the names of the unexpired pools whose workers run a squad's tasks."""
    roster = get_authorization(peer).roster
    return [
        pool.name
        for pool in (roster.pools if roster else ())
        if pool.squad == squad and peer.clock.wall_ms() < pool.until
    ]


def list_squad_members(peer: LocalPeer, squad: str) -> list[str]:
    """Return the short names of a squad's active permanent members, including the local peer."""
    return [name for name in list_squad_workers(peer, squad) if not is_pool_worker(name)]


def list_squad_workers(peer: LocalPeer, squad: str) -> list[str]:
    """Return the same as `list_squad_members`, together with the workers of the squad's pools."""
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


def describe_squad(peer: LocalPeer, squad: str) -> str:
    """Return a squad's label for the user, such as "squad dev" or "your machines"."""
    if not is_owner_squad(peer, squad):
        return f"squad {squad}"
    return "your machines" if squad == find_owner_squad(peer) else f"{squad}'s machines"
