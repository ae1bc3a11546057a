"""The resident's side of its pipes: facts and signs of life out, the order to stop in.

Out, on stdout, one JSON object a line: `{"what": "sign"}` every few seconds while there is
progress, and whatever the resident tells. In, on stdin: any line, or its end, means stop. Who is
held fast by the drive gives no sign; it ends itself if it still can, and is killed otherwise.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from typing import BinaryIO

import orjson

from peer.core import shared_folder as share_module
from peer.core.clock import Clock
from peer.core.shared_folder import WatchdogShare
from peer.daemon.waiter import Waiter

KEEPALIVE_INTERVAL_S = 5.0
MAX_NO_PROGRESS_MS = 600_000  # without a call of the shared folder, an item, or a turn of the loop
EXIT_SHARE_HUNG = 5
SHUTDOWN_GRACE_S = 10.0


class SupervisorPipe:
    """What a resident and its supervisor say to each other."""

    def __init__(self, out: BinaryIO, waiter: Waiter, clock: Clock) -> None:
        self._out = out
        self._waiter = waiter
        self._clock = clock
        self._lock = threading.Lock()
        self._stop = threading.Event()
        self._last_progress_ms = clock.monotonic_ms()
        self._completed_calls = 0

    def emit(self, event: str, **fields: object) -> None:
        """Say something to the supervisor; where it is gone, the resident is to end, too."""
        line = orjson.dumps({"what": event, **fields}) + b"\n"
        try:
            with self._lock:
                self._out.write(line)
                self._out.flush()
        except (OSError, ValueError):
            self.stop()

    def stop(self) -> None:
        """The resident is to end after the current item; safe in a signal handler."""
        self._stop.set()
        self._waiter.wake()

    def should_stop(self) -> bool:
        """Whether it is to end; that somebody asks is a sign of life, too."""
        self._last_progress_ms = self._clock.monotonic_ms()
        return self._stop.is_set()

    def listen_for_stop(self, commands: BinaryIO) -> None:
        """Stop at the first line, or when the supervisor is gone."""

        def wait() -> None:
            commands.readline()
            self.stop()

        threading.Thread(target=wait, name="orders", daemon=True).start()

    def start_watchdog(self, share: WatchdogShare) -> None:
        """Give signs of life from now on, while there is progress."""
        threading.Thread(
            target=self._run_watchdog, args=(share,), name="signs", daemon=True
        ).start()

    def _run_watchdog(self, share: WatchdogShare) -> None:
        pause = threading.Event()
        while not self._stop.is_set():
            if not self.check_progress(share):
                return
            pause.wait(KEEPALIVE_INTERVAL_S)
        pause.wait(SHUTDOWN_GRACE_S)
        os._exit(0)  # the loop had its time; whatever it hangs in, all that counts is committed

    def check_progress(
        self, share: WatchdogShare, exit_process: Callable[[int], object] = os._exit
    ) -> bool:
        """One look at whether there is progress, and the sign; False: the drive is frozen."""
        if share.stalled_ms() >= share_module.MAX_STALL_MS:
            seconds = share_module.MAX_STALL_MS // 1000
            self.emit("frozen", doing=share.current_operation, seconds=seconds)
            share.on_fatal_stall(
                f"the shared folder has not answered for {seconds} s ({share.current_operation})"
            )
            exit_process(EXIT_SHARE_HUNG)
            return False
        if share.completed_operations != self._completed_calls:
            self._completed_calls = share.completed_operations
            self._last_progress_ms = self._clock.monotonic_ms()
        if self._clock.monotonic_ms() - self._last_progress_ms < MAX_NO_PROGRESS_MS:
            self.emit("sign")
        return True


def open_pipes() -> tuple[BinaryIO, BinaryIO]:
    """stdin and stdout of this process for `Signs`; what else is printed goes to stderr."""
    orders = os.fdopen(os.dup(0), "rb")
    out = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    return orders, out
