"""The input and the output of detection: a project's committed files, and its commands.

The files are untrusted. They are only parsed, and a malformed value counts as absent.
"""

from __future__ import annotations

import json
import posixpath
import re
import tomllib
from collections.abc import Callable, Collection, Sequence
from pathlib import PurePosixPath
from typing import Any

from peer.engines.json_fields import read_object
from soma_protocol.records import record, replace

MAX_WORKSPACES = 100
# Tests and manifests in these directories are not the project's own.
AUXILIARY = re.compile(
    r"(?i)(\..*|docs?|documentation|website|examples?|samples?|demos?|bench.*|perf|performance"
    r"|contrib|scripts?|tools|vendor|third.?party|external|deps|node_modules|venv|debian|fuzz.*)"
)


@record
class Commands:
    """The commands for one tool.

    Attributes:
        setup: The shell commands that install the dependencies, in order.
        check: The shell commands that build the project and run its tests.
        skipped: The steps of the project's own scripts that `check` leaves out.
    """

    setup: tuple[str, ...]
    check: tuple[str, ...]
    skipped: tuple[str, ...] = ()


@record(kw_only=True)
class Project:
    """A directory of a commit.

    Attributes:
        paths: The paths of all files below it, relative to it.
        executables: Those that are executable.
        read: Returns a file's text, or "" if it is absent or too large.
        search: Returns the files that have a line with a POSIX extended regular expression, among
            those whose path matches a pattern such as `*.py`.
        has_program: Returns whether a program is installed on this machine.
    """

    paths: Collection[str]
    executables: Collection[str] = ()
    read: Callable[[str], str]
    search: Callable[[str, str], Collection[str]]
    has_program: Callable[[str], bool]

    def enter(self, directory: str) -> Project:
        """Return the project in a subdirectory, or this one for an empty name."""
        if not directory:
            return self
        prefix = f"{directory}/"

        def select(paths: Collection[str]) -> set[str]:
            return {path.removeprefix(prefix) for path in paths if path.startswith(prefix)}

        return replace(
            self,
            paths=select(self.paths),
            executables=select(self.executables),
            read=lambda path: self.read(prefix + path),
            search=lambda pattern, names: select(self.search(pattern, names)),
        )

    def list_members(self, patterns: Sequence[str], manifest: str) -> list[str]:
        """Return the directories with a manifest that a workspace's patterns include."""
        excluded = [pattern[1:] for pattern in patterns if pattern[0] == "!"]

        def matches(directory: str, patterns: Sequence[str]) -> bool:
            path = PurePosixPath(directory)
            return any(map(path.full_match, map(posixpath.normpath, patterns[:MAX_WORKSPACES])))

        return [
            directory
            for directory in map(posixpath.dirname, self.find(rf"[^-].*/{re.escape(manifest)}"))
            if matches(directory, patterns) and not matches(directory, excluded)
        ][: MAX_WORKSPACES + 1]

    def find(self, pattern: str) -> list[str]:
        """Return the paths that match a regular expression completely, in order."""
        return sorted(filter(re.compile(pattern).fullmatch, self.paths))

    def has(self, *names: str) -> bool:
        """Return whether any of some files or directories exists."""
        prefixes = tuple(f"{name}/" for name in names)
        return any(path in names or path.startswith(prefixes) for path in self.paths)

    def parse(self, path: str) -> dict[str, Any]:
        """Return the content of a TOML, YAML or JSON file; nothing if it is absent or invalid."""
        text = self.read(path).removeprefix("\ufeff")
        try:
            if path.endswith((".yml", ".yaml")):
                return _parse_yaml(text) if text else {}
            return read_object(tomllib.loads(text) if path.endswith(".toml") else json.loads(text))
        except ValueError, RecursionError:
            return {}


def _parse_yaml(text: str) -> dict[str, Any]:
    """Parse YAML in which every scalar is text, so that `on` and `3.10` stay as they are."""
    import yaml  # Deferred: ticks load this module, and never parse YAML.

    try:
        return read_object(yaml.load(text, yaml.BaseLoader))  # noqa: S506 (it has no tags)
    except yaml.YAMLError:
        return {}


def list_strings(value: object) -> list[str]:
    """Return the strings in a list, or the lines of a string."""
    entries = value.splitlines() if isinstance(value, str) else value
    if not isinstance(entries, list):
        return []
    return [entry.strip() for entry in entries if isinstance(entry, str) and entry.strip()]
