"""Noticing that the installation was replaced under a process; `peer run` goes on as the new one.

Rules: old code must not go on. It would import new modules beside its own, and misread a home that
a new command has brought up to date. Nothing of ours is imported from then on.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable

from peer.core import version
from peer.core.clock import pause
from protocol.errors import SomaError

TRIES, PAUSE_MS = 60, 1_000
_IMPORT_PROBE = (
    "import sys; sys.path.insert(0, sys.argv[1]);"
    " import peer.cli.commands.run, peer.daemon.__main__"
)


def _stamp() -> tuple[int, int] | None:
    try:
        found = os.stat(version.__file__)
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns


_LOADED = _stamp()


def is_replaced() -> bool:
    """Whether an installer has written or removed our files since this process began."""
    return _stamp() != _LOADED


def start_again(stopped: Callable[[], bool]) -> None:
    """Become the same command of the new installation, once that is whole; returns when stopped."""
    probe = [*version.ISOLATED_PYTHON, "-c", _IMPORT_PROBE, version.PACKAGE_ROOT]
    for _ in range(TRIES):
        whole = os.path.exists(sys.executable) and not subprocess.call(
            probe, stderr=subprocess.DEVNULL
        )
        pause(PAUSE_MS)  # also for the installer's last files
        if stopped():
            return
        if whole:
            os.execv(sys.executable, [*version.PEER_COMMAND, *sys.argv[1:]])
    raise SomaError("soma-network was removed, or does not start; install it, then `peer run`")
