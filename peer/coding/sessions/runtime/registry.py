"""Record the sessions of a home, and detect when they end.

A session is live while a process holds its file lock. The kernel releases the lock however that
process ends, so a killed session needs no clean-up of its own: the next `end_dead_sessions` marks
it as ended. Each registration locks a new file before its row is committed, so an unlocked file
always means that the holder has gone.

A session is *stuck* if it waits at a dialog, has reached a usage limit, or ended during a turn.
Only its program's reports and its lock decide that, never the length of a silence.
"""

from __future__ import annotations

import os
from collections.abc import Container, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, TypedDict, Unpack

from peer.coding.sessions.storage.agent_sessions import (
    AgentSession,
    AgentSessionStore,
    SessionState,
    StuckReason,
)
from peer.coding.sessions.storage.wakes import WakeStore
from peer.coding.tasks.storage.session_tasks import SessionTaskStore
from peer.home.agent_programs import PROGRAM_NAMES
from peer.home.caller import UNREGISTERED
from peer.home.repository import find_repository, find_root_commit, to_wire_name
from peer.home.storage import Home
from peer.home.storage.paths import make_write_error, open_private
from peer.platform.locks import is_locked, try_lock
from soma_protocol import DAY_MS, limits
from soma_protocol.errors import HomeError

REFRESH_INTERVAL_MS = 2 * 60_000  # A peer with sessions writes a heartbeat at least this often.
SESSION_TIMEOUT_MS = 3 * REFRESH_INTERVAL_MS

if TYPE_CHECKING:
    from peer.home.local_peer import LocalPeer

LOCK_PREFIX = "session-"  # The start of the name of each session's lock file.
MAX_ENDED_SESSIONS = 200  # Older ones are kept only while something refers to them.
ALERT_DELAY_MS = 2 * 60_000  # A user who is present reacts to a stuck session within this time.
_ACTIVITY_RESOLUTION_MS = 5_000  # Limits the writes of a session that calls many tools.


class SessionChanges(TypedDict, total=False):
    """The fields of `AgentSession` that the runtime of a session maintains."""

    handle: str
    state: SessionState
    unattended: bool | None
    waker: str
    waker_problem: str


class SessionLock:
    """The file lock that keeps a session alive until it is released or its process ends."""

    def __init__(self, session_id: int, descriptor: int) -> None:
        self.session_id = session_id
        self._descriptor: int | None = descriptor

    def release(self) -> None:
        """Release the lock without writing to the home. This is idempotent."""
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def register_session(
    peer: LocalPeer,
    program: str,
    directory: str,
    instance: str,
    *,
    name: str | None = None,
    **changes: Unpack[SessionChanges],
) -> SessionLock | None:
    """Start a session that lives until the calling process ends or releases the returned lock.

    Args:
        peer: The local peer.
        program: The agent program, such as `claude`.
        directory: The session's working directory.
        instance: Identifies this run of the program, such as its process id and start time. An
            ended session of the same run is resumed with its id and state.
        name: The preferred name. Defaults to the name of the repository or directory.
        **changes: The initial values of further fields.

    Returns:
        The lock, or None if another process already keeps this run's session alive.

    Raises:
        HomeError: The home cannot be written.
    """
    repository = find_repository(directory)
    root = repository.root if repository else os.path.realpath(directory)
    preferred_name = name or (repository.name if repository else os.path.basename(root))
    lock_name = f"{LOCK_PREFIX}{peer.entropy.random_bytes(8).hex()}.lock"
    now_ms = peer.clock.wall_ms()
    columns = {
        "lock": lock_name,
        "root": root.encode(errors="replace").decode(),
        "repository": repository.name if repository else "",
        "root_commit": find_root_commit(root) if repository else "",
        "branch": repository.branch if repository else "",
        "active_at": now_ms,
        **changes,
    }
    store = peer.home[AgentSessionStore]
    descriptor = None
    try:
        with peer.home.transaction(durable=False):
            taken_names = {session.name for session in end_dead_sessions(peer)}
            earlier = store.find_by_instance(program, instance)
            if earlier is not None and earlier.ended_at is None:
                return None
            descriptor = _create_lock(_get_lock_path(peer.home, lock_name))
            columns["name"] = _choose_name(earlier.name if earlier else preferred_name, taken_names)
            for stuck in store.list_stuck():
                if stuck.ended_at is not None and stuck.root == columns["root"]:
                    store.dismiss_alert(stuck.id)  # The user has returned to its work.
            if earlier is None:
                identity = {"program": program, "instance": instance, "started_at": now_ms}
                return SessionLock(store.add(columns | identity), descriptor)
            store.update(earlier.id, columns | {"ended_at": None})
            record_stuck(peer, earlier.id, "")
            return SessionLock(earlier.id, descriptor)
    except BaseException:  # Also release the lock on an interrupt.
        if descriptor is not None:
            os.close(descriptor)
        raise


def _create_lock(path: str) -> int:
    """Create and lock a new file, and return its descriptor."""
    try:
        descriptor = open_private(path, os.O_RDWR)
    except OSError as error:
        raise make_write_error(path, error) from error
    with suppress(OSError):
        if try_lock(descriptor):
            return descriptor
    os.close(descriptor)
    raise HomeError(f"cannot lock {path}", "move the home to a local disk")


def _choose_name(preferred_name: str, taken_names: Container[str]) -> str:
    """Return a valid session name, with a suffix such as `-2` if the preferred one is taken."""
    base_name = name = to_wire_name(preferred_name).lower()
    number = 1
    while name in taken_names or name in PROGRAM_NAMES:
        number += 1
        suffix = f"-{number}"
        name = base_name[: limits.session_chars_max - len(suffix)] + suffix
    return name


def list_live_sessions(home: Home) -> list[AgentSession]:
    """Return the sessions whose lock is held, oldest first. This never writes to the home."""
    return [session for session in home[AgentSessionStore].list_open() if _is_alive(home, session)]


def end_dead_sessions(peer: LocalPeer) -> list[AgentSession]:
    """Mark the sessions whose lock was released as ended, and return the live ones, oldest first.

    This writes only if a session has died, and may be called inside a transaction.
    """
    home = peer.home
    sessions = home[AgentSessionStore].list_open()
    if all(_is_alive(home, session) for session in sessions):
        return sessions
    now_ms = peer.clock.wall_ms()
    with home.db.atomic():
        for session in home[AgentSessionStore].list_open():
            if _is_alive(home, session):
                continue
            home[AgentSessionStore].update(session.id, {"ended_at": now_ms})
            if _is_interrupted(session):
                record_stuck(peer, session.id, "dead")
            home[AgentSessionStore].unassign_unread(session.id)
            for wake in home[WakeStore].list_pending(session.id):
                home[WakeStore].settle(wake.id, "failed", now_ms)
            with suppress(OSError):
                os.remove(_get_lock_path(home, session.lock))
        return home[AgentSessionStore].list_open()


def _is_interrupted(session: AgentSession) -> bool:
    """Return whether the end of a session would cut off work that was not handed off."""
    if session.stuck:
        return session.stuck == "waiting" and session.alert_at is not None
    return session.state == "busy"


def list_unrecorded_deaths(home: Home) -> list[AgentSession]:
    """Return the sessions that the next `end_dead_sessions` will record as dead."""
    return [
        session._replace(stuck="dead", stuck_at=session.active_at, alert_at=None)
        for session in home[AgentSessionStore].list_open()
        if _is_interrupted(session) and not _is_alive(home, session)
    ]


def record_stuck(
    peer: LocalPeer, session_id: int, reason: StuckReason, since_ms: int | None = None
) -> None:
    """Record why a session is stuck. Nothing is written if that is known already.

    Args:
        peer: The local peer.
        session_id: The session, which may be unknown.
        reason: The reason, or "" if the session is not stuck.
        since_ms: The wall-clock start according to the program. Another start is another event.
    """
    session = peer.home[AgentSessionStore].get(session_id)
    if session is None or (session.stuck == reason and since_ms in (None, session.stuck_at)):
        return
    columns: dict[str, object] = {"stuck": reason, "stuck_at": None, "alert_at": None}
    if reason:
        since_ms = since_ms or peer.clock.wall_ms()
        columns |= {"stuck_at": since_ms, "alert_at": since_ms + ALERT_DELAY_MS}
    _write_changes(peer.home, session, columns)


def record_exit(peer: LocalPeer, session_id: int) -> None:
    """Record that the end of a session, past or imminent, is no reason to alert the user."""
    columns: dict[str, object] = {"state": "idle", "stuck": "", "stuck_at": None, "alert_at": None}
    _write_changes(peer.home, peer.home[AgentSessionStore].get(session_id), columns)


def _is_alive(home: Home, session: AgentSession) -> bool:
    try:
        descriptor = os.open(_get_lock_path(home, session.lock), os.O_RDONLY)
    except FileNotFoundError:
        return False
    except OSError:
        return True  # A process that cannot inspect the lock must not end the session.
    try:
        return is_locked(descriptor)
    finally:
        os.close(descriptor)


def _get_lock_path(home: Home, lock_name: str) -> str:
    return os.path.join(os.path.dirname(home.db.path), os.path.basename(lock_name))


def update_session(peer: LocalPeer, session_id: int, **changes: Unpack[SessionChanges]) -> None:
    """Change fields of a session. Nothing is written if they are unchanged or it is unknown."""
    _write_changes(peer.home, peer.home[AgentSessionStore].get(session_id), dict(changes))


def record_activity(peer: LocalPeer, session_id: int, **changes: Unpack[SessionChanges]) -> None:
    """Like `update_session`, but also refresh the session's last activity and its branch."""
    session = peer.home[AgentSessionStore].get(session_id)
    if session is None:
        return
    columns: dict[str, object] = dict(changes)
    now_ms = peer.clock.wall_ms()
    is_new_state = changes.get("state", session.state) != session.state
    if is_new_state or not 0 <= now_ms - session.active_at < _ACTIVITY_RESOLUTION_MS:
        columns["active_at"] = now_ms
    if session.repository and (repository := find_repository(session.root)):
        columns["branch"] = repository.branch
    _write_changes(peer.home, session, columns)


def _write_changes(home: Home, session: AgentSession | None, columns: dict[str, object]) -> None:
    if session is not None and any(getattr(session, name) != columns[name] for name in columns):
        with home.db.atomic():
            home[AgentSessionStore].update(session.id, columns)


def find_successor(
    session: AgentSession, live_sessions: Sequence[AgentSession]
) -> AgentSession | None:
    """Return the live session that continues a session's work, or None if there is none.

    That is the session itself if it is live. Otherwise it is the newest session in the same
    directory, or else in the same repository.
    """
    candidates = [other for other in live_sessions if _is_same_project(session, other)]
    return max(
        candidates,
        key=lambda other: (other.id == session.id, other.root == session.root, other.id),
        default=None,
    )


def _is_same_project(first: AgentSession, second: AgentSession) -> bool:
    if first.root == second.root:
        return True
    if first.root_commit and second.root_commit:
        return first.root_commit == second.root_commit
    return bool(first.repository) and first.repository.lower() == second.repository.lower()


def prune_sessions(peer: LocalPeer) -> None:
    """Delete old sessions, wake-ups and stray lock files. Must be called inside a transaction."""
    home = peer.home
    locks_in_use = {session.lock for session in end_dead_sessions(peer)}
    causes, session_ids = home[SessionTaskStore].prune()
    home[AgentSessionStore].prune(MAX_ENDED_SESSIONS, {*session_ids})
    home[WakeStore].prune(peer.age_ms - DAY_MS, {*causes})
    now_ms = peer.clock.wall_ms()
    for session in home[AgentSessionStore].list_stuck():
        if session.ended_at is not None and now_ms - session.ended_at >= DAY_MS:
            home[AgentSessionStore].dismiss_alert(session.id)
    if peer.folder is None:
        return
    with suppress(OSError):
        for name in os.listdir(peer.folder):
            if name.startswith(LOCK_PREFIX) and name not in locks_in_use:
                os.remove(os.path.join(peer.folder, name))


def is_woken(peer: LocalPeer) -> bool:
    """Return whether a wake-up, and not the user, started the calling session's turn."""
    session = get_calling_session(peer)
    return session is not None and session.wake_depth > 0


def get_calling_session(peer: LocalPeer) -> AgentSession | None:
    """Return the registered session that is calling, or None."""
    return peer.home[AgentSessionStore].get(peer.caller.session_id or UNREGISTERED)
