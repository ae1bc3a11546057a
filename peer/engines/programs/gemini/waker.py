"""Gemini CLI: recognise an interactive session and its approval mode.

Nothing outside Gemini CLI can start a turn in it, so messages arrive when a turn ends or with the
user's next prompt. Neither its hooks nor its MCP servers are told whether the run is interactive or
which approval mode it uses. Both are derived from the process, by Gemini CLI's own rules.
"""

from __future__ import annotations

import mmap
import os
import zlib
from functools import cached_property

from peer.engines.interface.mentions import escape_inline_file_mentions
from peer.engines.interface.waker import HookPayload, ProgramState, Waker, parse_options
from peer.platform.processes import uses_terminal

_SESSION_VARIABLE = "GEMINI_SESSION_ID"  # Only hooks have it.
_OWN_EVENTS = ("BeforeAgent", "AfterAgent", "BeforeTool", "AfterTool")
_SCRIPT_OPTIONS = ("p", "prompt", "acp", "experimental-acp")
_MODES_WITH_PROMPTS = ("default", "auto_edit", "plan")


class GeminiWaker(Waker):
    """The waker for Gemini CLI."""

    name = "gemini"
    shows_server_instructions = False  # An interactive session lacks them (seen with 0.72).
    reports_lost_context = False

    @cached_property
    def _is_scripted(self) -> bool:
        options = parse_options(self.command_line)
        if any(option in options for option in _SCRIPT_OPTIONS):
            return True
        is_in_ci = "true" in (os.environ.get("CI"), os.environ.get("GITHUB_ACTIONS"))
        return is_in_ci or not uses_terminal(self.host_pid)

    def identify(self) -> ProgramState | None:
        """Return the state at launch, or None for `gemini -p` and for redirected runs."""
        return None if self._is_scripted else ProgramState(is_unattended=self._starts_in_yolo())

    def escape_mentions(self, text: str) -> str:
        """Escape every `@`, because `gemini -p` makes a hook's text a part of the prompt."""
        return escape_inline_file_mentions(text)

    def owns_hook(self, event: str, payload: HookPayload) -> bool:
        """Return whether the event or the session id is Gemini CLI's."""
        session_id = os.environ.get(_SESSION_VARIABLE, "")
        return event in _OWN_EVENTS or payload.get("session_id") == session_id != ""

    def is_scripted_hook(self, payload: HookPayload) -> bool:
        """Return whether Gemini CLI started the hook in a run without a user."""
        return _SESSION_VARIABLE in os.environ and self._is_scripted

    def read_hook_prompt(self, payload: HookPayload) -> str:
        """Remove the briefing, which `gemini -p` puts in front of the prompt."""
        prompt = super().read_hook_prompt(payload)
        if prompt.startswith("<hook_context>"):
            return prompt.partition("</hook_context>")[2]
        return prompt

    def discards_hook_context(self, payload: HookPayload) -> bool:
        """Return whether the session was started by `/clear` (seen with 0.72)."""
        return payload.get("source") == "clear"

    def identify_hook_conversation(self, payload: HookPayload) -> str:
        """Include the transcript's latest summary, because no hook reports a compression.

        Gemini CLI runs the hook `PreCompress` before every request, whether it compresses or not.
        """
        conversation = super().identify_hook_conversation(payload)
        summary = _read_last_summary(str(payload.get("transcript_path") or ""))
        return f"{conversation} {zlib.crc32(summary)}" if conversation and summary else conversation

    def read_hook_mode(self, payload: HookPayload) -> bool | None:
        """Return whether Gemini CLI was started in YOLO mode. Later switches are invisible."""
        return self._starts_in_yolo()

    def _starts_in_yolo(self) -> bool | None:
        """Return whether all tools are approved, or None if the command line is hidden.

        Gemini CLI ignores a setting that selects this mode, so the command line is enough.
        """
        if not self.command_line:
            return None
        options = parse_options(self.command_line)
        mode = options.get("approval-mode", "default")
        return "y" in options or "yolo" in options or mode not in _MODES_WITH_PROMPTS


def _read_last_summary(path: str) -> bytes:
    """Return the summary that a transcript's last compression wrote, or b"" if there is none."""
    if not os.path.isfile(path):
        return b""
    try:
        with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as text:
            start = text.rfind(b"<state_snapshot>")
            return b"" if start < 0 else text[start : text.find(b"</state_snapshot>", start)]
    except OSError, ValueError:  # An empty file cannot be mapped.
        return b""
