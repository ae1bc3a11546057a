"""Find Claude Code's memory files, and the working directories to which they belong.

Claude Code keeps a project's memory in `projects/NAME/memory`. The name is the working directory
with `-` in place of every character but letters and digits, so it cannot simply be decoded.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import PurePath

from peer.knowledge.markdown.files import AgentMemory
from peer.sandbox.files import open_untrusted_file
from soma_protocol.errors import UsageError

_PROJECT_NAME = re.compile(r"(?:-|[A-Za-z]--)[A-Za-z0-9._-]*")
_MAX_NAME_CHARS = 200  # Claude Code replaces the rest of a longer name with a hash.
_MAX_TRANSCRIPTS = 20
_TRANSCRIPT_HEAD_BYTES = 256 * 1024
_WORKING_DIRECTORY = re.compile(rb'"cwd":\s*("(?:[^"\\]|\\.)*")')


class ClaudeMemory:
    """The `AgentMemory` of Claude Code."""

    directory = ".claude"

    def list_imported_names(self, directory: str) -> tuple[str, ...]:
        """Limit Claude Code's own directories to the instructions and the memory."""
        if os.path.basename(directory) == self.directory:
            return ("CLAUDE.md", "projects", "rules")
        return ("memory",) if self.find_project(directory) == directory else ()

    def find_project(self, path: str) -> str | None:
        """Return the directory `projects/NAME` that is or contains a path, or None."""
        for directory in (PurePath(path), *PurePath(path).parents):
            if directory.parent.name == "projects" and _PROJECT_NAME.fullmatch(directory.name):
                return str(directory)
        return None

    def find_working_directory(self, project: str) -> str | None:
        """Return a project's existing working directory, or None if it is gone or ambiguous."""
        name = _encode_path(os.path.basename(project))
        for directory in _list_recorded_directories(project):
            is_match = _encode_path(directory)[:_MAX_NAME_CHARS] == name[:_MAX_NAME_CHARS]
            if is_match and os.path.isdir(directory):
                return directory
        # Transcripts are deleted after a month, and the memory stays.
        root = os.sep if name.startswith("-") else f"{name[0]}:{os.sep}"
        matches = {os.path.realpath(path) for path in _search_directories(root, name)}
        return matches.pop() if len(matches) == 1 else None

    def is_user_profile(self, file: str, fields: Mapping[str, str]) -> bool:
        """Return whether a file is a memory of the type `user`."""
        nested_type = re.search(r"\btype: (\S+)", fields.get("metadata", ""))
        memory_type = nested_type[1] if nested_type else fields.get("type")
        return memory_type == "user" and bool(self.find_project(file))


MEMORY: AgentMemory = ClaudeMemory()


class ClaudeNotes:
    """The `ProjectNotes` of Claude Code."""

    def list_paths(self, directory: str) -> list[str]:
        """Return each project's memory directory, unless it is empty."""
        projects = os.path.join(directory, "projects")
        paths = [os.path.join(projects, name, "memory") for name in _list_names(projects)]
        return list(filter(_list_names, paths))

    def split_by_project(self, file: str, text: str) -> Iterator[tuple[str, str]]:
        """Yield a file's text with its project's directory, unless it is named after the user."""
        name = os.path.basename(file)
        project = MEMORY.find_project(file)
        if project is None or re.match(r"(?i)(user|personal|private)[._-]", name):
            return
        if name == "MEMORY.md":  # Its entries summarise the other files, including personal ones.
            text = "\n".join(line for line in text.splitlines() if ".md" not in line)
        if directory := MEMORY.find_working_directory(project):
            yield directory, text


NOTES = ClaudeNotes()


def _list_names(directory: str) -> list[str]:
    try:
        return sorted(os.listdir(directory))
    except OSError:
        return []


def _encode_path(path: str) -> str:
    return re.sub(r"[^A-Za-z0-9]", "-", path)


def _list_recorded_directories(project: str) -> Iterator[str]:
    """Yield the working directory with which each of a project's transcripts starts."""
    transcripts = []
    with suppress(OSError):
        transcripts = sorted(name for name in os.listdir(project) if name.endswith(".jsonl"))
    for transcript in transcripts[:_MAX_TRANSCRIPTS]:
        with suppress(OSError, UsageError, ValueError):
            with open_untrusted_file(project, transcript) as file:
                match = _WORKING_DIRECTORY.search(file.read(_TRANSCRIPT_HEAD_BYTES))
            if match:
                yield json.loads(match[1])


def _search_directories(parent: str, name: str) -> Iterator[str]:
    """Yield the directories below `parent` whose paths give a project's name."""
    children = []
    with suppress(OSError):
        children = [os.path.join(parent, child) for child in os.listdir(parent)]
    for path in children:
        encoded = _encode_path(path)
        if encoded == name and os.path.isdir(path):
            yield path
        elif name.startswith(f"{encoded}-"):
            yield from _search_directories(path, name)
