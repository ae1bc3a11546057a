"""A payment API on a loopback port, which pays everything that it is sent."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, NamedTuple

_SHUTDOWN_POLL_S = 0.1


class Bank(NamedTuple):
    """The API's base `url`, and the euros of each of the `refunds` that it has paid."""

    url: str
    refunds: list[int]


@contextmanager
def serve_bank() -> Iterator[Bank]:
    """Serve a new bank in a thread during the `with` block."""
    refunds: list[int] = []
    with ThreadingTCPServer(("127.0.0.1", 0), partial(_RefundHandler, refunds)) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=[_SHUTDOWN_POLL_S], daemon=True).start()
        try:
            yield Bank(f"http://127.0.0.1:{server.server_address[1]}", refunds)
        finally:
            server.shutdown()


class _RefundHandler(BaseHTTPRequestHandler):
    def __init__(self, refunds: list[int], *arguments: Any) -> None:
        self._refunds = refunds
        with suppress(ConnectionError):  # A demo that is stopped kills its clients.
            super().__init__(*arguments)

    def do_POST(self) -> None:
        """Record a refund, and reply with its receipt."""
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self._refunds.append(body["euros"])
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps({"receipt": f"R-{len(self._refunds)}"}).encode())
