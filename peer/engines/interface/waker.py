"""The interface between the session runtime and an agent program.

A waker is used in two kinds of process. The session's MCP server keeps one instance, whose
watcher thread calls `identify`, `inspect` and `list_mechanisms`; these may block for a second or
two. Each hook call creates another instance, and calls only the methods that mention hooks.

The defaults describe a program that cannot be woken and whose hooks follow Claude Code's format.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any

from peer.engines.catalog import get_program, list_programs
from peer.engines.interface.mentions import escape_common_mentions
from peer.platform.processes import find_host_pid, read_command_line
from soma_protocol.records import record

HookPayload = Mapping[str, Any]
_MODES_WITH_PERMISSION_CHECKS = ("default", "acceptEdits", "plan", "auto", "dontAsk")


class WakeError(Exception):
    """A wake-up mechanism is unavailable. The message gives the reason, for `peer doctor`."""


@record
class WakeMechanism:
    """A mechanism that starts a turn in an idle session.

    Attributes:
        name: A short name for `peer doctor`, such as "plugin monitor".
        wake: Hands a notice to the program. It raises `WakeError` or `OSError` if it cannot.
    """

    name: str
    wake: Callable[[str], None]


@record(kw_only=True)
class ProgramState:
    """The state of a session according to its program. None leaves the stored value unchanged.

    Attributes:
        session_id: The program's own id of the session, as hooks report it in `session_id`.
        is_unattended: Whether the session bypasses permission prompts.
        is_busy: Whether a turn or a dialog is in progress.
        waiting_since_ms: The wall-clock time at which the dialog opened that the agent waits for,
            or 0 if there is none.
        is_limited: Whether the latest turn ended at a usage limit.
    """

    session_id: str | None = None
    is_unattended: bool | None = None
    is_busy: bool | None = None
    waiting_since_ms: int = 0
    is_limited: bool | None = None


class Waker:
    """Recognises and wakes the sessions of one agent program, and interprets their hook calls.

    Attributes:
        name: The program's name, as in `peer connect NAME` and in PEER_PROGRAM.
        has_own_process: Whether each session is one process that starts the MCP server and the
            hooks. If not, only the program's session id identifies a session.
        prefers_waking: Whether the program displays an extended turn as an error, or cannot extend
            one. A turn is then extended only if no mechanism works.
        shows_server_instructions: Whether the model reliably gets the MCP server's instructions.
            If not, they come with the briefing.
        reports_lost_context: Whether a hook can brief the model after its context is cleared or
            compacted. If not, the briefing comes with the next prompt.
    """

    name = ""
    has_own_process = True
    prefers_waking = False
    shows_server_instructions = True
    reports_lost_context = True

    def __init__(self, folder: str) -> None:
        """Create a waker for the peer in the directory `folder`."""
        self.folder = folder

    @cached_property
    def host_pid(self) -> int:
        """The id of the program's process, which has started this one."""
        return find_host_pid()

    @cached_property
    def command_line(self) -> list[str]:
        """The program's arguments. There are none if they cannot be read."""
        return read_command_line(self.host_pid)

    def get_server_capabilities(self) -> dict[str, Any]:
        """Return the experimental capabilities that the MCP server must announce to the program."""
        return {}

    @property
    def can_be_woken(self) -> bool:
        """Whether the program has any wake-up mechanism, even if none is available now."""
        return type(self).list_mechanisms is not Waker.list_mechanisms

    def read_calling_session(self, metadata: Mapping[str, Any]) -> str | None:
        """Return the program's own session id from the `_meta` of an MCP request, or None."""
        return None

    def has_changed(self) -> bool:
        """Return whether `inspect` is due early. This is called twice a second."""
        return False

    def identify(self) -> ProgramState | None:
        """Return the initial state of this MCP server's session.

        Returns:
            None if the server belongs to no open interactive session, or not yet. The call is then
            repeated, at first several times a second and later every few seconds.
        """
        return None

    def inspect(self) -> ProgramState | None:
        """Return the session's current state, or None if the user has closed it.

        This is called every few seconds, and before each wake-up.
        """
        return ProgramState()

    def list_mechanisms(self) -> Sequence[WakeMechanism]:
        """Return the mechanisms that are available now, best first.

        This is called after each `inspect`.

        Raises:
            WakeError: There is none.
        """
        raise WakeError("the program has no way to start a turn")

    def escape_mentions(self, text: str) -> str:
        """Return a notice or a hook's text in which the program expands nothing."""
        return escape_common_mentions(text)

    def run_monitor(self, print_line: Callable[[str], None]) -> None:
        """Serve `peer hook Monitor`, if a line of its output wakes the program's session."""

    def owns_hook(self, event: str, payload: HookPayload) -> bool:
        """Return whether a hook call comes from this program."""
        return False

    def is_scripted_hook(self, payload: HookPayload) -> bool:
        """Return whether a hook call that matches no registered session belongs to a script.

        Otherwise it is taken for an interactive session whose MCP server is not running, and its
        turn may be extended.
        """
        return True

    def is_limit_hook(self, payload: HookPayload) -> bool:
        """Return whether the hook call for an aborted turn reports a usage limit."""
        return payload.get("error") in ("rate_limit", "billing_error")

    def is_user_exit_hook(self, payload: HookPayload) -> bool:
        """Return whether the hook call at the end of a session may follow the user's command."""
        return True

    def is_automatic_prompt(self, prompt: str) -> bool:
        """Return whether the prompt in a hook call was written by the program, not by the user."""
        return False

    def read_hook_prompt(self, payload: HookPayload) -> str:
        """Return the prompt in a hook call, without the context that earlier hooks added to it."""
        return str(payload.get("prompt", ""))

    def discards_hook_context(self, payload: HookPayload) -> bool:
        """Return whether the program ignores the output of this call at the start of a session."""
        return False

    def identify_hook_conversation(self, payload: HookPayload) -> str:
        """Return a key for the model's context in a hook call, or "" if it is unknown.

        When the context is cleared or compacted, either the key changes or the program reports the
        start of a session.
        """
        if not payload.get("session_id"):
            return ""
        # A subagent does not see what its parent was shown.
        return ascii((self.name, payload["session_id"], payload.get("agent_id")))

    def read_hook_mode(self, payload: HookPayload) -> bool | None:
        """Return whether a hook call shows that permission prompts are bypassed, or None.

        A mode that this version does not know counts as a bypass.
        """
        mode = payload.get("permission_mode")
        return None if mode is None else mode not in _MODES_WITH_PERMISSION_CHECKS

    def build_hook_continuation(self, event: str, notice: str) -> dict[str, Any]:
        """Return the hook output that extends the ending turn with a notice."""
        return {"decision": "block", "reason": notice}


def parse_options(arguments: Sequence[str]) -> dict[str, str]:
    """Return the value of each option in a command line, by the option's name without dashes.

    As in yargs, `--approvalMode=x` is the same as `--approval-mode x`, and `-yp x` is the same as
    `-y -p x`. The value of a flag is meaningless, because any word that follows it is taken for
    one.
    """
    options = {}
    for index, argument in enumerate(arguments):
        if argument == "--":
            break
        option, separator, value = argument.partition("=")
        if not separator and index + 1 < len(arguments):
            value = "" if arguments[index + 1].startswith("-") else arguments[index + 1]
        if option.startswith("--"):
            options[re.sub("(?<=[a-z])(?=[A-Z])", "-", option[2:]).lower()] = value
        elif re.fullmatch("-[a-zA-Z]+", option):
            options |= dict.fromkeys(option[1:], value)
    return options


def create_waker(name: str, folder: str) -> Waker | None:
    """Return the waker of the named program for the peer in `folder`, or None if it has none."""
    program = get_program(name)
    return program.load(program.waker)(folder) if program.waker else None


def select_hook_waker(event: str, payload: HookPayload, folder: str) -> Waker:
    """Return the waker of the program that made a hook call to the peer in `folder`."""
    wakers = (create_waker(program.name, folder) for program in reversed(list_programs()))
    return next(waker for waker in wakers if waker and waker.owns_hook(event, payload))
