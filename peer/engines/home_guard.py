"""Recognise the tool calls of an agent program that name a closed part of the home (AGENT-21).

File tools name their paths, so this check is reliable for them. A shell command is only split into
words: one that computes a path, or searches a parent directory, passes. The fast hook uses this
module, so it imports nothing slow.
"""

from __future__ import annotations

import os

from peer.engines.edit_tools import list_patched_paths
from peer.home.agent_access import is_closed_path

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Mapping

# An agent program runs the tool if its hook times out, so the hook has to fail before that. This
# must stay below the timeout in `peer.engines.connect.hook_settings`.
HALT_CHECK_TIMEOUT_SECONDS = 15
DENIAL = (
    "peer: agents may not read or change {home}, which holds private keys and messages. Use the "
    "tools of the MCP server `peer`, and search only directories that do not contain it."
)
_SEARCH_TOOLS = ("grep", "grep_search", "read_many_files")  # These read whole directories.
_PATH_ARGUMENTS = ("path", "paths", "directory", "workdir", "include", "glob")  # Name suffixes.
_SEPARATORS = str.maketrans(";|&<>()`=,[]@", " " * 13, "\"'")


def touches_home(home: str, tool: object, arguments: Mapping[str, object], cwd: object) -> bool:
    """Return whether a tool call must be denied.

    Args:
        home: The home directory.
        tool: The `tool_name` in the hook's input.
        arguments: Its `tool_input`. Lists may still be JSON text.
        cwd: Its `cwd`, against which relative paths are resolved.
    """
    real_home = os.path.realpath(home)
    base = cwd if isinstance(cwd, str) else ""
    directory = arguments.get("workdir") or arguments.get("dir_path") or arguments.get("path")
    root = _resolve_path(base, str(directory or ""))
    name = str(tool).lower()
    if name in _SEARCH_TOOLS and real_home.startswith(os.path.join(root, "")):
        return True
    paths = list_patched_paths(str(tool), arguments)
    if not paths:
        paths = _split_words(str(arguments.get("command") or ""), home)
    for key, value in arguments.items():
        if str(key).lower().endswith(_PATH_ARGUMENTS) or (name, key) == ("glob", "pattern"):
            paths += [str(value), *_split_words(str(value), home)]
    return any(
        is_closed_path(_resolve_path(start, path), real_home)
        for start in ((base, root) if directory else (root,))
        for path in set(paths)
        # Resolving every word of a long script would be slow.
        if "/" in path or os.sep in path or os.path.lexists(os.path.join(start, path))
    )


def _resolve_path(base: str, path: str) -> str:
    try:
        return os.path.realpath(os.path.join(base, os.path.expanduser(path)))
    except ValueError:  # No file has such a name.
        return base


def _split_words(command: str, home: str) -> list[str]:
    """Return a command's words, except for a home that is passed to `peer`, or a turn's `peer`."""
    if turn_data := os.environ.get("PEER_TURN"):
        command = command.replace(os.path.join(os.path.dirname(turn_data), "peer"), "peer")
    text = command.replace("${PEER_HOME}", home).replace("$PEER_HOME", home)
    text = os.path.expandvars(text.replace("\0", "")).replace("\\ ", " ")
    # The home's own path may contain separators, as in "Application Support".
    parts = [
        part
        for part in home.split(os.sep)
        if part and part.translate(_SEPARATORS).split() != [part]
    ]
    for index, part in enumerate(parts):
        text = text.replace(part, f"\0{index}\0")
    words = text.translate(_SEPARATORS).split()
    for index, part in enumerate(parts):
        words = [word.replace(f"\0{index}\0", part) for word in words]
    return [
        word
        for previous, word in zip(["", *words], words, strict=False)
        if previous not in ("--home", "PEER_HOME", "echo")
        or _resolve_path("", word) != os.path.realpath(home)
    ]
