"""Plan and write the changes that connect or disconnect one agent program.

Every file is edited in memory and checked before the first one is written. Each write is complete
in itself, and repeating the command finishes an interrupted one.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from difflib import unified_diff
from pathlib import Path
from typing import NamedTuple

from peer.engines.connect.config_io import (
    check_writable,
    read_config_file,
    write_config_file,
)
from peer.engines.connect.connector import Connector
from peer.engines.connect.hook_settings import HookEntry
from peer.home.storage.paths import make_private_folder, write_private


class FileChange(NamedTuple):
    """The change of a file. Empty text stands for a file that does not exist."""

    path: str
    old: str
    new: str

    def diff(self) -> list[str]:
        """Return the removed and added lines, prefixed with `-` and `+`."""
        lines = unified_diff(self.old.splitlines(), self.new.splitlines(), n=0, lineterm="")
        return [line for line in lines if not line.startswith("@@")][2:]


def plan_changes(
    agent: Connector, home: str, address: str, *, remove: bool = False
) -> list[FileChange]:
    """Return the changes that connect a program as a peer or disconnect it, in their order.

    Raises:
        ConfigFileError: A file cannot be read, parsed or edited.
    """
    values = {"agent": agent.name, "name": address, "home": os.path.abspath(home)}
    changes: dict[str, FileChange] = {}
    for entry in agent.entries:
        path = agent.directory.resolve(entry.file)
        if path not in changes:
            text = read_config_file(path)
            changes[path] = FileChange(path, text, text)
        edit = entry.remove_from if remove else entry.add_to
        changes[path] = changes[path]._replace(new=edit(changes[path].new, values | {"file": path}))
    ordered = reversed(changes.values()) if remove else changes.values()
    return [change for change in ordered if change.old != change.new]


def apply_changes(agent: Connector, changes: Sequence[FileChange]) -> None:
    """Write the changes, and remove the directories that they leave empty.

    Raises:
        ConfigFileError: A file is read-only, so that none was changed, or a write has failed.
    """
    for change in changes:
        check_writable(change.path)
    for change in changes:
        write_config_file(*change)
        with suppress(OSError):
            for directory in Path(change.path).parents:
                if directory.parent.is_relative_to(agent.directory.resolve()):
                    directory.rmdir()


def save_hooks_copy(agent: Connector, home: str, address: str) -> None:
    """Save the installed hooks in the home, where scripts that replay a session look for them.

    The program itself reads only its own settings.
    """
    values = {"agent": agent.name, "name": address, "home": os.path.abspath(home)}
    text = ""
    for entry in agent.entries:
        if isinstance(entry, HookEntry):
            text = entry.add_to(text, values | {"file": agent.directory.resolve(entry.file)})
    if text:
        directory = os.path.join(home, "connections", f"{agent.name}-hooks")
        make_private_folder(directory)
        write_private(os.path.join(directory, "hooks.json"), text.encode())
