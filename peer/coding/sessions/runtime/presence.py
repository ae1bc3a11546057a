"""List the live sessions of the cluster, from the home alone.

The sessions of the local peer, and of other peers in the same home, are read from their databases
and are live while their locks are held. Those of other machines come from stored heartbeats, and
count as live for `SESSION_TIMEOUT_MS` after the latest one (SESS-23).
"""

from __future__ import annotations

import os
from contextlib import closing, suppress

from peer.coding.sessions.runtime.registry import (
    LOCK_PREFIX,
    SESSION_TIMEOUT_MS,
    list_live_sessions,
)
from peer.coding.sessions.storage.presence import ClusterSession, PresenceStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, open_home_in
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import find_home_peers
from peer.trust.policy import is_hidden_from_caller
from soma_protocol.errors import HomeError


def list_cluster_sessions(peer: LocalPeer) -> list[ClusterSession]:
    """Return the live sessions in the cluster that the caller may see, sorted by address."""
    now_ms = peer.clock.wall_ms()
    members = get_authorization(peer).active_members
    sessions_by_peer: dict[str, list[ClusterSession]] = {}
    for session in peer.home[PresenceStore].list_remote_sessions():
        # The difference is negative if the local clock was set back.
        if abs(now_ms - session.announced_at) < SESSION_TIMEOUT_MS:
            sessions_by_peer.setdefault(session.peer, []).append(session)
    for name, folder in find_home_peers(peer.home).items():
        if name in sessions_by_peer or _has_session_locks(folder):
            with suppress(HomeError), closing(open_home_in(folder)) as home:
                sessions_by_peer[name] = _read_home_sessions(home, name, now_ms)
    sessions = _read_home_sessions(peer.home, peer.name, now_ms)
    for name in sessions_by_peer.keys() & members:
        if not is_hidden_from_caller(peer, name):
            sessions += sessions_by_peer[name]
    return sorted(sessions, key=lambda session: (session.peer, session.name))


def _read_home_sessions(home: Home, peer_name: str, now_ms: int) -> list[ClusterSession]:
    return [
        ClusterSession(
            peer_name,
            session.name,
            session.program,
            session.repository,
            session.branch,
            session.stuck or session.state,
            now_ms,
            session.stuck_at if session.alert_at else None,
        )
        for session in list_live_sessions(home)
    ]


def _has_session_locks(folder: str) -> bool:
    """Return whether a peer may have a live session, without opening its database."""
    try:
        return any(name.startswith(LOCK_PREFIX) for name in os.listdir(folder))
    except OSError:
        return False
