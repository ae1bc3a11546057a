"""Keeping the pages there while something else runs: `peer run --web`.

They are served by a process of their own, so nothing that they do can hold up who keeps them. This
module is cheap to import.
"""

from __future__ import annotations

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


def _keep(where: Sequence[str], over: Event) -> None:
    while not over.is_set():
        process = subprocess.Popen(
            [*PEER_COMMAND, "web", "--no-open", *where],
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, start_new_session=True,
        )  # fmt: skip
        while process.poll() is None and not over.wait(1):
            pass
        if over.is_set():
            process.terminate()
            try:
                process.wait(END_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        elif process.returncode >= 0 or over.wait(PAUSE_SECONDS):
            return  # it has said why it cannot, or is served by another one
