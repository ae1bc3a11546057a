"""The chat's process, which a tick starts with the recorded environment.

    python -m peer.interfaces.chat FOLDER '{"share": ..., "stays": ...}'

Without `stays`, it reads the chat, sends the due notifications and exits. With it, one thread sends
and one reads each bot, until the service stops or restarts, or the installation, the peer's files,
the bots or the recorded connection variables change. The daemon then starts a new process.

All threads store their progress after each message, so the process may be killed at any time.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from threading import Event, Lock, Thread
from typing import get_args

from peer.bus.health.crash_log import log_crash
from peer.channels.bots.accounts import list_accounts
from peer.channels.election import list_protected_agents
from peer.channels.scan import READ_LOCK, RESIDENT_LOCK, has_targets, is_scan_due
from peer.channels.targets import TIMEOUT_S
from peer.channels.wire import Service
from peer.engines.environment import load_connection
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.lock import hold_lock
from peer.home.shared_folder import guard_without_exit
from peer.home.storage.paths import get_home_root, read_identity
from peer.interfaces.chat.reading import keep_reading
from peer.interfaces.chat.sync import sync_notifications, sync_until_idle
from peer.service.daemon.upgrade import is_installation_replaced
from peer.service.scheduling.service import read_service_status

_POLL_INTERVAL_MS = 500
_MAX_SCAN_PAUSE_MS = 5_000
_STOP_TIMEOUT_S = 4 * TIMEOUT_S  # A round may need several requests.

# A loop does one round of work for each `next`, and yields the wait before the following round.
Loop = Callable[[LocalPeer], Iterator[Callable[[], None]]]


def main(folder: str, options_json: str) -> int:
    """Run the chat of the peer in a directory, and return the exit code. See above for options."""
    options = json.loads(options_json)
    with _open_logged_peer(folder, options["share"]) as peer:
        service_pid = read_service_status(folder).pid
        if options["stays"] and service_pid and has_targets(peer):
            return _serve(peer, folder, service_pid)
        sync_until_idle(peer)
        return 0


@contextmanager
def _open_logged_peer(folder: str, share: str) -> Iterator[LocalPeer]:
    """Open a peer for the calling thread. A drive that hangs must not keep it from `/pause`."""
    identity = read_identity(folder)
    if not identity.uses_share(share):
        identity = replace(identity, share=share)
    peer = open_peer(folder, identity)
    peer.raw_share = guard_without_exit(peer.raw_share, identity.share, peer.clock)
    with closing(peer.home), log_crash(peer, "chat"):
        yield peer


def _serve(peer: LocalPeer, folder: str, service_pid: int) -> int:
    """Run the loops until one fails or this process is outdated, and return the exit code."""
    home = get_home_root(folder)
    connection = load_connection(home)
    accounts = list_accounts(peer.settings)
    lacks_token = bool(accounts) and not any(account.token for account in accounts)
    services = _list_services(peer)

    def is_current() -> bool:
        return (
            not (is_installation_replaced() or peer.is_outdated())
            and read_service_status(folder).pid == service_pid
            and load_connection(home) == connection
            and list_accounts(peer.settings) == accounts
            and _list_services(peer) == services
        )

    # Without the token, the chat is left to the commands whose environment has it.
    read_lock = nullcontext(True) if lacks_token else hold_lock(folder, READ_LOCK)
    with hold_lock(folder, RESIDENT_LOCK) as is_resident, read_lock as may_read:
        if not (is_resident and may_read):
            return 0
        loops: list[Loop] = [keep_sending]
        if not lacks_token:
            loops += [partial(keep_reading, service=service) for service in services]
        stopping = Event()
        threads = [_LoopThread(loop, folder, peer.identity.share, stopping) for loop in loops]
        for thread in threads:
            thread.start()
        while is_current() and all(thread.is_alive() for thread in threads):
            sleep_ms(_POLL_INTERVAL_MS)
        has_failed = not all(thread.is_alive() for thread in threads)
        stopping.set()
        for thread in threads:  # A round that is cut off could send its last text again.
            thread.working.acquire(timeout=_STOP_TIMEOUT_S)
    return int(has_failed)


def _list_services(peer: LocalPeer) -> list[Service]:
    """Return the services whose bot this machine may come to read, also as a standby."""
    if list_protected_agents(peer, peer.name):
        return [*get_args(Service)]
    return [account.service for account in list_accounts(peer.settings)]


class _LoopThread(Thread):
    """Runs one loop with a database connection of its own, and holds `working` between waits."""

    def __init__(self, loop: Loop, folder: str, share: str, stopping: Event) -> None:
        super().__init__(daemon=True)
        self.working = Lock()
        self._loop = loop
        self._folder = folder
        self._share = share
        self._stopping = stopping

    def run(self) -> None:
        with _open_logged_peer(self._folder, self._share) as peer:
            rounds = self._loop(peer)
            while True:
                with self.working:
                    if self._stopping.is_set():
                        return
                    wait = next(rounds)
                    peer.home.db.release_memory()
                wait()


def keep_sending(peer: LocalPeer) -> Iterator[Callable[[], None]]:
    """Scan whenever that is due. A slow scan is followed by a longer pause."""
    while True:
        started_ms = peer.clock.monotonic_ms()
        if is_scan_due(peer):
            sync_notifications(peer)  # It leaves the chat to the holder of `READ_LOCK`.
        duration_ms = min(peer.clock.monotonic_ms() - started_ms, _MAX_SCAN_PAUSE_MS)
        yield partial(sleep_ms, max(duration_ms, _POLL_INTERVAL_MS))


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
