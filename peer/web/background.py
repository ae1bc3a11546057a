"""Keeping the pages there while something else runs: `peer run --web`.

They are served by a process of their own, so nothing that they do can hold up who keeps them. This
module is cheap to import.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from threading import Event, Thread

from peer.core.version import PEER_COMMAND

RESTART_DELAY_S = 10
STOP_TIMEOUT_S = 5


@contextmanager
def run_dashboard_in_background(arguments: Sequence[str]) -> Iterator[None]:
    """`peer web` for as long as the block lasts; it begins again where something has killed it."""
    over = Event()
    keeper = Thread(target=_supervise_dashboard, args=(arguments, over), daemon=True)
    keeper.start()
    try:
        yield
    finally:
        over.set()
        keeper.join(2 * STOP_TIMEOUT_S)


def exit_with_parent() -> None:
    """End this process when its input ends: a keeper that was killed could not say so."""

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
            start_new_session=True,
        ) as process:
            while process.poll() is None and not stop.wait(1):
                pass
            process.terminate()
            try:
                process.wait(STOP_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                process.kill()
        if process.returncode >= 0 or stop.wait(RESTART_DELAY_S):
            return  # it has said why it cannot, or is served by another one
