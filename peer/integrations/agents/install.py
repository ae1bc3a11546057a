"""Find installed agent programs, and plan the file changes that connect or disconnect them.

Connections are not recorded anywhere except in the programs' own configuration files. All changes
are planned before the first is applied, so an unreadable file leaves everything unchanged.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from peer.core.version import PEER_COMMAND
from peer.integrations.agents.catalog import AGENTS, AgentProgram
from peer.integrations.agents.config_files import (
    Placeholders,
    diff_lines,
    read_config_file,
    write_config_file,
)
from peer.integrations.agents.hook_settings import has_legacy_hook
from peer.integrations.agents.permissions import LegacyClaudeGrants, LegacyCodexGrants
from peer.platform.programs import find_program
from peer.storage.paths import Identity, expand_user_path
from soma_protocol.records import record

_NAME = re.compile(r"PEER_AGENT\"?\s*[=:]\s*\"([a-z0-9@.-]+)\"")


@record
class FileChange:
    """A planned edit of a configuration file. Empty text stands for a file that does not exist."""

    path: str
    old: str
    new: str

    def diff(self) -> Iterator[str]:
        """Return the removed and added lines, prefixed with `-` and `+`."""
        return diff_lines(self.old, self.new)

    def apply(self) -> None:
        """Write the new text to the file, or delete the file if that text is empty."""
        write_config_file(self.path, self.new)


def list_installed_agents() -> list[AgentProgram]:
    """Return the supported agent programs whose configuration directory or executable exists."""
    return [
        agent
        for agent in AGENTS
        if agent.parts
        and (os.path.isdir(_resolve_path(agent, agent.folder)) or find_program(agent.program))
    ]


def find_connected_address(agent: AgentProgram) -> str | None:
    """Return the address of the peer that an agent program is connected as, or None.

    Files written by older versions contain only the peer's name.
    """
    for file in dict.fromkeys(part.file for part in agent.parts):
        if match := _NAME.search(read_config_file(_resolve_path(agent, file))):
            return match[1]
    return None


def build_placeholders(home: str, identity: Identity) -> Placeholders:
    """Return the values for the placeholders in an agent program's configuration entries.

    Args:
        home: The home directory.
        identity: The peer to connect, which need not exist yet.
    """
    return {
        "name": identity.address,
        "home": os.path.abspath(home),
        "share": identity.share,
        "command": PEER_COMMAND[0],
        "arguments": [*PEER_COMMAND[1:], "mcp"],
    }


def find_legacy_files(agent: AgentProgram) -> list[str]:
    """Return the files of a program that still hold unsafe grants or hooks of version 0.2.

    Raises:
        ConfigFileError: One of the files cannot be read or parsed.
    """
    paths = []
    for part in agent.parts:
        path = _resolve_path(agent, part.file)
        text = read_config_file(path)
        is_legacy_part = isinstance(part, LegacyClaudeGrants | LegacyCodexGrants)
        if has_legacy_hook(text) or (is_legacy_part and part.remove_from(text, {}) != text):
            paths.append(path)
    return list(dict.fromkeys(paths))


def plan_changes(
    agent: AgentProgram, placeholders: Placeholders, *, remove: bool = False
) -> tuple[list[FileChange], list[str]]:
    """Compute the file edits that connect or disconnect an agent program, without applying them.

    Args:
        agent: The program.
        placeholders: The result of `build_placeholders`.
        remove: Whether to disconnect the program.

    Returns:
        The files that must change, and notes for the user.

    Raises:
        ConfigFileError: A file cannot be read, parsed or edited.
    """
    notes: list[str] = []
    texts: dict[str, str] = {}
    for part in agent.parts:
        path = _resolve_path(agent, part.file)
        text = texts[path] if path in texts else read_config_file(path)
        values = {**placeholders, "agent": agent.name, "file": path}
        texts[path] = part.remove_from(text, values) if remove else part.add_to(text, values, notes)
    changes = [FileChange(path, read_config_file(path), text) for path, text in texts.items()]
    user_notes = (
        [] if remove else [*notes, *(note.format_map(placeholders) for note in agent.notes)]
    )
    return [change for change in changes if change.old != change.new], user_notes


def _resolve_path(agent: AgentProgram, file: str) -> str:
    """Return the absolute path of a program's file, whose directory a variable may override."""
    override = os.environ.get(agent.folder_variable) if agent.folder_variable else None
    if not override:
        return expand_user_path(file)
    return os.path.join(override, os.path.relpath(file, agent.folder).removeprefix(f"..{os.sep}"))
