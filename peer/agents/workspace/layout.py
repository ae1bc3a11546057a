"""Name the files of an agent's directory, including those of OpenClaw and Hermes.

Both frameworks have the agent maintain `USER.md` and `TOOLS.md`, so these are notes unless an
instruction file imports them.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import NamedTuple

from peer.agents.definition.config import AgentConfig
from peer.agents.definition.directory import NOTES_FILE

INSTRUCTION_FILES = ("IDENTITY.md", "SOUL.md", "GOALS.md", "AGENTS.md")
SKILLS_FOLDER = "skills"
SKILL_FILE = "SKILL.md"
# These stay notes even if they are imported, or the agent could not remember anything.
MAIN_NOTES = (NOTES_FILE, "MEMORY.md", "memory.md", "memories/MEMORY.md", "memory/MEMORY.md")
NOTE_FILES = (*MAIN_NOTES, "USER.md", "memories/USER.md", "TOOLS.md")
NOTE_FOLDERS = ("memory", "memories")


class Omission(NamedTuple):
    """A file, skill or scheduled job that turns do not use, or use only in part.

    Attributes:
        subject: Its path in the directory, or a phrase that names it. An agent may have chosen it.
        problem: The rest of the sentence that starts with the subject.
        remedy: The fix.
        is_minor: Whether the owner may well want it so, in which case `peer status` is silent.
    """

    subject: str
    problem: str
    remedy: str
    is_minor: bool = False

    def __str__(self) -> str:
        return f"{self.subject} {self.problem}; {self.remedy}"


class WorkspaceHooks:
    """An extension's reader of agents' directories. Paths are relative, and have slashes."""

    def list_omissions(self, config: AgentConfig, *, with_minor: bool) -> Iterable[Omission]:
        """Return the omissions of an engine's prompt. The minor ones can be slow to find."""
        return ()

    def list_instructions(self, config: AgentConfig) -> Iterable[str]:
        """Return the paths of the instruction files and skills that are in use."""
        return ()

    def check_edit(self, config: AgentConfig, path: str, content: str) -> None:
        """Raise `UsageError` if a file's new content would give a model more or less than that."""


def find_notes(directory: str) -> list[str]:
    """Return the existing note files, beginning with the main one, which need not exist."""
    names = [name for name in NOTE_FILES if os.path.isfile(os.path.join(directory, name))]
    return names if names and names[0] in MAIN_NOTES else [NOTES_FILE, *names]


def list_entries(directory: str, name: str = "") -> list[os.DirEntry[str]]:
    """Return the sorted entries of a subdirectory, or none if it cannot be listed."""
    try:
        with os.scandir(os.path.join(directory, name)) as entries:
            return sorted(entries, key=lambda entry: entry.name)
    except OSError:
        return []
