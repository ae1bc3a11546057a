"""Look up a squad's coordinator in the effective roster. Ticks import this module."""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.governance.authorization import get_authorization


def find_squad_coordinator(peer: LocalPeer, squad: str) -> str:
    """Return the full address of a squad's coordinator, or "" if it has none (SQUAD-1).

    The address is the local peer's own if it is the coordinator.
    """
    roster = get_authorization(peer).roster
    name = None if roster is None else roster.get_squad_coordinator(squad)
    return "" if name is None else peer.full_address(name)
