"""Receive a peer's mail for its open sessions, so that the user does not have to start `peer run`.

One session of the peer supervises the same daemon process that `peer run` uses. It ticks when a
file arrives, and it is replaced if the shared folder hangs. The other sessions only watch the home,
and one of them takes over when that session ends. No daemon is started while `peer run` is active.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import suppress

from peer.extensions.engines.catalog import list_programs
from peer.kernel.base import lock
from peer.kernel.base.clock import SystemClock
from peer.service.daemon.supervisor import DaemonSpec, Supervisor
from soma_protocol.errors import SomaError

RECEIVER_LOCK = "receiver.lock"
# The daemon starts workers, whose tasks must not inherit the means to send prompts to a session.
_SESSION_VARIABLE_PREFIXES = (
    "PEER_PROGRAM",
    *(prefix for program in list_programs() for prefix in program.session_variable_prefixes),
)
_RETRY_INTERVAL_MS = 30_000  # After a daemon that could not start, such as with invalid settings.


class Receiver:
    """The daemon that one session runs on behalf of all sessions of its peer."""

    def __init__(self, spec: DaemonSpec, on_event: Callable[[], None]) -> None:
        """Create the receiver without starting it.

        Args:
            spec: The peer.
            on_event: Called from another thread after each tick and each other daemon event.
        """
        self._spec = spec
        self._on_event = on_event
        self._clock = SystemClock()
        self._running: tuple[Supervisor, threading.Thread] | None = None
        self._retry_at_ms = 0

    def update(self) -> None:
        """Start the daemon if the peer has none, or stop it if `peer run` has started."""
        if lock.is_held(self._spec.folder, lock.DAEMON_LOCK):
            self.stop()
            return
        if self._running is not None and self._running[1].is_alive():
            return
        if self._clock.monotonic_ms() < self._retry_at_ms:
            return
        if not lock.is_held(self._spec.folder, RECEIVER_LOCK):
            environment = {
                name: value
                for name, value in os.environ.items()
                if not name.startswith(_SESSION_VARIABLE_PREFIXES)
            }
            supervisor = Supervisor(
                [self._spec], lambda *_: self._on_event(), self._clock, environment=environment
            )
            thread = threading.Thread(
                target=self._supervise, args=(supervisor,), name="receiver", daemon=True
            )
            self._running = (supervisor, thread)
            thread.start()

    def stop(self) -> None:
        """Stop the daemon if this session runs it, and wait until it has exited."""
        if self._running is not None:
            supervisor, thread = self._running
            self._running = None
            supervisor.stop()
            thread.join()

    def _supervise(self, supervisor: Supervisor) -> None:
        with (
            suppress(SomaError, OSError),  # `peer doctor` reports a missing receiver.
            lock.try_acquire(self._spec.folder, RECEIVER_LOCK) as acquired,
        ):
            if acquired and supervisor.run() != 0:
                self._retry_at_ms = self._clock.monotonic_ms() + _RETRY_INTERVAL_MS


def is_receiving(folder: str) -> bool:
    """Return whether a session or `peer run` receives mail for the peer in `folder`."""
    return lock.is_held(folder, RECEIVER_LOCK) or lock.is_held(folder, lock.DAEMON_LOCK)
