"""Find the files that a tool call of any agent program names, and read its outcome.

A shell command is only split into words, so paths that it computes are missed. The fast hook uses
this module, so it imports nothing slow.
"""

from __future__ import annotations

import os

from peer.coding.lessons.triggers.errors import has_error_sign, shorten_output
from peer.engines.edit_tools import list_patched_paths, locate_file

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Mapping

MAX_NAMED_PATHS = 50
MAX_COMMAND_WORDS = 200
MAX_WORKING_TREES = 3

_WORD_BREAKS = str.maketrans(dict.fromkeys(";|&<()`=,\"'", " ") | {">": " > "})
_COMMAND_BREAKS = str.maketrans(";|&", "\n\n\n")
# The output of these programs may quote an error that has not occurred.
_VIEWERS = (
    *("cat", "head", "tail", "sed", "nl", "grep", "rg", "ls", "find", "cd", "pwd", "wc", "sort"),
    *("git diff", "git log", "git show", "git grep", "git status", "peer"),
)
_EXIT_LABELS = ("exit code: ", "process exited with code ")


class ToolOutcome:
    """The result of a tool call.

    Attributes:
        command: The shell command, or "" for any other tool.
        output: The searchable part of its output.
        has_failed: Whether it failed. Without an exit code, this is inferred from the output.
        error: The output if it may contain an error of this call, and otherwise "".
    """

    def __init__(self, command: str, output: str, *, has_failed: bool | None) -> None:
        self.command = command
        self.output = shorten_output(output)
        is_own_output = bool(command) and not _only_views(command)
        # A pipe such as `make | tail` hides the exit code.
        is_suspect = is_own_output and (has_failed is None or has_error_sign(self.output))
        self.error = self.output if has_failed or is_suspect else ""
        self.has_failed = _reports_failure(self.error) if has_failed is None else has_failed

    @property
    def seems_failed(self) -> bool:
        """Whether it failed, or reported a failure in a command line that hides the exit code."""
        hides_exit_code = "|" in self.command or ";" in self.command
        return self.has_failed or (hides_exit_code and _reports_failure(self.error))


def _only_views(command: str) -> bool:
    unquoted = "".join("".join(command.split('"')[::2]).split("'")[::2])
    steps = unquoted.replace("2>&1", "").translate(_COMMAND_BREAKS).split("\n")
    return all(
        words[0] in _VIEWERS or " ".join(words[:2]) in _VIEWERS
        for words in map(str.split, steps)
        if words
    )


def _reports_failure(output: str) -> bool:
    """Return whether an output mentions a failure, other than in a name or as "0 failed"."""
    words = [word for word in output.lower().split() if "/" not in word and "test_" not in word]
    text = f" {' '.join(words)}"
    for phrase in (
        " 0 fail",
        " 0 error",
        " no error",
        "failures: 0",
        "errors: 0",
        "fail 0",
        "xfail",
    ):
        text = text.replace(phrase, " ")
    return has_error_sign(text)


def read_outcome(
    event: str, payload: Mapping[str, object], arguments: Mapping[str, object], response: object
) -> ToolOutcome:
    """Return the outcome that the hook after a tool call reports.

    Args:
        event: The hook event.
        payload: The hook's input.
        arguments: Its `tool_input`.
        response: Its `tool_response`: a text from Codex, and an object from the other programs.
    """
    is_patch = list_patched_paths(str(payload.get("tool_name")), arguments)
    command = "" if is_patch else _read_command(arguments)
    if event == "PostToolUseFailure":
        if payload.get("is_interrupt"):
            return ToolOutcome("", "", has_failed=False)
        return ToolOutcome(command, str(payload.get("error") or ""), has_failed=True)
    if not isinstance(response, dict):
        output = str(response or "")
        return ToolOutcome(
            command, output, has_failed=_read_exit_label(output) if command else False
        )
    parts = map(response.get, ("stdout", "stderr", "output", "llmContent"))
    output = "\n".join(part for part in parts if isinstance(part, str))
    has_failed = response.get("exit_code") or response.get("error")
    if command and "llmContent" in response:  # Gemini CLI states only a code other than 0.
        has_failed = has_failed or _read_exit_label(output)
    return ToolOutcome(command, output, has_failed=bool(has_failed))


def _read_exit_label(output: str) -> bool | None:
    """Return whether a line at either end gives an exit code other than 0, or None if none does."""
    for line in f"{output[:200]}\n{output[-200:]}".lower().split("\n"):
        if line.startswith(_EXIT_LABELS):
            return line.split()[-1] != "0"
    return None


def _read_command(arguments: Mapping[str, object]) -> str:
    command = arguments.get("command") or arguments.get("cmd") or ""
    return " ".join(map(str, command)) if isinstance(command, list) else str(command)


def list_named_paths(tool: object, arguments: Mapping[str, object], cwd: object) -> list[str]:
    """Return the files and directories that a tool call reads or changes.

    Args:
        tool: The `tool_name` in the hook's input.
        arguments: Its `tool_input`.
        cwd: Its `cwd`, which is put before relative paths.
    """
    base = cwd if isinstance(cwd, str) else ""
    paths = [
        os.path.join(base, value)
        for name, value in arguments.items()
        if str(name).lower().endswith("path") and isinstance(value, str)
    ]
    base = os.path.join(base, str(arguments.get("workdir") or arguments.get("dir_path") or ""))
    patched = [os.path.join(base, path) for path in list_patched_paths(str(tool), arguments)]
    paths += patched or _list_command_paths(_read_command(arguments), base)
    return list(filter(str.isprintable, dict.fromkeys(paths)))[:MAX_NAMED_PATHS]


def _list_command_paths(command: str, directory: str) -> list[str]:
    """Return the words of a command that name an existing path, or a file that it creates."""
    words = command.translate(_WORD_BREAKS).split()[:MAX_COMMAND_WORDS]
    for quote in "\"'":  # A quoted name may contain spaces and brackets.
        words += command.split(quote)[1:MAX_NAMED_PATHS:2]
    paths = []
    for previous, word in zip(["", *words], words, strict=False):
        path = os.path.join(directory, word.partition("::")[0])
        if previous == "cd":
            directory = path
        # A plain word, as in `make test`, names a directory only by coincidence.
        elif "/" not in word and "." not in word and not os.path.isfile(path):
            continue
        is_new_or_glob = previous in (">", "touch", "tee", "File:") or "/*" in word
        if os.path.lexists(os.path.dirname(path) if is_new_or_glob else path):
            paths.append(path)
    return paths


def group_named_paths(
    tool: object, arguments: Mapping[str, object], cwd: object
) -> dict[str, list[str]]:
    """Return the relative paths that a tool call names, by the top of their git working tree."""
    groups: dict[str, list[str]] = {}
    for root, path in filter(None, map(locate_file, list_named_paths(tool, arguments, cwd))):
        if (root + path).isprintable():
            groups.setdefault(root, []).append(path)
    return dict(list(groups.items())[:MAX_WORKING_TREES])
