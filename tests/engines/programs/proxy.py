"""An upstream proxy that lets agents reach the package index and this machine, and nothing else.

It forwards requests for this machine so that a test can tell when the sandbox let one through.
"""

from __future__ import annotations

import selectors
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

REACHABLE_HOSTS = ("pypi.org", "files.pythonhosted.org", "127.0.0.1", "localhost")


class _Handler(BaseHTTPRequestHandler):
    def do_CONNECT(self) -> None:
        host, _, port = self.path.rpartition(":")
        if host not in REACHABLE_HOSTS:
            with suppress(OSError):
                self.send_error(502)
            return
        with suppress(OSError), socket.create_connection((host, int(port))) as upstream:
            self.send_response(200)
            self.end_headers()
            _relay(self.connection, upstream)

    def do_GET(self) -> None:
        """Answer any plain request with success, as a reachable host would."""
        self.send_response(200)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        """Keep requests out of the test's output."""


def _relay(first: socket.socket, second: socket.socket) -> None:
    with selectors.DefaultSelector() as selector:
        selector.register(first, selectors.EVENT_READ, (first, second))
        selector.register(second, selectors.EVENT_READ, (second, first))
        while True:
            for key, _ in selector.select():
                source, target = key.data
                data = source.recv(65536)
                if not data:
                    return
                target.sendall(data)


@contextmanager
def run_proxy() -> Iterator[dict[str, str]]:
    """Run the proxy and yield the environment variables that select it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        try:
            yield {"HTTP_PROXY": url, "HTTPS_PROXY": url}
        finally:
            server.shutdown()
