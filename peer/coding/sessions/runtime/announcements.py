"""Put the local sessions into heartbeats, and store the sessions in other peers' heartbeats.

A heartbeat gives for how long a session is stuck, not since when. The reader uses its own
clock, so it does not matter how far two machines' clocks are apart (SESS-23).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from functools import partial
from hashlib import sha256

from peer.bus.delivery.heartbeat_sections import (
    HeartbeatSection,
)
from peer.coding.sessions.runtime.registry import REFRESH_INTERVAL_MS, list_live_sessions
from peer.coding.sessions.runtime.withheld import predict_obstacle
from peer.coding.sessions.settings import SESSIONS
from peer.coding.sessions.state_keys import SESSIONS_ANNOUNCED_AT, SESSIONS_DIGEST
from peer.coding.sessions.storage.presence import ClusterSession, PresenceStore
from peer.coding.sessions.wire import AnnouncedSession, SessionsField
from peer.home.local_peer import LocalPeer
from peer.home.storage.neighbours import Neighbour
from soma_protocol import canonical, limits, wire
from soma_protocol.peer_documents import Heartbeat
from soma_protocol.records import replace
from soma_registry.batch import get_batching

MAX_ANNOUNCEMENT_BYTES = 16 * 1024
_STUCK_STATES = ("waiting", "limited")


class SessionsSection(HeartbeatSection[Sequence[AnnouncedSession]]):
    """The section `sessions` of heartbeats."""

    wire_type = SessionsField

    def fit(
        self, peer: LocalPeer, free_bytes: int, on_published: list[Callable[[], None]]
    ) -> Sequence[AnnouncedSession]:
        """Return as many live sessions as fit."""
        sessions = describe_local_sessions(peer)
        on_published.append(partial(record_announcement, peer, sessions))
        return fit_sessions(sessions, free_bytes)

    def is_due(self, peer: LocalPeer) -> bool:
        """Return the result of `is_announcement_due`."""
        return is_announcement_due(peer)

    def list_stored(self, peer: LocalPeer) -> Collection[str]:
        """Return the neighbours that have stored sessions."""
        return peer.home[PresenceStore].list_remote_peers()

    def store(
        self,
        peer: LocalPeer,
        value: Sequence[AnnouncedSession] | None,
        heartbeat: Heartbeat,
        previous: Neighbour | None,
    ) -> None:
        """Replace a neighbour's stored sessions."""
        written_at = _estimate_writing_time(heartbeat, previous, peer.clock.wall_ms())
        announced = () if heartbeat.lifecycle == "left" else value or ()
        _store_remote_sessions(peer, peer.short_name(heartbeat.author), announced, written_at)


def describe_local_sessions(peer: LocalPeer) -> list[AnnouncedSession]:
    """Return the live sessions for a heartbeat, before `fit_sessions` limits their size."""
    if peer.settings[SESSIONS].publish != "yes":
        return []
    now_ms = peer.clock.wall_ms()
    return [
        AnnouncedSession(
            name=session.name,
            program=session.program,
            state=session.stuck or session.state,
            stuck_ms=max(now_ms - session.stuck_at, 0)
            if session.stuck_at and session.alert_at
            else None,
            withheld=predict_obstacle(peer, session),
            repository=session.repository or None,
            branch=session.branch[: limits.line_chars_max] or None,
        )
        for session in list_live_sessions(peer.home)
    ]


def fit_sessions(
    sessions: Sequence[AnnouncedSession], free_bytes: int
) -> tuple[AnnouncedSession, ...]:
    """Select as many sessions as fit into a heartbeat's room, with their commas (SESS-21)."""
    free_bytes = min(free_bytes, MAX_ANNOUNCEMENT_BYTES)
    selected = []
    for session in sessions[: limits.sessions_max]:
        size = len(canonical.encode(wire.dump(session))) + len(",")
        if size <= free_bytes:
            free_bytes -= size
            selected.append(session)
    return tuple(selected)


def record_announcement(peer: LocalPeer, sessions: Sequence[AnnouncedSession]) -> None:
    """Remember that a heartbeat with these sessions has reached the shared folder."""
    state = peer.home.state
    if sessions:
        with peer.home.transaction(durable=False):
            state.put(SESSIONS_DIGEST, _compute_digest(peer, sessions))
            state.put(SESSIONS_ANNOUNCED_AT, peer.clock.wall_ms())
    elif state.get(SESSIONS_DIGEST) is not None:
        with peer.home.transaction(durable=False):
            state.delete(SESSIONS_DIGEST)
            state.delete(SESSIONS_ANNOUNCED_AT)


def is_announcement_due(peer: LocalPeer) -> bool:
    """Return whether the sessions changed since the last heartbeat, or that needs a refresh."""
    state = peer.home.state
    sessions = describe_local_sessions(peer)
    if not sessions:
        return state.get(SESSIONS_DIGEST) is not None
    age_ms = peer.clock.wall_ms() - state.get(SESSIONS_ANNOUNCED_AT)
    is_fresh = 0 <= age_ms < REFRESH_INTERVAL_MS
    return not is_fresh or state.get(SESSIONS_DIGEST) != _compute_digest(peer, sessions)


def _compute_digest(peer: LocalPeer, sessions: Sequence[AnnouncedSession]) -> bytes:
    """Hash sessions without `stuck_ms`, which changes all the time.

    If the shared folder is rate-limited, only the names and `withheld` count. States then
    travel with the next push or refresh.
    """
    if get_batching(peer.share).is_rate_limited:
        names = sorted((session.name, session.withheld or "") for session in sessions)
        return sha256(ascii(names).encode()).digest()
    summary = [(replace(session, stuck_ms=None), session.stuck_ms is None) for session in sessions]
    return sha256(ascii(summary).encode()).digest()


def _store_remote_sessions(
    peer: LocalPeer, name: str, announced: Sequence[AnnouncedSession], written_at: int
) -> None:
    sessions = [
        ClusterSession(
            name,
            session.name,
            session.program,
            session.repository or "",
            session.branch or "",
            session.state if session.state in ("busy", *_STUCK_STATES) else "idle",
            written_at,
            max(written_at - session.stuck_ms, 0)
            if session.state in _STUCK_STATES and session.stuck_ms is not None
            else None,
        )
        for session in announced
    ]
    peer.home[PresenceStore].replace_remote(name, sessions)


def _estimate_writing_time(heartbeat: Heartbeat, previous: Neighbour | None, now_ms: int) -> int:
    """Return the latest local time at which a heartbeat can have been written.

    A heartbeat may have lain in the folder for days while this machine was off. The previous one
    was written before it was seen, and the author's own clock tells the time between the two.
    """
    if previous is None:
        return now_ms
    return min(previous.seen_wall_ms + max(heartbeat.at - previous.at, 0), now_ms)
