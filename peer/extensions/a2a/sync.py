"""Tick on behalf of an A2A client, so that its requests progress without a scheduler.

The gateway peer ticks when something has arrived for it. So does an addressed member that lives in
the same home. A peer with a daemon is left to that daemon. The work runs in one background thread,
so a slow shared folder delays no response.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock, Thread

from peer.interfaces.api.peer import Peer
from peer.kernel.base import lock
from peer.kernel.base.clock import SystemClock, sleep_ms
from peer.kernel.base.safe_call import call_safely
from peer.kernel.mail.mailbox import poll_for_changes
from peer.kernel.storage.paths import Identity, get_home_root, list_identities
from soma_protocol.errors import HomeError, SomaError

THREAD_NAME = "a2a-sync"
_PAUSE_MS = 500
_FOLLOW_UP_MS = 2_000  # Some effects of a tick, such as a refusal, are sent only by the next one.
_MAX_TICK_INTERVAL_MS = 60_000  # Ticks also retry deliveries and restart workers.


class Synchronizer:
    """Runs the ticks for one gateway peer. Its methods may be called from any thread."""

    def __init__(self, folder: str, identity: Identity, on_error: Callable[[str], None]) -> None:
        """Prepare to tick the peer in `folder`, and to pass the text of failures to `on_error`."""
        self._folder = folder
        self._identity = identity
        self._on_error = on_error
        self._clock = SystemClock()
        self._lock = Lock()
        self._members: set[str] = set()
        self._is_running = False
        self._started_rounds = 0
        self._last_ticks: dict[str, tuple[object, int]] = {}  # Changes and time, by directory.
        self.finished_rounds = 0

    def request_round(self, member: str) -> int:
        """Have `member` and the gateway checked soon, and return the number of that round."""
        with self._lock:
            self._members.add(member)
            if not self._is_running:
                self._is_running = True
                Thread(target=self._run_rounds, name=THREAD_NAME, daemon=True).start()
            return self._started_rounds + 1

    def _run_rounds(self) -> None:
        while members := self._begin_round():
            # No failure may end the thread while it counts as running.
            try:
                error = call_safely(self._run_round, members)
            except HomeError as home_error:
                error = home_error
            if error is not None:
                self._on_error(f"{type(error).__name__}: {error}")
            self.finished_rounds += 1
            sleep_ms(_PAUSE_MS)

    def _begin_round(self) -> set[str]:
        """Take the requested members. If there are none, the thread counts as stopped."""
        with self._lock:
            members = self._members
            self._members = set()
            self._is_running = bool(members)
            self._started_rounds += bool(members)
            return members

    def _run_round(self, members: set[str]) -> None:
        gateway = self._identity
        local_members = [
            (folder, identity)
            for folder, identity in list_identities(get_home_root(self._folder), "peers", errors=[])
            if identity.name in members
            and (identity.network, identity.cluster) == (gateway.network, gateway.cluster)
        ]
        for folder, identity in [*local_members, (self._folder, gateway)]:
            try:
                if not lock.is_held(folder, lock.DAEMON_LOCK):
                    self._tick_if_needed(folder, identity)
            except SomaError as error:
                self._on_error(f"{identity.name}: {error}")

    def _tick_if_needed(self, folder: str, identity: Identity) -> None:
        now_ms = self._clock.monotonic_ms()
        last_changes, due_ms = self._last_ticks.get(folder, (None, now_ms))
        with Peer(folder, identity) as peer:
            changes = poll_for_changes(peer.home, identity).changes
            has_news = bool(changes) and changes != last_changes
            if has_news or now_ms >= due_ms or peer.home.received.count_ready_items():
                delay_ms = _FOLLOW_UP_MS if has_news else _MAX_TICK_INTERVAL_MS
                self._last_ticks[folder] = (changes, now_ms + delay_ms)
                if peer.tick().state == "busy":
                    del self._last_ticks[folder]
