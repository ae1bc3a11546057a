"""A client for the daemon in which Codex runs the threads of all its terminals.

A *thread* is Codex's term for a conversation. The daemon speaks the app-server protocol, which is
JSON-RPC over a WebSocket on a Unix socket; `codex app-server generate-ts` prints its types. Every
failure, including a response of an unexpected shape, raises `DaemonError`.

Keep connections short. The daemon unloads an abandoned thread only when no client is attached to
it, and `is_unattended` attaches the connection.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any

from peer.engines.programs.codex.transcript import bypasses_prompts
from peer.home.version import VERSION
from peer.platform.unix_sockets import create_unix_socket

SOCKET_PATH = os.path.join("app-server-control", "app-server-control.sock")
SERVER_NAME = "peer"
_TIMEOUT_S = 10
_MAX_SKIPPED_MESSAGES = 1_000


class DaemonError(Exception):
    """The daemon is unreachable, or its protocol has changed."""


class RequestRefusedError(DaemonError):
    """The daemon answered a request with an error."""


class DaemonClient:
    """One connection to an app server: the daemon, or a process that was started for a query."""

    def __init__(self, send: Callable[[str], object], receive: Callable[[], str | bytes]) -> None:
        """Perform the handshake, given the functions that write and read one message."""
        self._send = send
        self._receive = receive
        self._request_id = 0
        client = {"name": "peer", "version": VERSION}
        self._call("initialize", clientInfo=client, capabilities={"experimentalApi": True})
        send(json.dumps({"method": "initialized"}))

    def list_threads(self) -> list[dict[str, Any]]:
        """Return the loaded threads that a user opened, without subagents and internal threads."""
        threads = []
        for thread_id in self._call("thread/loaded/list")["data"]:
            try:
                thread = self._call("thread/read", threadId=thread_id)["thread"]
            except RequestRefusedError:  # The thread was unloaded in the meantime.
                continue
            if thread["parentThreadId"] is None and thread["threadSource"] in ("user", None):
                threads.append(thread)
        return threads

    def read_server_status(self, thread_id: str, server_name: str) -> dict[str, Any]:
        """Return the status of one of a thread's MCP servers, or {} if it has no such server."""
        try:
            servers = self._call(
                "mcpServerStatus/list",
                threadId=thread_id,
                serverName=server_name,
                detail="toolsAndAuthOnly",
            )["data"]
        except RequestRefusedError:
            return {}
        return next((server for server in servers if server["name"] == server_name), {})

    def is_unattended(self, thread_id: str) -> bool:
        """Return whether a loaded thread currently bypasses permission prompts."""
        try:
            settings = self._call("thread/resume", threadId=thread_id, excludeTurns=True)
        except RequestRefusedError:
            # A thread without a prompt has no transcript to resume. Reading its turns creates one.
            self._call("thread/read", threadId=thread_id, includeTurns=True)
            settings = self._call("thread/resume", threadId=thread_id, excludeTurns=True)
        self._call("thread/unsubscribe", threadId=thread_id)
        return bypasses_prompts(
            settings["approvalPolicy"],
            settings["approvalsReviewer"],
            is_sandboxed=settings["sandbox"]["type"] in ("readOnly", "workspaceWrite"),
        )

    def list_hooks(self, directory: str) -> list[dict[str, Any]]:
        """Return the hooks that are configured for a directory, trusted or not."""
        return list(map(dict, self._call("hooks/list", cwds=[directory])["data"][0]["hooks"]))

    def queue_message(self, thread_id: str, text: str, message_id: str) -> None:
        """Queue a message that starts a turn once the thread is idle, as `codex queue` does."""
        self._call(
            "thread/queue/add",
            threadId=thread_id,
            input=[{"type": "text", "text": text}],
            clientUserMessageId=message_id,
        )

    def _call(self, method: str, **parameters: object) -> Any:
        self._request_id += 1
        request = {"id": self._request_id, "method": method, "params": parameters}
        self._send(json.dumps(request))
        for _ in range(_MAX_SKIPPED_MESSAGES):
            message = json.loads(self._receive())
            # Notifications and approval requests have a method. They are meant for the terminal.
            if "method" in message or message["id"] != self._request_id:
                continue
            if "error" in message:
                raise RequestRefusedError(f"{method}: {message['error']['message']}")
            return message["result"]
        raise DaemonError(f"{method}: no response")


@contextmanager
def connect_daemon(codex_home: str) -> Iterator[DaemonClient]:
    """Connect to the running daemon of a Codex configuration directory.

    Raises:
        DaemonError: The connection or a request failed, or the block found a response malformed.
    """
    from websocket import WebSocketException, create_connection

    # The link's own path may exceed the length limit of a socket address.
    path = os.path.realpath(os.path.join(codex_home, SOCKET_PATH))
    try:
        with closing(create_unix_socket()) as stream:
            stream.settimeout(_TIMEOUT_S)
            stream.connect(path)
            connection = create_connection(
                "ws://localhost/",
                _TIMEOUT_S,
                socket=stream,
                suppress_origin=True,
                skip_utf8_validation=True,  # It is slow, and decoding validates the text anyway.
            )
            yield DaemonClient(connection.send, connection.recv)
            connection.send_close()
    except (OSError, WebSocketException) as error:
        raise DaemonError(f"cannot reach the Codex daemon: {error}") from error
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        raise DaemonError(f"unexpected response from the Codex daemon: {error!r}") from error
