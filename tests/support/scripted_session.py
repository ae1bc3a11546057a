"""An agent session that uses the MCP server, hooks and monitor as Claude Code does.

The test decides which tools it calls.
"""

from __future__ import annotations

import json
import subprocess
import threading
from contextlib import ExitStack, closing, suppress
from itertools import count
from queue import Empty, Queue
from typing import Any

from peer.home.version import PEER_COMMAND, VERSION
from peer.platform.process_trees import signal_process_tree, start_process_tree
from peer.platform.processes import KILL
from soma_protocol.errors import SomaError
from tests.support.peer_cli import PeerCli

TIMEOUT_S = 300  # Catches hangs only.
_EXIT_TIMEOUT_S = 10


def run_hook(machine: PeerCli, event: str, payload: dict[str, str]) -> str:
    """Call a hook, and return the text that it adds to the model's context."""
    response = subprocess.run(
        machine.build_argv("hook", event),
        cwd=machine.base,
        env=machine.environment,
        input=json.dumps(payload).encode(),
        capture_output=True,
        check=True,
    ).stdout.strip()
    output = json.loads(response or "{}").get("hookSpecificOutput", {})
    return str(output.get("additionalContext", ""))


class _LineProcess:
    """A long-running `peer` command that exchanges lines with the test."""

    def __init__(self, machine: PeerCli, *arguments: str) -> None:
        self._log_path = machine.base.with_name(f"{arguments[0]}.log")
        with self._log_path.open("ab") as log:
            self._process = start_process_tree(
                [*PEER_COMMAND, *arguments],
                cwd=machine.base,
                env=machine.environment | {"PEER_PROGRAM": "claude"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        self._lines: Queue[bytes] = Queue()
        self._reader = threading.Thread(target=self._collect_lines, daemon=True)
        self._reader.start()

    def _collect_lines(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as stream:
            for line in stream:
                self._lines.put(line)
        self._lines.put(b"")

    def read_line(self) -> str:
        with suppress(Empty):
            if line := self._lines.get(timeout=TIMEOUT_S):
                return line.decode().strip()
        raise SomaError(f"the session has stopped responding; see {self._log_path}")

    def write_line(self, line: str) -> None:
        assert self._process.stdin is not None
        with suppress(OSError):  # The next `read_line` reports that the process has ended.
            self._process.stdin.write(f"{line}\n".encode())
            self._process.stdin.flush()

    def close(self, timeout_s: int = _EXIT_TIMEOUT_S) -> None:
        """Close the process's input, and kill it unless it exits in time."""
        assert self._process.stdin is not None
        with suppress(OSError):
            self._process.stdin.close()
        try:
            self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            signal_process_tree(self._process, KILL)
            self._process.wait()
        self._reader.join(_EXIT_TIMEOUT_S)


class ScriptedSession:
    """An open agent session. Its peer ticks whenever a message arrives.

    Its methods raise SomaError if a tool fails or a process stops responding.
    """

    def __init__(self, machine: PeerCli, cleanup: ExitStack) -> None:
        """Start the session's processes, which end when `cleanup` is closed."""
        self._machine = machine
        self._request_ids = count(1)
        self._monitor = _LineProcess(machine, "hook", "Monitor")
        cleanup.callback(self._monitor.close, timeout_s=0)
        self._server = cleanup.enter_context(closing(_LineProcess(machine, "mcp")))

    def initialize(self) -> None:
        """Wait for the MCP server, and leave the session idle."""
        client = {"name": "scripted", "version": VERSION}
        self._request(
            "initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client
        )
        self._send(method="notifications/initialized")
        self._run_hook("SessionStart", source="startup")

    def begin_turn(self, prompt: str) -> str:
        """Submit a prompt, and return the context that `peer` adds to it."""
        return self._run_hook("UserPromptSubmit", prompt=prompt)

    def wait_for_wake(self) -> str:
        """Wait for a wake-up notice, begin a turn with it, and return it."""
        notice = self._monitor.read_line()
        self.begin_turn(notice)
        return notice

    def call_tool(self, name: str, **arguments: object) -> str:
        """Call an MCP tool and return its text."""
        result = self._request("tools/call", name=name, arguments=arguments)
        return str(result["content"][0]["text"])

    def _run_hook(self, event: str, **fields: str) -> str:
        session = {"session_id": "scripted", "cwd": str(self._machine.base)}
        return run_hook(self._machine, event, {**session, "permission_mode": "default", **fields})

    def _send(self, **message: object) -> None:
        self._server.write_line(json.dumps({"jsonrpc": "2.0", **message}))

    def _request(self, method: str, **parameters: object) -> Any:
        request_id = next(self._request_ids)
        self._send(id=request_id, method=method, params=parameters)
        response: dict[str, Any] = {}
        while response.get("id") != request_id:
            response = json.loads(self._server.read_line())
        if "error" in response or response["result"].get("isError"):
            raise SomaError(f"a request of the session failed: {response}")
        return response["result"]
