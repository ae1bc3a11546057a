"""The shell commands that a briefing suggests to a command or a function (AGENT-22).

A framework may run its tools in another process, such as a gateway. That shell has none of the
turn's variables, so a plain `peer` would act as the owner there. Each suggested command therefore
names its turn, with `peer --turn DIRECTORY` (see `peer.agents.runner.identity`). A script in the
turn's directory abbreviates that, where the system can run one.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from peer.home.storage.paths import write_private
from peer.home.version import PEER_COMMAND
from peer.platform.shell import HAS_WINDOWS_SHELLS, join_command, join_posix

_SCRIPT_FILE = "peer"


def write_script(turn_folder: str) -> None:
    """Create the script that stands for `peer` in a turn, or raise `HomeError` or `OSError`."""
    if not HAS_WINDOWS_SHELLS:  # A batch file would expand the text in its arguments.
        path = os.path.join(turn_folder, _SCRIPT_FILE)
        command = join_posix(_build_arguments(turn_folder))
        write_private(path, os.fsencode(f'#!/bin/sh\nexec {command} "$@"\n'))
        os.chmod(path, 0o700)


def format_peer_command(turn_folder: str | None) -> str:
    """Return the words that replace `peer` in a command, so that any shell runs it in a turn.

    Args:
        turn_folder: The turn's directory, or None for a simulated turn, which has none.
    """
    if turn_folder is None:
        return "peer"
    script = os.path.join(turn_folder, _SCRIPT_FILE)
    return join_command([script] if os.access(script, os.X_OK) else _build_arguments(turn_folder))


def format_command_hints(hints: Iterable[str], turn_folder: str | None) -> list[str]:
    """Return an indented line for each hint, which starts with `peer` and has one command."""
    command = format_peer_command(turn_folder)
    return [f"  {command}{hint.removeprefix('peer')}" for hint in hints]


def _build_arguments(turn_folder: str) -> list[str]:
    return [*PEER_COMMAND, "--turn", turn_folder]
