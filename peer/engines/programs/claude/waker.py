"""Claude Code: recognise an interactive session, and wake it.

The preferred mechanism is the plugin's monitor, a command whose output lines Claude Code shows to
the model. The second is the session's messaging socket, which is undocumented. Claude Code queues a
notice from either while a turn or a dialog is in progress.

No hook runs when the user interrupts a turn, so the waker also reads the status file that Claude
Code keeps for each process. That file is undocumented too, and the waker works without it.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from peer.engines.interface.mentions import escape_file_mentions
from peer.engines.interface.waker import (
    HookPayload,
    ProgramState,
    WakeError,
    WakeMechanism,
    Waker,
    parse_options,
)
from peer.engines.json_fields import get_field, load_object
from peer.engines.programs.claude import monitor

_SOCKET_TIMEOUT_S = 2
_BYPASS_MODE = "bypassPermissions"
# "shell" means that only a background command, such as the monitor, is running.
_IS_BUSY_BY_STATUS = {"idle": False, "shell": False, "busy": True, "waiting": True}
_USER_DIALOG = "dialog open"  # A menu that the user opened, such as `/model`.
_MANAGED_SETTINGS_FILES = (
    "/etc/claude-code/managed-settings.json",
    "/Library/Application Support/ClaudeCode/managed-settings.json",
    "C:/Program Files/ClaudeCode/managed-settings.json",
)


class ClaudeWaker(Waker):
    """The waker for Claude Code."""

    name = "claude"

    def _is_scripted(self) -> bool:
        """Return whether Claude Code runs without a user."""
        entry_point = os.environ.get("CLAUDE_CODE_ENTRYPOINT", "cli")
        if entry_point.startswith("sdk") or entry_point in ("mcp", "claude-code-github-action"):
            return True
        # `claude -p` replaces an inherited "cli", but may keep the entry point of an editor.
        return entry_point != "cli" and not {"-p", "--print"}.isdisjoint(self.command_line)

    def identify(self) -> ProgramState | None:
        """Return the state at launch, or None for `claude -p` and the SDKs."""
        if self._is_scripted():
            return None
        return ProgramState(
            session_id=os.environ.get("CLAUDE_CODE_SESSION_ID"),
            is_unattended=_may_bypass_prompts(self.command_line),
        )

    def inspect(self) -> ProgramState:
        """Return whether the session is busy or waits, according to Claude Code's status file."""
        path = os.path.join(locate_claude_home(), "sessions", f"{self.host_pid}.json")
        fields = load_object(path)
        status = str(fields.get("status"))
        since_ms = fields.get("statusUpdatedAt")
        is_waiting = status == "waiting" and fields.get("waitingFor") != _USER_DIALOG
        return ProgramState(
            is_busy=_IS_BUSY_BY_STATUS.get(status),
            waiting_since_ms=since_ms if is_waiting and isinstance(since_ms, int) else 0,
        )

    def list_mechanisms(self) -> Sequence[WakeMechanism]:
        """Return the monitor if it is running, and the socket if the session has one."""
        from peer.platform.unix_sockets import HAS_UNIX_SOCKETS

        mechanisms = []
        if monitor.is_running(self.folder, self.host_pid):
            wake = partial(monitor.post_notice, self.folder, self.host_pid)
            mechanisms.append(WakeMechanism("plugin monitor", wake))
        if HAS_UNIX_SOCKETS and os.environ.get("CLAUDE_CODE_MESSAGING_SOCKET"):
            mechanisms.append(WakeMechanism("session socket", _send_to_socket))
        if not mechanisms:
            raise WakeError("the plugin's monitor is not running, and the session has no socket")
        return mechanisms

    def run_monitor(self, print_line: Callable[[str], None]) -> None:
        """Print the session's notices until Claude Code ends."""
        monitor.run_monitor(self.folder, print_line)

    def escape_mentions(self, text: str) -> str:
        """Escape `@path`."""
        return escape_file_mentions(text)

    def owns_hook(self, event: str, payload: HookPayload) -> bool:
        """Claim every call, because Claude Code's hook format is the default one."""
        return True

    def is_scripted_hook(self, payload: HookPayload) -> bool:
        """Return whether the hook was started by `claude -p` or an SDK."""
        return self._is_scripted()

    def read_hook_mode(self, payload: HookPayload) -> bool | None:
        """Return whether prompts are bypassed. Plan mode does so if bypass mode is available."""
        if payload.get("permission_mode") == "plan":
            return _may_bypass_prompts(self.command_line) is not False
        return super().read_hook_mode(payload)

    def is_user_exit_hook(self, payload: HookPayload) -> bool:
        """Return False after a signal, such as the one for a lost terminal."""
        return payload.get("reason") != "other"

    def is_automatic_prompt(self, prompt: str) -> bool:
        """Return whether a prompt reports the end of a background command or subagent."""
        return prompt.startswith("<task-notification>")

    def build_hook_continuation(self, event: str, notice: str) -> dict[str, Any]:
        """Add the notice as context, because `decision: block` is displayed as an error."""
        return {"hookSpecificOutput": {"hookEventName": event, "additionalContext": notice}}


def _send_to_socket(notice: str) -> None:
    """Write a notice to the session's socket, which acknowledges nothing."""
    from peer.platform.unix_sockets import create_unix_socket

    requests = (
        {"type": "auth", "token": os.environ.get("CLAUDE_CODE_MESSAGING_TOKEN", "")},
        {"type": "user", "message": {"role": "user", "content": notice}},
    )
    with create_unix_socket() as connection:
        connection.settimeout(_SOCKET_TIMEOUT_S)
        connection.connect(os.environ["CLAUDE_CODE_MESSAGING_SOCKET"])
        connection.sendall("".join(f"{json.dumps(request)}\n" for request in requests).encode())


def _may_bypass_prompts(arguments: Sequence[str]) -> bool | None:
    """Return whether a session may have started in bypass mode, or None if that is unknown.

    Hooks report the actual mode, but only from the first prompt on.

    Args:
        arguments: The command line of Claude Code. It is empty if it cannot be read.
    """
    if not arguments:
        return None
    options = parse_options(arguments)
    if any(option.endswith("dangerously-skip-permissions") for option in options):
        return True
    if mode := options.get("permission-mode"):
        return mode == _BYPASS_MODE
    settings_option = options.get("settings", "")
    project = os.path.join(os.environ.get("CLAUDE_PROJECT_DIR", ""), ".claude")
    paths = (
        *_MANAGED_SETTINGS_FILES,
        settings_option,
        os.path.join(project, "settings.local.json"),
        os.path.join(project, "settings.json"),
        os.path.join(locate_claude_home(), "settings.json"),
    )
    return _BYPASS_MODE in settings_option or any(
        get_field(load_object(path), "permissions", "defaultMode") == _BYPASS_MODE for path in paths
    )


def locate_claude_home() -> str:
    """Return the directory with the user's settings and sessions for Claude Code."""
    return os.environ.get("CLAUDE_CONFIG_DIR") or os.path.expanduser("~/.claude")
