"""Helpers that all scenarios of `peer demo` use."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from peer.platform.programs import find_program
from peer.platform.shell import join_command
from soma_protocol.errors import UsageError

AGENTS_FOLDER = Path(__file__).with_name("agents")
PrintLine = Callable[[str], None]


def prepare_empty_folder(path: str | None) -> str:
    """Create `path`, or a temporary directory if it is None, and return the absolute path.

    Raises:
        UsageError: The directory is not empty or cannot be created.
    """
    try:
        if path is None:
            return tempfile.mkdtemp(prefix="soma-demo-")
        os.makedirs(path, exist_ok=True)
        has_content = bool(os.listdir(path))
    except OSError as error:
        raise UsageError(
            f"{path or 'a temporary folder'} cannot be used ({error.strerror}); specify a new "
            "folder"
        ) from error
    if has_content:
        raise UsageError(
            f"{path} is not empty; specify a new folder, or omit it to use a temporary one"
        )
    return os.path.abspath(path)


def get_peer_command() -> str:
    """Return the shell command with which the user can run this `peer` program again."""
    invoked_path = sys.argv[0]
    name = os.path.basename(invoked_path)
    if name not in ("peer", "soma-peer"):
        return join_command([sys.executable, "-m", "peer"])
    resolved_path = find_program(name)
    if (
        resolved_path is not None
        and os.path.exists(invoked_path)
        and os.path.samefile(resolved_path, invoked_path)
    ):
        return name
    return join_command([invoked_path])
