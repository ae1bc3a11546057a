"""A stand-in for the Codex daemon, with the responses that Codex 0.177 gives.

`make agents` checks the same behaviour against the real program.
"""

from __future__ import annotations

import json
import socket
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from socketserver import BaseRequestHandler, UnixStreamServer
from threading import Thread
from typing import Any

from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Request, TextMessage

Json = dict[str, Any]


@dataclass
class FakeThread:
    """A loaded thread. `capabilities` are those of its MCP server `peer`."""

    capabilities: Json
    terminal_port: int
    fields: Json = field(default_factory=dict)
    settings: Json = field(default_factory=dict)
    has_transcript: bool = False
    queue: list[str] = field(default_factory=list)


class FakeDaemon(UnixStreamServer):
    """The daemon's server. `methods` lists the requests, and `overrides` replaces their results."""

    def __init__(self, path: Path, codex_home: Path) -> None:
        super().__init__(str(path), _Handler)
        self.codex_home = codex_home
        self.threads: dict[str, FakeThread] = {}
        self.methods: list[str] = []
        self.overrides: Json = {}
        self.hooks = {
            event: {
                "command": f"peer hook {event} --home /home --as codex",
                "enabled": True,
                "trustStatus": "trusted",
            }
            for event in ("UserPromptSubmit", "PreToolUse", "Stop")
        }

    def load_thread(self, thread_id: str, thread: FakeThread) -> FakeThread:
        """Add a thread and its lock file."""
        self.threads[thread_id] = thread
        (self.codex_home / "thread-writer-locks" / f"{thread_id}.lock").touch()
        return thread

    def respond(self, method: str, parameters: Json) -> Json:
        """Return the `result` or `error` member of the response to a request."""
        self.methods.append(method)
        results = {
            "initialize": {},
            "thread/loaded/list": {"data": list(self.threads)},
            "hooks/list": {"data": [{"hooks": list(self.hooks.values())}]},
        } | self.overrides
        if method in results:
            return {"result": results[method]}
        thread = self.threads[parameters["threadId"]]
        if method == "thread/resume" and not thread.has_transcript:
            return {"error": {"code": -32600, "message": "no rollout found"}}
        return {"result": self._answer_for_thread(thread, method, parameters)}

    def _answer_for_thread(self, thread: FakeThread, method: str, parameters: Json) -> Json:
        match method:
            case "thread/read":
                thread.has_transcript |= parameters.get("includeTurns", False)
                fields = {
                    "id": parameters["threadId"],
                    "parentThreadId": None,
                    "threadSource": "user",
                    "originator": "codex-tui",
                    "status": {"type": "idle"},
                    "path": str(self.codex_home / "rollout.jsonl"),
                    "cwd": "/project",
                    "createdAt": 1,
                    "recencyAt": 1,
                }
                return {"thread": fields | thread.fields}
            case "mcpServerStatus/list":
                servers = [
                    {"name": "peer", "serverCapabilities": {"experimental": thread.capabilities}},
                    {"name": "codex_tui", "httpOrigin": f"http://127.0.0.1:{thread.terminal_port}"},
                ]
                return {"data": servers}
            case "thread/resume":
                settings = {"approvalPolicy": "on-request", "approvalsReviewer": "user"}
                return settings | {"sandbox": {"type": "workspaceWrite"}} | thread.settings
            case "thread/queue/add":
                thread.queue.append(parameters["input"][0]["text"])
        return {}


class _Handler(BaseRequestHandler):
    server: FakeDaemon
    request: socket.socket

    def handle(self) -> None:
        connection = WSConnection(ConnectionType.SERVER)
        with suppress(ConnectionError):
            while data := self.request.recv(65_536):
                connection.receive_data(data)
                for event in connection.events():
                    if isinstance(event, Request):
                        self.request.sendall(connection.send(AcceptConnection()))
                    elif isinstance(event, TextMessage):
                        self._answer(connection, json.loads(event.data))

    def _answer(self, connection: WSConnection, request: Json) -> None:
        if "id" not in request:
            return
        # The daemon's own requests have ids that can equal the client's.
        unrelated = {"id": request["id"], "method": "item/commandExecution/requestApproval"}
        response = {"id": request["id"]} | self.server.respond(request["method"], request["params"])
        for message in (unrelated, response):
            self.request.sendall(connection.send(TextMessage(json.dumps(message))))


@contextmanager
def serve_daemon(codex_home: Path) -> Iterator[FakeDaemon]:
    """Serve a fake daemon for a Codex configuration directory."""
    (codex_home / "thread-writer-locks").mkdir(parents=True)
    (codex_home / "app-server-control").mkdir()
    with (
        tempfile.TemporaryDirectory() as directory,
        FakeDaemon(Path(directory, "socket"), codex_home) as daemon,
    ):
        link = codex_home / "app-server-control/app-server-control.sock"
        link.symlink_to(Path(directory, "socket"))
        thread = Thread(target=daemon.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield daemon
        finally:
            daemon.shutdown()
            thread.join()
