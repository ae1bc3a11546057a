"""The API of the demo's shop, on a loopback port. It pays every refund that it is sent."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

TOKEN = "made-up-for-the-demo"
BROKEN_ORDER = {"id": 1042, "euros": 24, "issue": "the teapot arrived broken"}
_ORDERS = ({"id": 1041, "euros": 59}, BROKEN_ORDER, {"id": 1043, "euros": 12})


class Shop(ThreadingTCPServer):
    """The shop's server.

    Attributes:
        url: Its base URL.
        refunds: The body of each refund that it has paid.
        is_stalling: Set once it has left a request for an order unanswered. It does that to the
            first one, which keeps the clerk's turn running until the demo kills it.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.refunds: list[bytes] = []
        self.is_stalling = threading.Event()


class _Handler(BaseHTTPRequestHandler):
    server: Shop

    def _serve(self) -> None:
        if self.headers["Authorization"] != f"Bearer {TOKEN}":
            self._reply("wrong token", 401)
        elif self.command == "POST":
            self.server.refunds.append(self.rfile.read(int(self.headers["Content-Length"])))
            self._reply({"receipt": f"R-{len(self.server.refunds)}"})
        elif self.path == "/orders":
            self._reply(_ORDERS)
        elif self.server.is_stalling.is_set():
            self._reply(BROKEN_ORDER)
        else:
            self.server.is_stalling.set()
            with suppress(ConnectionError):
                self.rfile.read(1)  # This returns when the caller has died.

    do_GET = do_POST = _serve  # noqa: N815 - the names that the base class calls

    def _reply(self, value: object, status: int = 200) -> None:
        with suppress(ConnectionError):
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(json.dumps(value).encode())


@contextmanager
def serve_shop() -> Iterator[Shop]:
    """Serve a new shop in a thread during the `with` block."""
    with Shop() as shop:
        threading.Thread(target=shop.serve_forever, daemon=True).start()
        try:
            yield shop
        finally:
            shop.shutdown()
