"""Start the chat's process at the end of a tick, so that a slow server delays no tick.

The service's daemon starts one that stays. Any other tick starts one that scans once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.extensions.chat import MODULE
from peer.extensions.chat.scan import READ_LOCK, RESIDENT_LOCK, SCAN_LOCK, has_targets, is_scan_due
from peer.extensions.chat.settings import TELEGRAM
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.service.tick.jobs import Job, Tick
from soma_protocol import HOUR_MS

if TYPE_CHECKING:
    from subprocess import Popen

_MIN_RESTART_DELAY_MS = 1_000
_MAX_RESTART_DELAY_MS = 300_000
_CLEAN_EXIT_WINDOW_MS = 60_000
# The children that count for the backoff, with the monotonic times of their starts. One that has
# failed counts for an hour, and one that has ended, such as for new settings, for a minute.
_started: list[tuple[Popen[bytes], int]] = []


def should_start_resident(peer: LocalPeer) -> bool:
    """Return whether a daemon must start the process that stays. Restarts have a backoff."""
    if not has_targets(peer):
        return False
    now_ms = _reap_children(peer)
    delay_ms = min(_MIN_RESTART_DELAY_MS << len(_started), _MAX_RESTART_DELAY_MS)
    if any(child.poll() is None or now_ms - start_ms < delay_ms for child, start_ms in _started):
        return False
    return not any(lock.is_held(peer.folder, name) for name in (RESIDENT_LOCK, READ_LOCK))


def _reap_children(peer: LocalPeer) -> int:
    """Forget the old children that have exited, and return the monotonic time in milliseconds."""
    now_ms = peer.clock.monotonic_ms()
    _started[:] = [
        (child, start_ms)
        for child, start_ms in _started
        if child.poll() is None
        or now_ms - start_ms < (HOUR_MS if child.returncode else _CLEAN_EXIT_WINDOW_MS)
    ]
    return now_ms


def _is_process_needed(tick: Tick) -> bool:
    peer = tick.peer
    if peer.folder is None:
        return False
    if peer.is_resident and has_targets(peer):
        return should_start_resident(peer)
    has_work = bool(peer.settings[TELEGRAM].chat) or is_scan_due(peer)
    return has_work and not any(lock.is_held(peer.folder, name) for name in (READ_LOCK, SCAN_LOCK))


def _start_process(tick: Tick) -> None:
    import json
    from contextlib import suppress

    from peer.home.environment import start_user_process
    from peer.home.processes.departure import is_departing
    from peer.home.storage.paths import get_home_root
    from peer.home.version import python_command

    peer = tick.peer
    if peer.folder is None or is_departing(peer.folder):
        return
    options = json.dumps({"share": peer.identity.share, "stays": peer.is_resident})
    command = [*python_command(MODULE), peer.folder, options]
    with suppress(OSError):  # The next tick tries again.
        child = start_user_process(get_home_root(peer.folder), command, peer.folder)
        now_ms = _reap_children(peer)
        _started.append((child, now_ms))


ENDED = (Job("chat", _start_process, _is_process_needed, acts=False),)
