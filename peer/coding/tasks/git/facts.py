"""Remember what git has said about objects, whose content their hash fixes.

A fact never becomes false, so nothing invalidates it. It does not prove that the object still
exists: use `Git.resolve_commit` for that. Repositories share no facts, because a peer must learn
nothing by naming an object of another peer's mirror.
"""

from __future__ import annotations

import os
import re
from functools import lru_cache

_MAX_BYTES = 16 << 20  # For one repository.
_MAX_REPOSITORIES = 4
_OVERHEAD_BYTES = 512  # For the key of one entry.
_FIXED_NAME = re.compile(r"(?:[0-9a-f]{40}|[0-9a-f]{64})(?:\^|:.+)?")


class ObjectFacts:
    """The outputs of git commands for some objects of one repository. Threads may share them."""

    def __init__(self) -> None:
        self._outputs: dict[tuple[str, ...], bytes] = {}
        self._size_bytes = 0

    def get(self, command: str, *names: str) -> bytes | None:
        """Return the output of a command for some objects, or None if it is unknown."""
        return self._outputs.get((command, *names))

    def add(self, command: str, *names: str, output: bytes) -> None:
        """Remember an output, unless it is too large or a name can change its meaning."""
        size_bytes = len(output) + _OVERHEAD_BYTES
        if size_bytes <= _MAX_BYTES and all(map(_FIXED_NAME.fullmatch, names)):
            if (command, *names) in self._outputs:
                return
            if self._size_bytes + size_bytes > _MAX_BYTES:
                self._outputs, self._size_bytes = {}, 0
            self._outputs[command, *names] = output
            self._size_bytes += size_bytes

    def copy(self) -> ObjectFacts:
        """Return separate facts for a repository that borrows this one's objects."""
        facts = ObjectFacts()
        facts._outputs, facts._size_bytes = self._outputs.copy(), self._size_bytes
        return facts


def get_shared_facts(git_directory: str) -> ObjectFacts:
    """Return this process's facts about a repository. A new one at the same path starts anew."""
    try:
        return _create_facts(
            git_directory, os.stat(os.path.join(git_directory, "objects", "info")).st_mtime_ns
        )
    except OSError:
        return ObjectFacts()


@lru_cache(_MAX_REPOSITORIES)
def _create_facts(git_directory: str, created_ns: int) -> ObjectFacts:
    return ObjectFacts()
