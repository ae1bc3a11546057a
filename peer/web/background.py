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
STOP_TIMEOUT_S = 5


@contextmanager
def run_dashboard_in_background(arguments: Sequence[str]) -> Iterator[None]:
    """Run `peer web` with these arguments during a `with` block, restarting it if killed."""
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
        if process.returncode >= 0 or stop.wait(RESTART_DELAY_S):
            # Do not restart after a normal exit, such as a reported error or another server on the
            # port.
            return
