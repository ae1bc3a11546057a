"""Compare paths by their spelling, and read the user's own settings files."""

from __future__ import annotations

import glob
import os
from collections.abc import Iterable
from contextlib import suppress

_MAX_SETTINGS_BYTES = 256 * 1024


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


def read_text(path: str, max_bytes: int = _MAX_SETTINGS_BYTES) -> str:
    """Return the start of a file of the user's, or "" if it is unreadable or its path relative."""
    if os.path.isabs(path) and os.path.isfile(path):
        with suppress(OSError), open(path, "rb") as file:
            return file.read(max_bytes).decode(errors="replace").replace("\0", "")
    return ""


def match_paths(directory: str, *patterns: str) -> list[str]:
    """Return the paths that match any of the patterns below an absolute directory."""
    if not os.path.isabs(directory):
        return []
    root = glob.escape(directory)
    return [path for pattern in patterns for path in sorted(glob.glob(os.path.join(root, pattern)))]


def identify_files(paths: Iterable[str], device: int) -> set[int]:
    """Return the inodes of the files on a device that are at some paths, or up to 3 levels below.

    A hard link to a key or a login has one of them. Deeper files, such as the attachments in a
    home, may be ordinary ones that a duplicate remover has linked. Empty files hold no secret.
    """
    inodes = set()
    for root in paths:
        with suppress(OSError):
            if os.stat(root).st_dev != device:
                continue
            for path in (root, *match_paths(root, "*", ".*", "*/*", "*/*/*")):
                with suppress(OSError):
                    if (status := os.lstat(path)).st_size and status.st_dev == device:
                        inodes.add(status.st_ino)
    return inodes
