"""A local server that does not speak HTTP, for the tests of a sandbox's ports."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from socketserver import StreamRequestHandler, TCPServer
from threading import Thread


class _EchoHandler(StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(self.rfile.read().upper())


@contextmanager
def serve_tcp() -> Iterator[int]:
    """Yield the port of a local server that, like a database, does not speak HTTP."""
    with TCPServer(("127.0.0.1", 0), _EchoHandler) as server:
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def query_port(port: int) -> str:
    """Return a shell command that succeeds only if it can talk to the server of `serve_tcp`."""
    return f"{{ echo ping | socat -t 60 - TCP:localhost:{port} | grep PING; }}"
