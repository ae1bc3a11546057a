"""Daemon processes with injected hangs and delays.

Run `python -m tests.support.faulty_daemon MODE FOLDER SPEC`. A hang ends once FOLDER contains a
file named `recovered`.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable

from peer.home import shared_folder
from peer.service.daemon import __main__, ipc
from peer.service.tick.routing import HANDLERS
from soma_registry.folder import FolderShare


def hang_and_exit(is_recovered: Callable[[], bool]) -> None:
    """Make inbox listings hang, with a short timeout after which the daemon exits."""
    shared_folder.MAX_STALL_MS = 1_000
    _patch_listing(
        lambda folder: _wait_until(lambda: not folder.endswith("inbox") or is_recovered())
    )


def hang_forever(is_recovered: Callable[[], bool]) -> None:
    """Make inbox listings hang, with the normal timeout, which tests do not wait for."""
    _patch_listing(
        lambda folder: _wait_until(lambda: not folder.endswith("inbox") or is_recovered())
    )


def slow_down_handlers(is_recovered: Callable[[], bool]) -> None:
    """Delay the handling of each note, and count the notes in the file `handled`."""
    original = HANDLERS.get("note")

    def handle(item, view):
        time.sleep(0.01)
        with open(os.path.join(sys.argv[2], "handled"), "a", encoding="utf-8") as file:
            file.write("x")
        return [] if original is None else original(item, view)

    HANDLERS["note"] = handle


def _patch_listing(pause: Callable[[str], None]) -> None:
    list_names = FolderShare.list_names

    def paused(self, folder, max_names, rank=None):
        pause(folder)
        return list_names(self, folder, max_names, rank)

    FolderShare.list_names = paused  # type: ignore[method-assign]


def _wait_until(is_true: Callable[[], bool]) -> None:
    while not is_true():
        time.sleep(0.05)


if __name__ == "__main__":
    mode, folder, spec_json = sys.argv[1:]
    ipc.KEEPALIVE_INTERVAL_S = 0.2
    {"frozen": hang_and_exit, "held": hang_forever, "slow": slow_down_handlers}[mode](
        lambda: os.path.exists(os.path.join(folder, "recovered"))
    )
    sys.exit(__main__.main(spec_json))
