"""Look up squads in the effective roster."""

from __future__ import annotations

from peer.core.context import Context
from peer.governance.authorization import get_authorization


def list_own_squads(peer: Context) -> tuple[str, ...]:
    """Return the names of the local peer's squads."""
    return list_squads_of(peer, peer.address)


def list_squads_of(peer: Context, address: str) -> tuple[str, ...]:
    """Return the squads of the peer with a full address; none unless it is an active member."""
    authorization = get_authorization(peer)
    if not authorization.admits(address):
        return ()
    member = authorization.find_member(peer.short_name(address))
    return () if member is None else member.squads
