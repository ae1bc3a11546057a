"""Run the demo's stand-ins for outside services on loopback ports."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import Any

# It gets a request's path and its decoded body or None, and returns the reply's body.
JsonApi = Callable[[str, Any], object]


@contextmanager
def serve_locally(create_handler: Callable[..., BaseRequestHandler]) -> Iterator[str]:
    """Serve each connection in a thread during the `with` block, and yield `HOST:PORT`."""
    with ThreadingTCPServer(("127.0.0.1", 0), create_handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@contextmanager
def serve_api(api: JsonApi) -> Iterator[str]:
    """Serve a function over HTTP during the `with` block, and yield its base URL."""
    with serve_locally(partial(_ApiHandler, api)) as address:
        yield f"http://{address}"


class _ApiHandler(BaseHTTPRequestHandler):
    def __init__(self, api: JsonApi, *arguments: Any) -> None:
        self._api = api
        with suppress(ConnectionError):  # The demo kills its clients.
            super().__init__(*arguments)

    def _serve(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"] or 0))
        reply = self._api(self.path, json.loads(body or "null"))
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(reply).encode())

    do_GET = do_POST = _serve  # noqa: N815 - the names that the base class calls
