"""The daemon's end of the pipes to its supervisor.

The daemon writes one JSON object per line to stdout: its events, and the keepalive `{"event":
"keepalive"}` every few seconds while it makes progress. Any line on stdin, or the end of stdin, is
a stop request.

A daemon that hangs on the shared folder stops sending keepalives. It exits if it still can;
otherwise the supervisor kills it.
"""

from __future__ import annotations

import os
import threading
from typing import BinaryIO

import orjson

from peer.channels.stoppage import STALL_S, STALLED
from peer.home import shared_folder
from peer.home.clock import Clock
from peer.home.shared_folder import WatchdogShare
from peer.service.daemon.waiter import Waiter

KEEPALIVE_INTERVAL_S = 5.0
# Progress is a shared-folder operation, a processed item or a loop iteration.
MAX_NO_PROGRESS_MS = 600_000
EXIT_SHARE_HUNG = 5
SHUTDOWN_GRACE_S = 10.0


class SupervisorPipe:
    """The daemon's channel to its supervisor, for events, keepalives and stop requests."""

    def __init__(self, out: BinaryIO, waiter: Waiter, clock: Clock) -> None:
        self._out = out
        self._waiter = waiter
        self._clock = clock
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._last_progress_ms = clock.monotonic_ms()
        self._completed_calls = 0

    def emit(self, event: str, **fields: object) -> None:
        """Send an event to the supervisor, or stop the daemon if the supervisor is gone."""
        line = orjson.dumps({"event": event, **fields}) + b"\n"
        try:
            with self._lock:
                self._out.write(line)
                self._out.flush()
        except OSError, ValueError:
            self.stop()

    def stop(self) -> None:
        """Ask the daemon to stop after the current item. This is safe in a signal handler."""
        self._stop.set()
        self._waiter.wake()

    def should_stop(self) -> bool:
        """Return whether a stop was requested. Each call also counts as progress of the loop."""
        self._last_progress_ms = self._clock.monotonic_ms()
        return self._stop.is_set()

    def listen_for_stop(self, commands: BinaryIO) -> None:
        """Start a thread that stops the daemon at the first line or the end of `commands`."""

        def wait() -> None:
            commands.readline()
            self.stop()

        threading.Thread(target=wait, name="stop-listener", daemon=True).start()

    def start_watchdog(self, share: WatchdogShare) -> None:
        """Start a thread that sends keepalives while the daemon makes progress."""
        threading.Thread(
            target=self._run_watchdog, args=(share,), name="keepalive", daemon=True
        ).start()

    def _run_watchdog(self, share: WatchdogShare) -> None:
        pause = threading.Event()
        while not self._stop.is_set():
            self.check_progress(share)
            pause.wait(KEEPALIVE_INTERVAL_S)
        pause.wait(SHUTDOWN_GRACE_S)
        os._exit(0)  # The grace period has passed. All important state is already committed.

    def check_progress(self, share: WatchdogShare) -> None:
        """Send a keepalive if the daemon is making progress, or exit if the shared folder hangs.

        Args:
            share: The shared folder, which tracks how long its current operation has taken.
        """
        if share.stalled_ms() >= shared_folder.MAX_STALL_MS:
            seconds = shared_folder.MAX_STALL_MS // 1000
            self.emit("frozen", operation=share.current_operation, seconds=seconds)
            share.on_fatal_stall(
                f"the shared folder has not responded for {seconds} s ({share.current_operation})"
            )
            os._exit(EXIT_SHARE_HUNG)
        if share.completed_operations != self._completed_calls:
            self._completed_calls = share.completed_operations
            self._last_progress_ms = self._clock.monotonic_ms()
        stalled_ms = self._clock.monotonic_ms() - self._last_progress_ms
        if stalled_ms < STALL_S * 1000:
            self.emit("keepalive")
        elif stalled_ms < MAX_NO_PROGRESS_MS:  # This counts as a keepalive too.
            self.emit("stalled", error=STALLED)


def open_pipes() -> tuple[BinaryIO, BinaryIO]:
    """Return stdin and stdout for a `SupervisorPipe`, and redirect other output to stderr."""
    commands = os.fdopen(os.dup(0), "rb")
    out = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    return commands, out
