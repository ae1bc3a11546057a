"""Bypass version managers for programs that start unconfined in an agent's directory.

A version manager's shim chooses the real program according to files in the current directory, such
as `.tool-versions`. In an agent's directory, that would let the agent choose.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import PurePath

from peer.platform.programs import (
    absolute_path_entries,
    find_program,
    resolve_command,
)
from soma_protocol.errors import UsageError

_TIMEOUT_S = 60


def resolve_shim(program: str, trusted_directory: str) -> str:
    """Return the program that a shim starts, or the program itself if it is not a shim.

    Args:
        program: An absolute path.
        trusted_directory: The directory in which the version manager is asked.

    Raises:
        UsageError: The version manager does not name a program.
    """
    directory, name = os.path.split(program)
    manager = _find_manager(directory)
    if manager is None:
        return program
    try:
        command = resolve_command(
            [manager, "which", name.removesuffix(".exe").removesuffix(".cmd")]
        )
        output = subprocess.check_output(command, cwd=trusted_directory, timeout=_TIMEOUT_S)
    except OSError, subprocess.SubprocessError:
        output = b""
    resolved = os.fsdecode(output).strip()
    if not (os.path.isabs(resolved) and find_program(resolved)):
        raise UsageError(f"`{manager} which {name}` names no program; install {name} directly")
    return resolved


def remove_shims(search_path: str | None) -> str:
    """Return a search path without the directories of version managers' shims."""
    entries = absolute_path_entries(search_path)
    return os.pathsep.join(entry for entry in entries if _find_manager(entry) is None)


def _find_manager(directory: str) -> str | None:
    """Return the version manager that owns a directory, such as `asdf` for `~/.asdf/shims`."""
    path = PurePath(directory)
    manager = path.parent.name.lstrip(".").lower()
    if manager == "scoop":  # Its shims have fixed targets.
        return None
    return manager if path.name == "shims" or manager == "volta" else None
