"""Find programs without searching the current directory.

`shutil.which` and `subprocess` honour empty and relative PATH entries, and on Windows they search
the current directory first. That directory may be the shared folder or a task's working directory,
where anyone can plant a program. Resolve every program with this module before starting it.

Windows runs a batch file through cmd.exe, which interprets its arguments as commands. npm installs
every program as such a file (a *shim*), so `resolve_command` starts the shim's target instead.
"""

from __future__ import annotations

import errno
import os
import re
import sys
from collections.abc import Mapping, Sequence

_IS_WINDOWS = sys.platform == "win32"
# Linux allows 128 KiB per argument. Windows allows 32,767 characters in all, after quoting.
MAX_ARGUMENT_BYTES = 15_000 if _IS_WINDOWS else 100_000
_BATCH_SUFFIXES = (".bat", ".cmd")
WINDOWS_SUFFIXES = (".com", ".exe", *_BATCH_SUFFIXES)
_CMD_SYNTAX = r'["%!^&|<>\r\n]'
_MAX_SHIM_CHARS = 16_384
# The last command of a shim: Node.js and its options, if any, then a path relative to the shim.
_SHIM_COMMAND = (
    r'(?:^|&)[ @]*(?:(?P<interpreter>"%_prog%"|node) +(?P<options>(?:-[\w=.-]+ +)*))?'
    r'"%(?:dp0%|~dp0)\\(?P<target>[^"%]+)" +%\*[\s)]*\Z'
)


def absolute_path_entries(search_path: str | None = None) -> list[str]:
    """Return the absolute directories of a search path, in order and without duplicates.

    Args:
        search_path: Directories separated by `os.pathsep`. The default is the PATH variable.
    """
    if search_path is None:
        search_path = os.environ.get("PATH", os.defpath)
    entries = search_path.split(os.pathsep)
    if _IS_WINDOWS:
        entries = [entry.strip('"') for entry in entries]
    return list(dict.fromkeys(filter(_is_absolute, entries)))


def restrict_search_path(environment: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of an environment whose PATH has only absolute entries.

    Child processes and libraries search PATH themselves, as `#!/usr/bin/env sh` does.
    """
    restricted = dict(environment)
    if "PATH" in restricted:
        # An empty PATH means the current directory, so it is replaced by the system's default.
        entries = absolute_path_entries(restricted["PATH"]) or absolute_path_entries(os.defpath)
        restricted["PATH"] = os.pathsep.join(entries)
    if _IS_WINDOWS:  # Otherwise cmd.exe and CreateProcess try the current directory first.
        restricted["NODEFAULTCURRENTDIRECTORYINEXEPATH"] = "1"
    return restricted


def find_program(name: str, search_path: str | None = None) -> str | None:
    """Return the absolute path of a program, or None if it is not installed.

    Args:
        name: A bare program name or an absolute path. A relative path is never found.
        search_path: Directories separated by `os.pathsep`. The default is the PATH variable.
    """
    if _is_absolute(name):
        candidates = [name]
    elif os.path.dirname(name):
        return None
    else:
        candidates = [os.path.join(entry, name) for entry in absolute_path_entries(search_path)]
    suffixes = _executable_suffixes(name)
    for candidate in candidates:
        for suffix in suffixes:
            path = candidate + suffix
            if os.access(path, os.X_OK) and os.path.isfile(path):
                return path
    return None


def require_program(name: str, search_path: str | None = None) -> str:
    """Return the absolute path of a program, as `find_program` does.

    Raises:
        FileNotFoundError: The program is not installed.
        PermissionError: The name is the path of a file that is not executable.
    """
    path = find_program(name, search_path)
    if path is None and _is_absolute(name) and os.path.exists(name):
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), name)
    if path is None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)
    return path


def resolve_command(command: Sequence[str], search_path: str | None = None) -> list[str]:
    """Return a command that starts a program by its absolute path, with its arguments unchanged.

    Args:
        command: The program, as for `find_program`, and its arguments.
        search_path: Directories separated by `os.pathsep`. The default is the PATH variable.

    Raises:
        FileNotFoundError: The program is not installed.
        OSError: The program is a batch file, and cmd.exe would interpret an argument.
    """
    program = require_program(command[0], search_path)
    arguments = command[1:]
    if _IS_WINDOWS and program.lower().endswith(_BATCH_SUFFIXES):
        if target := _resolve_npm_shim(program, search_path):
            return [*target, *arguments]
        if any(re.search(_CMD_SYNTAX, word) for word in (program, *arguments)):
            reason = "a batch file cannot take these arguments safely; use the program that it runs"
            raise OSError(errno.EINVAL, reason, program)
    return [program, *arguments]


def get_system_directory() -> str:
    """Return a directory that belongs to no project, and that only an administrator can write."""
    if _IS_WINDOWS:
        return os.path.join(os.environ.get("SYSTEMROOT", "C:\\Windows"), "System32")
    return os.sep


def get_console_python() -> str:
    """Return this Python's executable, but not `pythonw.exe`, whose children each open a window."""
    directory, name = os.path.split(sys.executable)
    return (
        os.path.join(directory, "python.exe") if name.lower() == "pythonw.exe" else sys.executable
    )


def _resolve_npm_shim(path: str, search_path: str | None) -> list[str] | None:
    """Return the command that a shim runs, or None if the file is another kind of batch file."""
    with open(path, encoding="utf-8", errors="replace") as file:
        text = file.read(_MAX_SHIM_CHARS)
    match = re.search(_SHIM_COMMAND, text, re.MULTILINE)
    # A wrapper that sets variables of its own must not be bypassed.
    if match is None or re.search(r'(?i)\bset +(?!"?(?:dp0|_prog|PATHEXT|NODE_PATH)=)', text):
        return None
    directory = os.path.dirname(path)
    target = os.path.normpath(os.path.join(directory, *match["target"].split("\\")))
    if not match["interpreter"]:
        return [require_program(target)] if target.lower().endswith(".exe") else None
    if match["interpreter"] != "node" and '"_prog=node"' not in text:
        return None
    node = find_program(os.path.join(directory, "node.exe"))
    return [node or require_program("node.exe", search_path), *match["options"].split(), target]


def _is_absolute(path: str) -> bool:
    # On Windows, a path without a drive is on the current one, which may be shared.
    return os.path.isabs(path) and (os.sep == "/" or bool(os.path.splitdrive(path)[0]))


def _executable_suffixes(name: str) -> list[str]:
    if not _IS_WINDOWS or name.lower().endswith(WINDOWS_SUFFIXES):
        return [""]
    # PATHEXT also lists scripts such as `.js`, which only a shell can start.
    suffixes = os.environ.get("PATHEXT", ";".join(WINDOWS_SUFFIXES)).lower().split(";")
    return [suffix for suffix in suffixes if suffix in WINDOWS_SUFFIXES]
