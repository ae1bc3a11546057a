"""Read what Codex's memory says about projects.

One file covers all projects, in task groups that each name a working directory. Only a group's
knowledge and failures are read, because its other sections quote prompts or describe the user.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator

_GROUP_START = re.compile(r"(?m)^# Task Group:.*")
_WORKING_DIRECTORY = re.compile(r"(?m)^applies_to: *cwd=([^;\n]+)")
_SHARED_HEADINGS = ("## Reusable knowledge", "## Failures and how to do differently")
_TASK_REFERENCE = re.compile(r" ?\[Task \d+\]")


class CodexNotes:
    """The `ProjectNotes` of Codex."""

    def list_paths(self, directory: str) -> list[str]:
        """Return the consolidated memory, but not the summaries of single conversations."""
        path = os.path.join(directory, "memories", "MEMORY.md")
        return [path] if os.path.isfile(path) else []

    def split_by_project(self, file: str, text: str) -> Iterator[tuple[str, str]]:
        """Yield the working directory and the shareable sections of each task group."""
        for group in _GROUP_START.split(text)[1:]:
            match = _WORKING_DIRECTORY.search(group)
            directory = os.path.expanduser(match[1].strip("` \r")) if match else ""
            if os.path.isabs(directory):
                sections = re.split(r"(?m)^(?=##? )", group)
                shared = "".join(part for part in sections if part.startswith(_SHARED_HEADINGS))
                yield directory, _TASK_REFERENCE.sub("", shared)


NOTES = CodexNotes()
