"""The common base of the local Telegram and Discord servers."""

from __future__ import annotations

import asyncio
import copy
import threading
import time
from abc import abstractmethod
from collections.abc import Coroutine
from typing import Any, Self

from aiohttp import web

from soma_protocol.records import replace
from tests.support.bots.phone import Phone

Json = dict[str, Any]


class LocalServer(Phone):
    """A service on a free port of 127.0.0.1, while it is used as a context manager.

    Attributes:
        requests: The operation and the fields of each authorized request.
        rate_limit: How many messages the bot may send in how many seconds.
        limited_count: The number of messages that were refused for their rate.
        contents: The files that the user has sent.
    """

    def __init__(self) -> None:
        super().__init__()
        self.requests: list[tuple[str, Any]] = []
        self.rate_limit = (30, 1.0)
        self.limited_count = 0
        self.contents: list[bytes] = []
        self._root: Any = self  # The owner's phone, which has the state of the service.
        self._others: dict[str, Self] = {}
        self._window_end_s = 0.0
        self._remaining = 0

    def __enter__(self) -> Self:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        application = web.Application(client_max_size=64 << 20)
        application.router.add_route("*", "/{path:.*}", self._dispatch)
        self._runner = web.AppRunner(
            application, access_log=None, shutdown_timeout=0.01, handler_cancellation=True
        )
        self._run(self._runner.setup())
        self._run(web.TCPSite(self._runner, "127.0.0.1", 0).start())
        self.account = replace(self.account, url=f"http://127.0.0.1:{self._runner.addresses[0][1]}")
        return self

    def __exit__(self, *exception: object) -> None:
        self._run(self._runner.cleanup())
        self._run(self._loop.shutdown_default_executor())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def add_user(self, name: str = "manager") -> Self:
        other = copy.copy(self)
        Phone.__init__(other)
        other.name = name
        other.account = replace(self.account, user=str(1001 + len(self._others)))
        self._others[other.account.user] = other
        return other

    def _find_phone(self, user: str) -> Self | None:
        return self if user == self.account.user else self._others.get(user)

    @property
    @abstractmethod
    def has_listener(self) -> bool:
        """Whether a client is waiting for events."""

    def _run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    async def _dispatch(self, request: web.Request) -> web.StreamResponse:
        if self.is_down:  # A proxy's error page may quote the request.
            await request.read()
            return web.Response(status=503, text=f"{request.path} {dict(request.headers)}")
        return await self._respond(request)

    @abstractmethod
    async def _respond(self, request: web.Request) -> web.StreamResponse:
        """Answer a request."""

    def _count_message(self) -> float:
        """Return 0 if the rate limit allows another message, or else the seconds to wait."""
        now_s = time.monotonic()
        if now_s >= self._window_end_s:
            self._remaining, self._window_end_s = self.rate_limit[0], now_s + self.rate_limit[1]
        if self.retry_after_s or not self._remaining:
            self.limited_count += 1
            return self.retry_after_s or self._window_end_s - now_s
        self._remaining -= 1
        return 0


async def read_body(request: web.Request) -> tuple[Any, dict[str, bytes]]:
    """Return the fields of a request, and its files by name."""
    if request.content_type == "application/json" and request.can_read_body:
        return await request.json(), {}
    fields: Json = dict(request.query)
    files = {}
    for name, value in (await request.post()).items():
        if isinstance(value, web.FileField):
            with value.file:
                fields[name], files[value.filename] = value.filename, value.file.read()
        else:
            fields[name] = value
    return fields, files
