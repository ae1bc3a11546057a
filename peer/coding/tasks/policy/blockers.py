"""Decide whether the local peer may run tasks now."""

from __future__ import annotations

from peer.coding.tasks.lifecycle.leases import is_stale_coordinator
from peer.home.local_peer import LocalPeer
from peer.home.processes.departure import DEPARTURE_REASON, is_departing
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import read_local_documents


def find_work_blocker(peer: LocalPeer) -> str:
    """Return why the peer may not run tasks now (such as a halt), or "" if it may."""
    read_local_documents(peer)
    if get_authorization(peer).halted:
        return "halted"
    if get_authorization(peer).withheld_orders:
        return "paused, because a halt or resume order is missing from the shared folder"
    if is_departing(peer.folder):
        return f"{peer.name} {DEPARTURE_REASON}"
    if peer.home.state.has(state_keys.HAS_LEFT):
        return f"{peer.name} has left the network"
    if is_stale_coordinator(peer):
        return "restored or reset, and waiting for its next tick"
    return ""
