"""Decide which paths in a home are closed to agents (AGENT-21).

Everything that this program keeps there is closed, except the files of tasks, because agents work
there and read their results. The hook that runs before every tool call imports this module, so it
uses only `os`.
"""

from __future__ import annotations

import os

FORMER_HOME = "former"  # In a home: the home of a local network that an invitation has replaced.
STAGING = "staging"  # In a home: the files of a backup or a restore that is under way.
# Globs relative to a home, for the agent programs' own rules. A program may apply these to its
# shell too, so they omit the files that `peer` needs there in order to show messages and tasks.
SECRET_FILES = ("stewards/*/key*", "peers/*/key*", "connections/**", "environment.json")
# These files decide which commands run outside any sandbox.
CONFIGURATION_FILES = ("stewards/**", "peers/*/settings.toml", "plugins/**")

# All names that this program creates in a home. The user may keep other files there.
HOME_ENTRIES = frozenset(
    (
        *("peers", "stewards", "connections", "plugins", "git", "nats", FORMER_HOME, "linger"),
        *("environment.json", "schedule.log", "service.lock", "service.status"),
        *("setup.json", "setup.lock", "loopback", STAGING),
    )
)
# In a peer's directory, a task's agent also uses these.
_TASK_FOLDERS = ("checks", "mirrors", "repositories", "skills")


def is_closed_path(path: str, home: str) -> bool:
    """Return whether agents may not use a path. Both arguments must be free of symbolic links."""
    # File systems may ignore case.
    path, home = (os.path.join(name, "").lower() for name in (path, home))
    if not path.startswith(home):
        return False
    match path[len(home) :].split(os.sep)[:-1]:
        case ["peers", _, "tasks", *_]:
            return False
        case ["peers", _, folder, *_] if folder in _TASK_FOLDERS:
            return "PEER_TASK" not in os.environ
        case [name, *_]:  # A file is written as `NAME.PID.new` first.
            return (name.rsplit(".", 2)[0] if name.endswith(".new") else name) in HOME_ENTRIES
    return True


def is_closed_in_any_home(path: str) -> bool:
    """Return whether a path leads to a closed part of a home, which need not be the caller's."""
    path = directory = os.path.realpath(path)
    while not (is_closed_path(path, directory) and _is_home(directory)):
        if (parent := os.path.dirname(directory)) == directory:
            return False
        directory = parent
    return True


def list_identity_folders(home: str) -> list[str]:
    """Return the directories of a home's peers and stewards, without reading their files."""
    folders = []
    for role in ("peers", "stewards"):
        try:
            names = os.listdir(os.path.join(home, role))
        except OSError:
            continue
        folders += [os.path.join(home, role, name) for name in names]
    return folders


def _is_home(directory: str) -> bool:
    return any(
        os.path.exists(os.path.join(folder, "identity.json"))
        for folder in list_identity_folders(directory)
    )
