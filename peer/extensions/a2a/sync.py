"""Tick on behalf of an A2A client, so that its requests progress without a scheduler.

A round requests a tick for the gateway peer, and for an addressed member that lives in the same
home. The work runs in one background thread, so a slow shared folder delays no response.
"""

from __future__ import annotations

from collections.abc import Callable
from threading import Lock, Thread

from peer.home.clock import sleep_ms
from peer.home.safe_call import call_safely
from peer.home.storage.paths import Identity, get_home_root, list_identities
from peer.interfaces.api.peer import Peer
from peer.service.tick.request import request_tick
from soma_protocol.errors import HomeError, SomaError

THREAD_NAME = "a2a-sync"
_PAUSE_MS = 500


class Synchronizer:
    """Runs the ticks for one gateway peer. Its methods may be called from any thread."""

    def __init__(self, folder: str, identity: Identity, on_error: Callable[[str], None]) -> None:
        """Prepare to tick the peer in `folder`, and to pass the text of failures to `on_error`."""
        self._folder = folder
        self._identity = identity
        self._on_error = on_error
        self._lock = Lock()
        self._members: set[str] = set()
        self._is_running = False
        self._started_rounds = 0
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
                with Peer(folder, identity) as peer:
                    if problem := request_tick(peer.local):
                        self._on_error(f"{identity.name}: {problem}")
            except SomaError as error:
                self._on_error(f"{identity.name}: {error}")
