"""Calling the addresses that a dead-man's switch watches: they are told, never asked.

Rules: a call takes at most its time, name look-up and slow answers included; nothing of an answer
is kept; a redirection leads only to the same scheme, or from http to https. What goes wrong is one
sentence for the log, without the address: such addresses are secrets.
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
    """One call, under way in threads of its own; `tell` hears of it when it failed."""

    def __init__(
        self,
        url: str,
        timeout_s: float,
        on_error: ErrorCallback,
        body: str = "",
        after: Ping | None = None,
    ) -> None:
        """`after`: a call that must have ended before this one begins."""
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
        # A process that stays may tick many times while a server hangs.
        if _ping_slots.acquire(blocking=False):
            threading.Thread(target=self._run, name="ping", daemon=True).start()
        else:
            on_error(f"not called, {MAX_CONCURRENT_PINGS} calls are still under way")
            self._done.set()

    def wait(self) -> None:
        """Come back when the call has ended, or has had its time."""
        self._done.wait()

    def _run(self) -> None:
        try:
            self._supervise()
        finally:
            _ping_slots.release()
            self._done.set()

    def _supervise(self) -> None:
        """A look-up of a name cannot be ended from here; it ends by itself, and says nothing."""
        if self._after is not None:
            self._after.wait()
        call = threading.Thread(target=self._send_request, name="ping-call", daemon=True)
        call.start()
        call.join(self._timeout_s)
        if call.is_alive():
            self._on_error(f"no answer within {self._timeout_s:g} s")
            for connection in self._connections:
                if (open_socket := connection.sock) is not None:
                    with suppress(OSError):
                        open_socket.shutdown(socket.SHUT_RDWR)
        elif self._error is not None:
            self._on_error(self._error)

    def _send_request(self) -> None:
        # The time of a socket is for each step, and only so that this thread ends some day.
        try:
            opener = urllib.request.build_opener(
                _TrackingHttpHandler(self._connections),
                _TrackingHttpsHandler(self._connections),
                _SafeRedirectHandler(),
            )
            opener.open(self._request, timeout=self._timeout_s + 1).close()
        except urllib.error.HTTPError as error:
            self._error = f"the answer was {error.code}"
            error.close()
        except (OSError, http.client.HTTPException, ValueError) as error:
            # URLError hides what it was; neither says the address.
            reason = getattr(error, "reason", error)
            self._error = f"{type(reason).__name__}: {getattr(reason, 'strerror', None) or ''}"


class _TrackingHttpHandler(urllib.request.HTTPHandler):
    def __init__(self, connections: list[http.client.HTTPConnection]) -> None:
        super().__init__()
        self._connections = connections

    def http_open(self, request: urllib.request.Request) -> Any:
        return self.do_open(self._connect, request)

    def _connect(self, host: str, **options: Any) -> http.client.HTTPConnection:
        self._connections.append(http.client.HTTPConnection(host, **options))
        return self._connections[-1]


class _TrackingHttpsHandler(urllib.request.HTTPSHandler):
    def __init__(self, connections: list[http.client.HTTPConnection]) -> None:
        super().__init__()
        self._connections = connections

    def https_open(self, request: urllib.request.Request) -> Any:
        return self.do_open(self._connect, request)

    def _connect(self, host: str, **options: Any) -> http.client.HTTPConnection:
        self._connections.append(http.client.HTTPSConnection(host, **options))
        return self._connections[-1]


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
            return None  # which makes it an error with this code
        return super().redirect_request(req, fp, code, msg, headers, newurl)
