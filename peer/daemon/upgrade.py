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
from peer.core.clock import sleep_ms
from soma_protocol.errors import SomaError

MAX_RESTART_ATTEMPTS = 60
RESTART_RETRY_MS = 1_000
_IMPORT_PROBE = (
    "import sys; sys.path.insert(0, sys.argv[1]);"
    " import peer.cli.commands.run, peer.daemon.__main__"
)


def _read_install_stamp() -> tuple[int, int] | None:
    try:
        found = os.stat(version.__file__)
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns


_STARTUP_STAMP = _read_install_stamp()


def is_installation_replaced() -> bool:
    """Whether an installer has written or removed our files since this process began."""
    return _read_install_stamp() != _STARTUP_STAMP


def restart_after_upgrade(should_stop: Callable[[], bool]) -> None:
    """Become the same command of the new installation, once that is whole; returns when stopped."""
    probe = [*version.ISOLATED_PYTHON, "-c", _IMPORT_PROBE, version.PACKAGE_ROOT]
    for _ in range(MAX_RESTART_ATTEMPTS):
        whole = os.path.exists(sys.executable) and not subprocess.call(
            probe, stderr=subprocess.DEVNULL
        )
        sleep_ms(RESTART_RETRY_MS)  # also for the installer's last files
        if should_stop():
            return
        if whole:
            os.execv(sys.executable, [*version.PEER_COMMAND, *sys.argv[1:]])
    raise SomaError("soma-network was removed, or does not start; install it, then `peer run`")
