"""Workers of `peer run` in which something is slow, or stands still, as tests want it.

`python -m tests.support.faulty_daemon HOW FOLDER JOB`; what HOW does ends when FOLDER holds a file
`well`.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable

from peer.core import shared_folder
from peer.daemon import __main__, ipc
from peer.tick.routing import HANDLERS
from soma_registry.folder import FolderShare


def hang_and_exit(is_recovered: Callable[[], bool]) -> None:
    """A share in which listings of the inbox do not return."""
    shared_folder.MAX_STALL_MS = 1_000
    _patch_listing(
        lambda folder: _wait_until(lambda: not folder.endswith("inbox") or is_recovered())
    )


def hang_forever(is_recovered: Callable[[], bool]) -> None:
    """The same, and the process does not end itself."""
    _patch_listing(
        lambda folder: _wait_until(lambda: not folder.endswith("inbox") or is_recovered())
    )


def slow_down_handlers(is_recovered: Callable[[], bool]) -> None:
    """Handlers that take their time with every item."""
    notes = HANDLERS.get("note")

    def handle(item, view):
        time.sleep(0.01)
        with open(os.path.join(sys.argv[2], "handled"), "a", encoding="utf-8") as file:
            file.write("x")
        return [] if notes is None else notes(item, view)

    HANDLERS["note"] = handle


def _patch_listing(pause: Callable[[str], None]) -> None:
    names = FolderShare.list_names

    def paused(self, folder, names_max, rank=None):
        pause(folder)
        return names(self, folder, names_max, rank)

    FolderShare.list_names = paused  # type: ignore[method-assign]


def _wait_until(is_true: Callable[[], bool]) -> None:
    while not is_true():
        time.sleep(0.05)


if __name__ == "__main__":
    how, folder, job = sys.argv[1:]
    ipc.KEEPALIVE_INTERVAL_S = 0.2
    {"frozen": hang_and_exit, "held": hang_forever, "slow": slow_down_handlers}[how](
        lambda: os.path.exists(os.path.join(folder, "well"))
    )
    sys.exit(__main__.main(job))
