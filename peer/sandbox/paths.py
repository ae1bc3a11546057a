"""Compare absolute paths by their spelling, without touching the file system."""

from __future__ import annotations

import os
from collections.abc import Iterable


def has_prefix(path: str, directories: Iterable[str]) -> bool:
    """Return whether a path is one of the directories, or lies inside one."""
    return find_innermost(path, directories) is not None


def find_innermost(path: str, directories: Iterable[str]) -> str | None:
    """Return the longest of the directories that is the path itself or one of its parents."""
    matches = [
        directory
        for directory in directories
        if path.startswith(directory)
        and (path == directory or path.startswith(os.path.join(directory, "")))
    ]
    return max(matches, key=len, default=None)
