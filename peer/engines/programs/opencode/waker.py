"""opencode: recognise an interactive session, and wake it through the plugin.

The plugin (`plugin.js`) runs inside opencode. It starts the MCP server with the port and
token of a loopback channel, and starts turns with opencode's in-process client. Waking therefore
needs neither `--port` nor the server's password.

opencode runs most tools without asking. That default does not count as bypassing permission
prompts, because the user has switched nothing off: opencode still asks before it leaves the
project. A session bypasses prompts if it approves them automatically, or if its rules remove that
one.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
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

_WINDOW_VARIABLE = "PEER_OPENCODE_WINDOW"  # The plugin's id of the window; empty for a script.
_CHANNEL_VARIABLE = "PEER_OPENCODE_CHANNEL"  # "PORT TOKEN"; empty if the plugin could not listen.
_BYPASS_OPTIONS = ("auto", "yolo", "dangerously-skip-permissions")
_TIMEOUT_S = 15
_MAX_RESPONSE_BYTES = 4_096


class OpencodeWaker(Waker):
    """The waker for opencode."""

    name = "opencode"
    prefers_waking = True  # opencode reports the end of a turn only once the turn is over.

    _plugin_problem = ""

    def identify(self) -> ProgramState | None:
        """Return the state at launch, or None for `opencode run` and opencode's servers."""
        window_id = os.environ.get(_WINDOW_VARIABLE)
        return ProgramState(session_id=window_id) if window_id else None

    def inspect(self) -> ProgramState:
        """Return whether a turn is running, and whether the next would bypass prompts."""
        self._plugin_problem = ""
        try:
            report = self._call_plugin()
        except WakeError as error:
            self._plugin_problem = str(error)
            return ProgramState()
        return ProgramState(is_unattended=self._decide_mode(report), is_busy=report.get("busy"))

    def list_mechanisms(self) -> Sequence[WakeMechanism]:
        """Return the plugin, which is the only mechanism, if it answered `inspect`."""
        if self._plugin_problem:
            raise WakeError(self._plugin_problem)
        return [WakeMechanism("plugin", self._wake)]

    def escape_mentions(self, text: str) -> str:
        """Escape `@path`."""
        return escape_file_mentions(text)

    def owns_hook(self, event: str, payload: HookPayload) -> bool:
        """Return whether the plugin made the call."""
        return payload.get("program") == self.name

    def identify_hook_conversation(self, payload: HookPayload) -> str:
        """Return opencode's own session id, because one window can switch between several."""
        conversation = payload.get("conversation_id") or payload.get("session_id")
        return super().identify_hook_conversation({"session_id": conversation})

    def read_hook_mode(self, payload: HookPayload) -> bool | None:
        """Return whether prompts are bypassed. The plugin reports this only when a turn ends."""
        return self._decide_mode(payload) if "bypasses" in payload else None

    def _decide_mode(self, report: Mapping[str, Any]) -> bool:
        """Return whether the plugin's report or the command line shows a bypass, or is unclear."""
        if not self.command_line or report.get("bypasses") is not False:
            return True
        return not parse_options(self.command_line).keys().isdisjoint(_BYPASS_OPTIONS)

    def _wake(self, notice: str) -> None:
        self._call_plugin(notice=notice)

    def _call_plugin(self, **fields: str) -> dict[str, Any]:
        """Send a request to the plugin, and return its response.

        Raises:
            WakeError: The plugin cannot be reached, or opencode refused the request.
        """
        import socket

        port, _, token = os.environ.get(_CHANNEL_VARIABLE, "").partition(" ")
        request = {"token": token, "options": self._read_start_options(), **fields}
        try:
            with socket.create_connection(("127.0.0.1", int(port)), _TIMEOUT_S) as connection:
                connection.sendall(f"{json.dumps(request)}\n".encode())
                with connection.makefile("rb") as stream:
                    response = dict(json.loads(stream.readline(_MAX_RESPONSE_BYTES)))
        except (OSError, TypeError, ValueError) as error:
            raise WakeError("the plugin in opencode does not answer") from error
        if "error" in response:
            raise WakeError(f"the plugin in opencode failed: {response['error']}")
        return response

    def _read_start_options(self) -> dict[str, str | bool | None]:
        """Return the options that choose the first turn's context. Plugins cannot see them."""
        options = parse_options(self.command_line)
        return {
            "agent": options.get("agent"),
            "model": options.get("model") or options.get("m"),
            "session": options.get("session") or options.get("s"),
            "resumes": "continue" in options or "c" in options,
        }
