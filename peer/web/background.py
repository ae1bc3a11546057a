"""Keep the dashboard running in the background for `peer run --web`.

It runs in a separate process, so it cannot block the parent. This module is cheap to import.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from threading import Event, Thread

from peer.core.version import PEER_COMMAND
from peer.platform.process_trees import (
    get_detached_options,
)

RESTART_DELAY_S = 10
MAX_RESTART_DELAY_S = 600
STOP_TIMEOUT_S = 5
# A normal exit, and reported errors such as a port in use. An uncaught exception exits with 1, and
# so does a process that is killed on Windows.
_FINAL_EXIT_CODES = (0, 2, 3, 4, 5, 6)


@contextmanager
def run_dashboard_in_background(arguments: Sequence[str]) -> Iterator[None]:
    """Run `peer web` with these arguments during a `with` block, restarting it if it dies."""
    stop = Event()
    thread = Thread(target=_supervise_dashboard, args=(arguments, stop), daemon=True)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join(2 * STOP_TIMEOUT_S)


def exit_with_parent() -> None:
    """Terminate this process when stdin closes, which also happens if the parent is killed."""

    def wait() -> None:
        os.read(0, 1)
        signal.raise_signal(signal.SIGTERM)

    Thread(target=wait, daemon=True).start()


def _supervise_dashboard(arguments: Sequence[str], stop: Event) -> None:
    delay_s = RESTART_DELAY_S
    while not stop.is_set():
        with subprocess.Popen(
            [*PEER_COMMAND, "web", "--no-open", "--kept", *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            **get_detached_options(),
        ) as process:
            while process.poll() is None and not stop.wait(1):
                pass
            process.terminate()
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
        if process.returncode in _FINAL_EXIT_CODES or stop.wait(delay_s):
            return
        delay_s = min(2 * delay_s, MAX_RESTART_DELAY_S)
