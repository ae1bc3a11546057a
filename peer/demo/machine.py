"""The demo's machines and agent sessions, which use only the public interfaces of `peer`.

A machine is a directory with its own home and its own clone of the project. A session uses the MCP
server, hooks and monitor as Claude Code does, but the demo decides which tools it calls.
"""

from __future__ import annotations

import json
import os
import subprocess
import threading
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path
from queue import Empty, Queue
from typing import Any

from peer.catalog import PROGRAM_NAMES
from peer.core.version import PEER_COMMAND, VERSION
from peer.platform.process_trees import signal_process_tree, start_process_tree
from peer.platform.processes import KILL
from peer.platform.programs import require_program
from soma_protocol.errors import SomaError

TIMEOUT_S = 300  # Catches hangs only.
_EXIT_TIMEOUT_S = 10
# Such variables would tie the demo to the user's own peer, repository or agent session.
_IGNORED_PREFIXES = ("PEER_", "GIT_", *map(str.upper, PROGRAM_NAMES))


class Machine:
    """A directory that stands for one computer.

    Attributes:
        home: Its `PEER_HOME`.
        repository: Its clone of the project, in which all commands run.
    """

    def __init__(self, directory: Path) -> None:
        self.name = directory.name
        self.home = directory / "home"
        self.repository = directory / "shop"
        self.repository.mkdir(parents=True)
        self.environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(_IGNORED_PREFIXES)
        }
        self.environment |= {"PEER_HOME": str(self.home), "GIT_CONFIG_GLOBAL": os.devnull}

    def run_peer(self, *arguments: str) -> Any:
        """Run a `peer` command and return its JSON output. Raise SomaError if it fails."""
        return json.loads(self._run_program("peer", [*arguments, "--json"]))

    def run_hook(self, event: str, payload: dict[str, str]) -> str:
        """Call a hook, and return the text that it adds to the model's context."""
        response = self._run_program("peer", ["hook", event], json.dumps(payload))
        output = json.loads(response or "{}").get("hookSpecificOutput", {})
        return str(output.get("additionalContext", ""))

    def run_git(self, *arguments: str) -> str:
        """Run git and return its output. Raise SomaError if it fails."""
        return self._run_program("git", list(arguments))

    def _run_program(self, name: str, arguments: list[str], stdin: str = "") -> str:
        program = PEER_COMMAND if name == "peer" else (require_program(name),)
        step = f"the demo's `{name} {arguments[0]}` on {self.name}"
        try:
            result = subprocess.run(
                [*program, *arguments],
                cwd=self.repository,
                env=self.environment,
                input=stdin,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                timeout=TIMEOUT_S,
                check=True,
            )
        except subprocess.TimeoutExpired as error:
            raise SomaError(f"{step} did not finish within {TIMEOUT_S} s") from error
        except subprocess.CalledProcessError as error:
            raise SomaError(f"{step} failed: {error.stderr or error.stdout}".strip()) from error
        return result.stdout.strip()


class _LineProcess:
    """A long-running `peer` command that exchanges lines with the demo."""

    def __init__(self, machine: Machine, *arguments: str) -> None:
        self._log_path = machine.home.with_name(f"{arguments[0]}.log")
        with self._log_path.open("ab") as log:
            self._process = start_process_tree(
                [*PEER_COMMAND, *arguments],
                cwd=machine.repository,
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
        raise SomaError(f"a session of the demo has stopped responding; see {self._log_path}")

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

    def __init__(self, machine: Machine, cleanup: ExitStack) -> None:
        """Start the session's processes, which end when `cleanup` is closed."""
        self.address = f"{machine.name}/{machine.repository.name}"
        self._machine = machine
        self._request_ids = count(1)
        self._monitor = _LineProcess(machine, "hook", "Monitor")
        cleanup.callback(self._monitor.close, timeout_s=0)
        self._server = cleanup.enter_context(closing(_LineProcess(machine, "mcp")))

    def initialize(self) -> None:
        """Wait for the MCP server, and leave the session idle."""
        client = {"name": "peer demo", "version": VERSION}
        self._request(
            "initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client
        )
        self._send(method="notifications/initialized")
        self._run_hook("SessionStart", source="startup")

    def begin_turn(self, prompt: str) -> str:
        """Submit a prompt, and return the context that `peer` adds to it."""
        return self._run_hook("UserPromptSubmit", prompt=prompt)

    def end_turn(self) -> None:
        """Finish the current turn."""
        self._run_hook("Stop")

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
        session = {"session_id": self._machine.name, "cwd": str(self._machine.repository)}
        return self._machine.run_hook(event, {**session, "permission_mode": "default", **fields})

    def _send(self, **message: object) -> None:
        self._server.write_line(json.dumps({"jsonrpc": "2.0", **message}))

    def _request(self, method: str, **parameters: object) -> Any:
        request_id = next(self._request_ids)
        self._send(id=request_id, method=method, params=parameters)
        response: dict[str, Any] = {}
        while response.get("id") != request_id:
            response = json.loads(self._server.read_line())
        if "error" in response or response["result"].get("isError"):
            raise SomaError(f"a request of the demo's session {self.address} failed: {response}")
        return response["result"]
