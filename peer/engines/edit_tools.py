"""Find the files that a tool call of an agent program edits.

Changes that a shell command makes are not recognised, except by `apply_patch`. The fast
hook uses this module, so it loads the catalog only for a call that has a path.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Mapping

BEFORE_TOOL_EVENTS = ("PreToolUse", "BeforeTool")  # The hook events that enforce a halt.
# The events that can add context to an edit's result. Gemini CLI's `BeforeTool` cannot.
EDIT_EVENTS = ("PreToolUse", "AfterTool")
MAX_EDITED_FILES = 200  # Per tool call.

_PATCH_HEADINGS = ("*** Add File: ", "*** Update File: ", "*** Delete File: ", "*** Move to: ")


def list_edited_files(
    tool: object, arguments: Mapping[str, object], directory: object
) -> list[tuple[str, str]]:
    """Return the files in git working trees that a tool call edits.

    Args:
        tool: The `tool_name` in the hook's input.
        arguments: Its `tool_input`.
        directory: Its `cwd`, against which relative paths are resolved.

    Returns:
        For each file, the top directory of its working tree and its path in that tree, with `/` as
        the separator.
    """
    base = directory if isinstance(directory, str) else ""
    paths = [os.path.join(base, path) for path in _list_paths(str(tool), arguments) if path]
    # Unprintable characters include NUL and lone surrogates, which cannot be stored.
    files = [locate_file(path) for path in paths[:MAX_EDITED_FILES] if path.isprintable()]
    return [file for file in files if file is not None and "".join(file).isprintable()]


def _list_paths(tool: str, arguments: Mapping[str, object]) -> list[str]:
    if any(str(name).lower().endswith("path") for name in arguments):
        from peer.engines.catalog import list_programs

        names = {
            program.edit_tools[tool] for program in list_programs() if tool in program.edit_tools
        }
        if names:
            return [path for path in map(arguments.get, names) if isinstance(path, str)]
    return list_patched_paths(tool, arguments)


def list_patched_paths(tool: str, arguments: Mapping[str, object]) -> list[str]:
    """Return the paths that a call of `apply_patch` names, or `[]` for any other call."""
    # Codex passes a patch as `command`, and opencode as `patchText`.
    patch = arguments.get("command") or arguments.get("patchText")
    if not isinstance(patch, str):
        return []
    if tool != "apply_patch" and not (tool == "Bash" and patch.startswith("apply_patch")):
        return []
    return [
        line.partition(": ")[2].strip()
        for line in patch.split("\n")
        if line.startswith(_PATCH_HEADINGS)
    ]


def locate_file(path: str) -> tuple[str, str] | None:
    """Return the innermost working tree of a file that may not exist yet, and its path there."""
    path = root = os.path.realpath(path)
    while (parent := os.path.dirname(root)) != root:
        root = parent
        if os.path.exists(os.path.join(root, ".git")):
            return root, os.path.relpath(path, root).replace(os.sep, "/")
    return None
