"""Local HTTP servers that stand in for a dead man's switch."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest


class PingServer(ThreadingHTTPServer):
    """An HTTP server that records (method, path, body) for each request.

    A path in `redirects` is redirected, a path that starts with `/500` fails, and all others
    succeed.
    """

    daemon_threads = True

    def __init__(self) -> None:
        self.requests: list[tuple[str, str, str]] = []
        self.redirects: dict[str, str] = {}
        super().__init__(("127.0.0.1", 0), _Handler)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class _Handler(BaseHTTPRequestHandler):
    def _respond(self) -> None:
        assert isinstance(self.server, PingServer)
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0)).decode()
        self.server.requests.append((self.command, self.path, body))
        if self.path in self.server.redirects:
            self.send_response(302)
            self.send_header("Location", self.server.redirects[self.path])
        else:
            self.send_response(500 if self.path.startswith("/500") else 200)
        self.end_headers()
        with suppress(OSError):
            self.wfile.write(b"x" * 1_000_000)

    do_GET = do_POST = _respond  # noqa: N815 - The base class requires these names.

    def log_message(self, *args: Any) -> None:
        """Suppress the request log."""


@pytest.fixture(autouse=True)
def bypass_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep requests to the test servers away from any configured proxy."""
    monkeypatch.setenv("no_proxy", "127.0.0.1")


@pytest.fixture
def ping_server() -> Iterator[PingServer]:
    with PingServer() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@contextmanager
def serve_one_connection(behaviour: Any) -> Iterator[tuple[str, threading.Event]]:
    """Serve one connection with `behaviour`, and yield the URL and an event set when it ends."""
    done = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            connection, _ = listener.accept()
            with connection, suppress(OSError):
                behaviour(connection)
            done.set()

        thread = threading.Thread(target=serve)
        thread.start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}/secret", done
        thread.join(10)


def read_until_closed(connection: socket.socket) -> None:
    while connection.recv(4096):
        pass


@contextmanager
def serve_without_responding() -> Iterator[str]:
    """Yield the URL of a server that accepts a request and never responds."""
    with serve_one_connection(read_until_closed) as (url, _):
        yield url
