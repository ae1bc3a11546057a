"""Write the hook commands into the settings of an agent program.

All supported programs read a hook's exit code in the same way: 2 blocks the action, and
any other failure is reported and ignored. The shell command therefore translates every failure,
including a missing interpreter. Before a tool call it exits with 2, because the peer may be halted.
For other events it exits with 1, because 2 would force the agent to continue its turn.

The command must be in the syntax of the shell that the program uses, because a syntax error does
not block anything. On Windows that is PowerShell, unless the entry chooses another.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from peer.engines.connect.config_files import Placeholders
from peer.engines.connect.config_io import edit_object, invalid_file_error
from peer.engines.edit_tools import BEFORE_TOOL_EVENTS
from peer.engines.json_fields import Json, list_objects
from peer.home.version import PEER_COMMAND
from peer.platform.shell import (
    HAS_WINDOWS_SHELLS,
    join_posix,
    join_powershell,
    quote_posix,
    quote_powershell,
)
from soma_protocol.records import record

WindowsHookBuilder = Callable[[str, str], Json]
HOOK_TIMEOUT_SECONDS = 20
COMMON_EVENTS = (
    "SessionStart",
    "UserPromptSubmit",
    "PreToolUse",
    "PostToolUse",
    "Stop",
    "SessionEnd",
)
WITHOUT_HOOKS = "so messages do not reach it, halts do not stop it, and it can read the home"
# Of the calls that succeed, only a shell command can have an error in its output.
_MATCHERS = dict.fromkeys((*BEFORE_TOOL_EVENTS, "PostToolUseFailure", "AfterTool"), "*") | {
    "PostToolUse": "Bash|PowerShell"
}
_OUR_COMMAND = r"""(?:^|[ /\\])peer(?:\.exe)?['"]? hook \w+ --home .+ --as \S+ """
_ANY_SUFFIX = r"(?:\|\| \{ printf |if \(\$LASTEXITCODE )"


@record
class HookEntry:
    """A hook command that `peer connect` registers for one event of an agent program.

    Attributes:
        file: The settings file.
        event: The program's name for the event.
        timeout: The time limit, in the unit that the program uses.
        matcher: The pattern of the tools that trigger the hook, if the event concerns a tool.
        windows_builder: Returns the entry's members on Windows, given the POSIX and PowerShell
            commands.
    """

    file: str
    event: str
    timeout: int
    matcher: str = ""
    windows_builder: WindowsHookBuilder | None = None

    def add_to(self, text: str, placeholders: Placeholders) -> str:
        """Return the settings text with the hook added, or with its command updated in place."""
        fields = _build_fields(self.event, placeholders, self.windows_builder)

        def add_hook(events: Json) -> None:
            groups = events.setdefault(self.event, [])
            if not isinstance(groups, list):
                raise invalid_file_error(self.file, f"hooks.{self.event} is not a list")
            our_hooks = [hook for group in groups for hook in _find_our_hooks(group)]
            for hook in our_hooks:
                hook.pop("shell", None)
                hook.update(fields)
            for group in groups if self.matcher else ():
                if _find_our_hooks(group) and len(group["hooks"]) == 1:
                    group["matcher"] = self.matcher
            if not our_hooks:
                matcher = {"matcher": self.matcher} if self.matcher else {}
                hook = {"type": "command", "timeout": self.timeout, **fields}
                groups.append(matcher | {"hooks": [hook]})

        return edit_object(text, self.file, ("hooks",), add_hook)

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        """Return the settings text without the hook. Other hooks in the same group stay."""

        def remove_hook(events: Json) -> None:
            for group in list_objects(events, self.event):
                for hook in _find_our_hooks(group):
                    group["hooks"].remove(hook)
                    if not group["hooks"]:
                        events[self.event].remove(group)
                    if not events[self.event]:
                        del events[self.event]

        return edit_object(text, self.file, ("hooks",), remove_hook)


def build_hooks(
    file: str,
    *events: str,
    timeout: int = HOOK_TIMEOUT_SECONDS,
    windows_builder: WindowsHookBuilder | None = None,
) -> tuple[HookEntry, ...]:
    """Return a `HookEntry` for each event. The one that enforces halts matches every tool."""
    return tuple(
        HookEntry(file, event, timeout, _MATCHERS.get(event, ""), windows_builder)
        for event in events
    )


def is_our_hook(hook: object) -> bool:
    """Return whether any version of `peer connect` wrote a hook's entry."""
    return isinstance(hook, dict) and bool(
        re.search(_OUR_COMMAND + _ANY_SUFFIX, str(hook.get("command")))
    )


def list_hook_arguments(event: str, placeholders: Placeholders) -> list[str]:
    """Return the command that passes an event to `peer hook`."""
    options = ["--home", str(placeholders["home"]), "--as", str(placeholders["name"])]
    return [*PEER_COMMAND, "hook", event, *options]


def _find_our_hooks(group: Any) -> list[Json]:
    return list(filter(is_our_hook, list_objects(group, "hooks")))


def _build_fields(
    event: str, placeholders: Placeholders, windows_builder: WindowsHookBuilder | None
) -> Json:
    """Return the members of a hook's entry that give its command and its shell."""
    if event in BEFORE_TOOL_EVENTS:
        problem = "cannot check whether this agent is halted, so the tool call is blocked"
        exit_code = 2
    else:
        problem = f"the {event} hook failed"
        exit_code = 1
    # The message is part of the command because it must outlive an uninstalled package.
    message = (
        f"peer: {problem}. In a terminal, run `peer doctor`, then"
        f" `peer connect {placeholders['agent']}`"
        " to repair the hooks, or add --remove to disconnect. If soma-network was uninstalled,"
        f" delete the hooks that contain this message from {placeholders['file']}"
    )
    arguments = list_hook_arguments(event, placeholders)
    posix = (
        f"{join_posix(arguments)} ||"
        f" {{ printf '%s\\n' {quote_posix(message)} >&2; exit {exit_code}; }}"
    )
    if not HAS_WINDOWS_SHELLS:
        return {"command": posix}
    # If the program cannot be started, the variable is unset, which also differs from 0.
    powershell = (
        f"{join_powershell(arguments)}; if ($LASTEXITCODE -ne 0)"
        f" {{ [Console]::Error.WriteLine({quote_powershell(message)}); exit {exit_code} }}"
    )
    return windows_builder(posix, powershell) if windows_builder else {"command": powershell}
