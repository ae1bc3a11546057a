"""Start the process that runs a routine's condition, or collects its new files or mails.

A *check* has a process of its own, so that neither a slow command nor a large file delays a tick.
It holds a lock, and only its last transaction marks it as done. So a killed check is repeated.
"""

from __future__ import annotations

import os

from peer.agents.processes import start_agent_process
from peer.agents.routines.folders import list_folder
from peer.agents.routines.runs import list_open_runs
from peer.agents.routines.store import RoutineStore, StoredRoutine
from peer.agents.turns.limits import find_obstacle
from peer.agents.turns.store import TurnStore
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization

RESTART_DELAY_MS = 12_000  # It is also the time that a new process has to take its lock.
MAX_POLL_DELAY_MS = 30 * 60_000
_POLL_GRACE_MS = 45_000  # The service leaves a mailbox to its watch for so much longer.


def get_lock_name(name: str) -> str:
    """Return the name of the lock that the check of a routine holds."""
    return f"check-{name}.lock"


def get_event_folder(name: str) -> str:
    """Return the directory for a routine's events, relative to the agent's identity directory."""
    return os.path.join("events", name)


def may_check(peer: LocalPeer) -> bool:
    """Return whether an agent could take a turn for an event. A paused or halted one cannot."""
    return get_authorization(peer).may_act and not find_obstacle(peer)


def is_poll_due(peer: LocalPeer, routine: StoredRoutine) -> bool:
    """Return whether a condition must run. Before its last event is served, it could repeat it."""
    return bool(routine.poll_at) and all(
        open_run.cause.state != "pending" for open_run in list_open_runs(peer, routine.name)
    )


def has_folder_changed(routine: StoredRoutine) -> bool:
    """Return whether a routine watches a folder that has changed since its last check."""
    return bool(routine.watch) and list_folder(routine.watch).digest != routine.folder_digest


def is_mail_due(peer: LocalPeer, routine: StoredRoutine, *, is_tick: bool) -> bool:
    """Return whether a routine's mailbox must be polled, by a tick or else by the service."""
    state = peer.home.state
    delay_ms = state.get(state_keys.MAIL_POLL_AT[routine.name]) - peer.clock.wall_ms()
    if not (0 if is_tick else -_POLL_GRACE_MS) < delay_ms <= MAX_POLL_DELAY_MS:
        return True
    has_backlog = state.get(state_keys.MAIL_BACKLOG[routine.name]) > 0 and not routine.failures
    pending = peer.home[TurnStore].list_causes("pending") if has_backlog else []
    return has_backlog and all(cause.routine != routine.name for cause in pending)


def list_due_checks(peer: LocalPeer, *, lists_folders: bool = True) -> list[StoredRoutine]:
    """Return the routines whose checks must start now.

    Args:
        peer: The agent.
        lists_folders: Whether to look for changes in the watched folders and mailboxes.
    """
    now_ms = peer.clock.wall_ms()
    due = [
        routine
        for routine in peer.home[RoutineStore].list_checked()
        if not 0 <= now_ms - routine.check_started_at < RESTART_DELAY_MS
        if not lock.is_held(peer.folder, get_lock_name(routine.name))
        if is_poll_due(peer, routine)
        or (routine.watch and routine.check_started_at)
        or (lists_folders and has_folder_changed(routine))
        or (routine.mail and is_mail_due(peer, routine, is_tick=lists_folders))
    ]
    return due if due and may_check(peer) else []


def start_checks(peer: LocalPeer, ticker_module: str) -> None:
    """Start the process of each check that is due, as `start_turn` describes."""
    if peer.folder is None:
        return
    store = peer.home[RoutineStore]
    for routine in list_due_checks(peer):
        with peer.home.transaction(durable=False):
            _record_start(peer, routine)
        try:
            start_agent_process(peer, "peer.agents.runner.check", routine.name, ticker_module)
        except OSError as error:
            column = "condition_error" if routine.poll_at else "folder_error"
            with peer.home.transaction(durable=False):
                store.update(routine.name, **{column: f"its check cannot start: {error.strerror}"})


def _record_start(peer: LocalPeer, routine: StoredRoutine) -> None:
    now_ms = peer.clock.wall_ms()
    if routine.mail:  # A change of the routine's row would be sent to each copy, with every poll.
        peer.home.state.put(state_keys.MAIL_POLL_AT[routine.name], now_ms + RESTART_DELAY_MS)
        peer.home.state.delete(state_keys.MAIL_BACKLOG[routine.name])
    else:
        peer.home[RoutineStore].update(routine.name, check_started_at=now_ms)
