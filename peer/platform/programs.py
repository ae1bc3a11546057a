"""Find programs without searching the current directory.

`shutil.which` and `subprocess` honour empty and relative PATH entries, and on Windows they search
the current directory first. That directory may be the shared folder or a task's working directory,
where anyone can plant a program. Resolve every program with this module before starting it.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Mapping


def absolute_path_entries(search_path: str | None = None) -> list[str]:
    """Return the absolute directories of a search path, in order and without duplicates.

    Args:
        search_path: Directories separated by `os.pathsep`. The default is the PATH variable.
    """
    if search_path is None:
        search_path = os.environ.get("PATH", os.defpath)
    entries = search_path.split(os.pathsep)
    return list(dict.fromkeys(entry for entry in entries if os.path.isabs(entry)))


def restrict_search_path(environment: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of an environment whose PATH has only absolute entries.

    Child processes and libraries search PATH themselves, as `#!/usr/bin/env sh` does.
    """
    restricted = dict(environment)
    if "PATH" in restricted:
        # An empty PATH means the current directory, so it is replaced by the system's default.
        entries = absolute_path_entries(restricted["PATH"]) or absolute_path_entries(os.defpath)
        restricted["PATH"] = os.pathsep.join(entries)
    return restricted


def find_program(name: str, search_path: str | None = None) -> str | None:
    """Return the absolute path of a program, or None if it is not installed.

    Args:
        name: A bare program name or an absolute path. A relative path is never found.
        search_path: Directories separated by `os.pathsep`. The default is the PATH variable.
    """
    if os.path.isabs(name):
        candidates = [name]
    elif os.path.dirname(name):
        return None
    else:
        candidates = [os.path.join(entry, name) for entry in absolute_path_entries(search_path)]
    suffixes = _executable_suffixes(name)
    for candidate in candidates:
        for suffix in suffixes:
            path = candidate + suffix
            if os.path.isfile(path) and os.access(path, os.X_OK):
                return path
    return None


def require_program(name: str, search_path: str | None = None) -> str:
    """Return the absolute path of a program, as `find_program` does.

    Raises:
        FileNotFoundError: The program is not installed.
    """
    path = find_program(name, search_path)
    if path is None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
    return path


def _executable_suffixes(name: str) -> list[str]:
    if os.name != "nt":
        return [""]
    suffixes = os.environ.get("PATHEXT", ".COM;.EXE;.BAT;.CMD").lower().split(";")
    suffixes = [suffix for suffix in suffixes if suffix]
    return [""] if name.lower().endswith(tuple(suffixes)) else suffixes
