"""Call the tools of a task or a turn through MCP.

The server is always our own, and calls follow one another, so this needs little of the protocol.
The MCP SDK would triple the CPU time of a simple turn.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Sequence
from contextlib import suppress

from peer.extensions.engines.api.tools import Json, Tool, ToolResult, ToolStartError
from peer.home.version import VERSION
from peer.platform.process_trees import NO_WINDOW

_PROTOCOL_VERSION = "2025-06-18"
_EXIT_GRACE_S = 2


class _RequestError(Exception):
    """The server has refused a request, or has ended."""


class ToolServer:
    """A connection to an MCP server on stdin and stdout, which inherits this environment."""

    def __init__(self, command: Sequence[str]) -> None:
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, creationflags=NO_WINDOW
        )
        self._request_id = 0

    def open_session(self) -> list[Tool]:
        """Perform the handshake, and return the server's tools.

        Raises:
            ToolStartError: The server does not start.
        """
        client = {"name": "peer", "version": VERSION}
        hello = {"protocolVersion": _PROTOCOL_VERSION, "capabilities": {}, "clientInfo": client}
        try:
            self._send_request("initialize", hello)
            self._write_message({"method": "notifications/initialized"})
            listing = self._send_request("tools/list", {})["tools"]
        except _RequestError as error:
            raise ToolStartError(f"cannot list the agent's tools ({error})") from error
        return [
            Tool(tool["name"], tool.get("description") or "", tool["inputSchema"])
            for tool in listing
        ]

    def call_tool(self, name: str, arguments: Json) -> ToolResult:
        """Run a tool, and return the text of its result."""
        try:
            result = self._send_request("tools/call", {"name": name, "arguments": arguments})
        except _RequestError as error:
            return ToolResult(f"Error: {error}", True)
        text = "\n".join(part.get("text", "") for part in result.get("content", ()))
        return ToolResult(text, bool(result.get("isError")))

    def close(self) -> None:
        """End the server."""
        with suppress(OSError, subprocess.TimeoutExpired):
            self._process.communicate(timeout=_EXIT_GRACE_S)
        self._process.kill()
        self._process.wait()

    def _send_request(self, method: str, params: Json) -> Json:
        assert self._process.stdout is not None
        self._request_id += 1
        self._write_message({"id": self._request_id, "method": method, "params": params})
        for line in self._process.stdout:
            with suppress(ValueError):
                match json.loads(line):
                    case {"id": self._request_id, "result": dict(result)}:
                        return result
                    case {"id": self._request_id | None, "error": {"message": message}}:
                        raise _RequestError(message)
        raise _RequestError("the server of the tools has ended")

    def _write_message(self, fields: Json) -> None:
        assert self._process.stdin is not None
        line = json.dumps({"jsonrpc": "2.0", **fields}, ensure_ascii=False)
        with suppress(OSError):  # The missing response reports it.
            # MCP cannot carry the lone surrogates that JSON can.
            self._process.stdin.write(f"{line}\n".encode(errors="replace"))
            self._process.stdin.flush()
