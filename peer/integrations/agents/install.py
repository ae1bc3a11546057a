"""Which agents are here, as whom each is connected, and what connecting one changes.

Nothing of this is noted anywhere: the files of the agents' programs say it. All changes are worked
out before the first is made, so that a file that cannot be read leaves everything as it was.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from peer.core.programs import find_program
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
from peer.storage.paths import Identity, expand_user_path
from soma_protocol.records import record

_NAME = re.compile(r"PEER_AGENT\"?\s*[=:]\s*\"([a-z0-9@.-]+)\"")


@record
class FileChange:
    """A file as it is and as it should be; "" is one that does not exist."""

    path: str
    old: str
    new: str

    def diff(self) -> Iterator[str]:
        """What goes and what comes, line by line."""
        return diff_lines(self.old, self.new)

    def apply(self) -> None:
        """Write it."""
        write_config_file(self.path, self.new)


def list_installed_agents() -> list[AgentProgram]:
    """The programs that this account has, by their folder or their command."""
    return [
        one
        for one in AGENTS
        if one.parts
        and (os.path.isdir(_resolve_path(one, one.folder)) or find_program(one.program))
    ]


def find_connected_address(agent: AgentProgram) -> str | None:
    """The address of the peer that a program is connected as, by its own files; once, its name."""
    for file in dict.fromkeys(part.file for part in agent.parts):
        if found := _NAME.search(read_config_file(_resolve_path(agent, file))):
            return found[1]
    return None


def build_placeholders(home: str, identity: Identity) -> Placeholders:
    """What `agents` leaves open, for a peer that may not be made yet."""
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
        FileError: One of the files cannot be read or parsed.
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
    """The files that are not yet as they should be, and what a person has to know or do."""
    notes: list[str] = []
    texts: dict[str, str] = {}
    for part in agent.parts:
        path = _resolve_path(agent, part.file)
        text = texts[path] if path in texts else read_config_file(path)
        part_words = {**placeholders, "agent": agent.name, "file": path}
        texts[path] = (
            part.remove_from(text, part_words) if remove else part.add_to(text, part_words, notes)
        )
    found = [FileChange(path, read_config_file(path), text) for path, text in texts.items()]
    told = [] if remove else [*notes, *(note.format_map(placeholders) for note in agent.notes)]
    return [one for one in found if one.old != one.new], told


def _resolve_path(agent: AgentProgram, file: str) -> str:
    """Where a file is for this account; a program may have been told to keep all in one folder."""
    moved = os.environ.get(agent.folder_variable) if agent.folder_variable else None
    if not moved:
        return expand_user_path(file)
    return os.path.join(moved, os.path.relpath(file, agent.folder).removeprefix(f"..{os.sep}"))
