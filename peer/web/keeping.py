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

PAUSE_SECONDS, END_SECONDS = 10, 5


@contextmanager
def kept(where: Sequence[str]) -> Iterator[None]:
    """`peer web` for as long as the block lasts; it begins again where something has killed it."""
    over = Event()
    keeper = Thread(target=_keep, args=(where, over), daemon=True)
    keeper.start()
    try:
        yield
    finally:
        over.set()
        keeper.join(2 * END_SECONDS)


def end_with_keeper() -> None:
    """End this process when its input ends: a keeper that was killed could not say so."""

    def wait() -> None:
        os.read(0, 1)
        signal.raise_signal(signal.SIGTERM)

    Thread(target=wait, daemon=True).start()


def _keep(where: Sequence[str], over: Event) -> None:
    while not over.is_set():
        with subprocess.Popen(
            [*PEER_COMMAND, "web", "--no-open", "--kept", *where],
            stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, start_new_session=True,
        ) as process:  # fmt: skip
            while process.poll() is None and not over.wait(1):
                pass
            process.terminate()
            try:
                process.wait(END_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
        if process.returncode >= 0 or over.wait(PAUSE_SECONDS):
            return  # it has said why it cannot, or is served by another one
