"""Ping the URLs of a dead man's switch, an external monitor that expects regular requests.

The timeout covers the whole request, including DNS lookup and slow responses. Responses are
discarded. A redirect may only keep the scheme or upgrade it to https. Error messages never include
the URL, because it is a secret.
"""

from __future__ import annotations

import http.client
import socket
import threading
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import suppress
from typing import IO, Any
from urllib.parse import urlsplit

from peer.core import version

MAX_BODY_CHARS = 1_000
MAX_CONCURRENT_PINGS = 16
_ping_slots = threading.BoundedSemaphore(MAX_CONCURRENT_PINGS)
ErrorCallback = Callable[[str], None]


class Ping:
    """A background HTTP request that reports to an external monitoring service."""

    def __init__(
        self,
        url: str,
        timeout_s: float,
        on_error: ErrorCallback,
        body: str = "",
        after: Ping | None = None,
    ) -> None:
        """Start the request.

        Args:
            url: The monitoring URL.
            timeout_s: The time limit for the whole request.
            on_error: Called with a message if the request fails.
            body: Text to POST. An empty body sends a GET.
            after: A ping that must finish before this one starts.
        """
        self._timeout_s = timeout_s
        self._on_error = on_error
        self._after = after
        self._request = urllib.request.Request(
            url,
            data=body[:MAX_BODY_CHARS].encode(errors="backslashreplace") if body else None,
            headers={"User-Agent": version.NAME, "Content-Type": "text/plain; charset=utf-8"},
        )
        self._connections: list[http.client.HTTPConnection] = []
        self._error: str | None = None
        self._done = threading.Event()
        # Limit the threads, because a daemon may tick many times while a server hangs.
        if _ping_slots.acquire(blocking=False):
            threading.Thread(target=self._run, name="ping", daemon=True).start()
        else:
            on_error(
                f"ping skipped because {MAX_CONCURRENT_PINGS} earlier pings are still in progress"
            )
            self._done.set()

    def wait(self) -> None:
        """Block until the request has finished or timed out."""
        self._done.wait()

    def _run(self) -> None:
        try:
            self._supervise()
        finally:
            _ping_slots.release()
            self._done.set()

    def _supervise(self) -> None:
        """Enforce the timeout. A DNS lookup cannot be interrupted, so its thread is abandoned."""
        if self._after is not None:
            self._after.wait()
        thread = threading.Thread(target=self._send_request, name="ping-call", daemon=True)
        thread.start()
        thread.join(self._timeout_s)
        if thread.is_alive():
            self._on_error(f"no response within {self._timeout_s:g} s")
            for connection in self._connections:
                if (open_socket := connection.sock) is not None:
                    with suppress(OSError):
                        open_socket.shutdown(socket.SHUT_RDWR)
        elif self._error is not None:
            self._on_error(self._error)

    def _send_request(self) -> None:
        # The socket timeout applies per operation and only ensures that this thread eventually
        # ends.
        try:
            opener = urllib.request.build_opener(
                _TrackingHandler(self._connections), _SafeRedirectHandler()
            )
            opener.open(self._request, timeout=self._timeout_s + 1).close()
        except urllib.error.HTTPError as error:
            self._error = f"the server returned HTTP {error.code}"
            error.close()
        except (OSError, http.client.HTTPException, ValueError) as error:
            # Unwrap URLError to show the cause. Neither part contains the URL.
            reason = getattr(error, "reason", error)
            self._error = f"{type(reason).__name__}: {getattr(reason, 'strerror', None) or ''}"


class _TrackingHandler(urllib.request.HTTPHandler, urllib.request.HTTPSHandler):
    """Records its connections, so that another thread can shut them down."""

    def __init__(self, connections: list[http.client.HTTPConnection]) -> None:
        super().__init__()
        self._connections = connections

    def do_open(self, http_class: Any, req: urllib.request.Request, **http_conn_args: Any) -> Any:
        """Send a request over a new connection, which is recorded."""

        def connect(*args: Any, **options: Any) -> http.client.HTTPConnection:
            self._connections.append(http_class(*args, **options))
            return self._connections[-1]

        return super().do_open(connect, req, **http_conn_args)


class _SafeRedirectHandler(urllib.request.HTTPRedirectHandler):
    def redirect_request(
        self,
        req: urllib.request.Request,
        fp: IO[bytes],
        code: int,
        msg: str,
        headers: http.client.HTTPMessage,
        newurl: str,
    ) -> urllib.request.Request | None:
        if urlsplit(newurl).scheme not in (req.type, "https"):
            return None  # urllib then raises an HTTPError with this status code.
        return super().redirect_request(req, fp, code, msg, headers, newurl)
