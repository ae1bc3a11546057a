"""List the live sessions of the cluster and their recent edits, from the home alone.

The sessions of the local peer, and of other peers in the same home, are read from their databases
and are live while their locks are held. Those of other machines come from stored heartbeats, and
count as live for `SESSION_TIMEOUT_MS` after the latest one (SESS-23).
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import closing, suppress

from peer.extensions.sessions.runtime import EDIT_WINDOW_MS, LOCK_PREFIX
from peer.extensions.sessions.runtime.registry import SESSION_TIMEOUT_MS, list_live_sessions
from peer.extensions.sessions.storage.presence import FileEdit, PresenceStore
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.storage import Home, open_home_in
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.home_peers import find_home_peers
from soma_protocol.errors import HomeError
from soma_protocol.records import record


@record
class ClusterSession:
    """A live session of any peer in the cluster.

    Attributes:
        peer: The short name of its peer.
        name: Its name within that peer.
        program: The agent program, such as `claude`.
        repository: The repository's name, or "" outside a repository.
        branch: The checked-out branch, or "" if there is none.
        state: `busy`, `idle`, `waiting` or `limited`.
        stuck_at: The local wall-clock time at which it became waiting or limited. It is None in
            other states, and after a handoff.
        edits: Its recent edits of the paths that the caller asked about.
    """

    peer: str
    name: str
    program: str
    repository: str
    branch: str
    state: str
    stuck_at: int | None
    edits: tuple[FileEdit, ...]

    @property
    def address(self) -> str:
        """The address that messages to the session use, `PEER/SESSION`."""
        return f"{self.peer}/{self.name}"


def list_cluster_sessions(peer: LocalPeer, paths: Collection[str] = ()) -> list[ClusterSession]:
    """Return the live sessions of the local peer and of the other members, sorted by address.

    Args:
        peer: The local peer.
        paths: The paths, relative to a working tree, whose recent edits to include.
    """
    now_ms = peer.clock.wall_ms()
    members = get_authorization(peer).active_members
    sessions_by_peer = _read_heartbeat_sessions(peer.home, paths, now_ms)
    for name, folder in find_home_peers(peer.home).items():
        if name in sessions_by_peer or _has_session_locks(folder):
            with suppress(HomeError), closing(open_home_in(folder)) as home:
                sessions_by_peer[name] = _read_home_sessions(home, name, paths, now_ms)
    sessions = _read_home_sessions(peer.home, peer.name, paths, now_ms)
    for name in sessions_by_peer.keys() & members:
        sessions += sessions_by_peer[name]
    return sorted(sessions, key=lambda session: (session.peer, session.name))


def _read_home_sessions(
    home: Home, peer_name: str, paths: Collection[str], now_ms: int
) -> list[ClusterSession]:
    return [
        ClusterSession(
            peer_name,
            session.name,
            session.program,
            session.repository,
            session.branch,
            session.stuck or session.state,
            session.stuck_at if session.alert_at else None,
            tuple(
                edit
                for edit in home[PresenceStore].list_edits(
                    session.id, now_ms - EDIT_WINDOW_MS, now_ms
                )
                if edit.path in paths
            ),
        )
        for session in list_live_sessions(home)
    ]


def _read_heartbeat_sessions(
    home: Home, paths: Collection[str], now_ms: int
) -> dict[str, list[ClusterSession]]:
    """Return the sessions that have not timed out, by peer name."""
    edits: dict[tuple[str, str], list[FileEdit]] = {}
    for path in paths:
        for peer_name, session_name, edit in home[PresenceStore].list_remote_edits(path):
            if now_ms - edit.edited_at <= EDIT_WINDOW_MS:
                edits.setdefault((peer_name, session_name), []).append(edit)
    sessions: dict[str, list[ClusterSession]] = {}
    for row in home[PresenceStore].list_remote_sessions():
        # The difference is negative if the local clock was set back.
        if abs(now_ms - row.announced_at) < SESSION_TIMEOUT_MS:
            session_edits = tuple(edits.get((row.peer, row.name), ()))
            session = ClusterSession(
                row.peer,
                row.name,
                row.program,
                row.repository,
                row.branch,
                row.state,
                row.stuck_at,
                session_edits,
            )
            sessions.setdefault(row.peer, []).append(session)
    return sessions


def _has_session_locks(folder: str) -> bool:
    """Return whether a peer may have a live session, without opening its database."""
    try:
        return any(name.startswith(LOCK_PREFIX) for name in os.listdir(folder))
    except OSError:
        return False
