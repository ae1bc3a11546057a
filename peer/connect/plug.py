"""Which agents are here, as whom each is connected, and what connecting one changes.

Nothing of this is noted anywhere: the files of the agents' programs say it. All changes are worked
out before the first is made, so that a file that cannot be read leaves everything as it was.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

from peer.connect.agents import AGENTS, Agent
from peer.connect.files import Words, difference, read, write
from peer.connect.hook_settings import has_legacy_hook
from peer.connect.permissions import LegacyClaudeGrants, LegacyCodexGrants
from peer.core.programs import find_program
from peer.core.version import PEER_COMMAND
from peer.storage.paths import Identity, expanded
from protocol.records import record

_NAME = re.compile(r"PEER_AGENT\"?\s*[=:]\s*\"([a-z0-9@.-]+)\"")


@record
class Change:
    """A file as it is and as it should be; "" is one that does not exist."""

    path: str
    old: str
    new: str

    def lines(self) -> Iterator[str]:
        """What goes and what comes, line by line."""
        return difference(self.old, self.new)

    def make(self) -> None:
        """Write it."""
        write(self.path, self.new)


def installed() -> list[Agent]:
    """The programs that this account has, by their folder or their command."""
    return [
        one
        for one in AGENTS
        if one.parts and (os.path.isdir(_place(one, one.folder)) or find_program(one.program))
    ]


def connected_as(agent: Agent) -> str | None:
    """The address of the peer that a program is connected as, by its own files; once, its name."""
    for file in dict.fromkeys(part.file for part in agent.parts):
        if found := _NAME.search(read(_place(agent, file))):
            return found[1]
    return None


def words(home: str, of: Identity) -> Words:
    """What `agents` leaves open, for a peer that may not be made yet."""
    return {
        "name": of.address,
        "home": os.path.abspath(home),
        "share": of.share,
        "command": PEER_COMMAND[0],
        "arguments": [*PEER_COMMAND[1:], "mcp"],
    }


def find_legacy_files(agent: Agent) -> list[str]:
    """Return the files of a program that still hold unsafe grants or hooks of version 0.2.

    Raises:
        FileError: One of the files cannot be read or parsed.
    """
    paths = []
    for part in agent.parts:
        path = _place(agent, part.file)
        text = read(path)
        is_legacy_part = isinstance(part, LegacyClaudeGrants | LegacyCodexGrants)
        if has_legacy_hook(text) or (is_legacy_part and part.take(text, {}) != text):
            paths.append(path)
    return list(dict.fromkeys(paths))


def changes(agent: Agent, known: Words, *, remove: bool = False) -> tuple[list[Change], list[str]]:
    """The files that are not yet as they should be, and what a person has to know or do."""
    notes: list[str] = []
    texts: dict[str, str] = {}
    for part in agent.parts:
        path = _place(agent, part.file)
        text = texts[path] if path in texts else read(path)
        part_words = {**known, "agent": agent.name, "file": path}
        texts[path] = part.take(text, part_words) if remove else part.put(text, part_words, notes)
    found = [Change(path, read(path), text) for path, text in texts.items()]
    told = [] if remove else [*notes, *(note.format_map(known) for note in agent.notes)]
    return [one for one in found if one.old != one.new], told


def _place(agent: Agent, file: str) -> str:
    """Where a file is for this account; a program may have been told to keep all in one folder."""
    moved = os.environ.get(agent.moved_by) if agent.moved_by else None
    if not moved:
        return expanded(file)
    return os.path.join(moved, os.path.relpath(file, agent.folder).removeprefix(f"..{os.sep}"))
