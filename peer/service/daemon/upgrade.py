"""Detect an upgrade of the installation, and restart `peer run` with the new code.

Old code must not keep running: it would mix new modules with its own and misread a home that a
newer command has changed. After an upgrade is detected, none of the project's modules are
imported.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable

from peer.home import version
from peer.home.clock import sleep_ms
from peer.platform.process_trees import NO_WINDOW, replace_process
from soma_protocol.errors import SomaError

MAX_RESTART_ATTEMPTS = 60
RESTART_RETRY_MS = 1_000
_IMPORT_PROBE = (
    "import sys; sys.path.insert(0, sys.argv[1]);"
    " import peer.interfaces.cli.commands.run, peer.service.daemon.__main__"
)


def _read_install_stamp() -> tuple[int, int] | None:
    try:
        status = os.stat(version.__file__)
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns


_STARTUP_STAMP = _read_install_stamp()


def is_installation_replaced() -> bool:
    """Return whether the package was upgraded or removed since this process started."""
    return _read_install_stamp() != _STARTUP_STAMP


def restart_after_upgrade(should_stop: Callable[[], bool]) -> None:
    """Wait until the new installation works, then replace this process with the same command.

    Returns only if `should_stop` returns True first.

    Raises:
        SomaError: The new installation did not become usable in time.
    """
    probe = [*version.ISOLATED_PYTHON, "-c", _IMPORT_PROBE, version.PACKAGE_ROOT]
    for _ in range(MAX_RESTART_ATTEMPTS):
        is_usable = os.path.exists(sys.executable) and not subprocess.call(
            probe, stderr=subprocess.DEVNULL, creationflags=NO_WINDOW
        )
        sleep_ms(RESTART_RETRY_MS)  # This also gives the installer time to write its last files.
        if should_stop():
            return
        if is_usable:
            replace_process([*version.PEER_COMMAND, *sys.argv[1:]])
    raise SomaError(
        "soma-network was removed or fails to start; reinstall it, then start `peer run` again"
    )
