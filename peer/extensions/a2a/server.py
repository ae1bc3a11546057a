"""The HTTP server of `peer web --a2a`, which a reverse proxy may expose to other machines.

It is a separate application on its own port and has no dashboard route, so no proxy configuration
can reach the dashboard through it (WEB-1). Cards are public, and calls need the bearer token. URLs
are built from the configuration alone, never from `Host` or `X-Forwarded-*` (WEB-6).

A waiting call occupies no thread. Its response starts at once and is padded with spaces, which JSON
allows, so that neither a proxy nor the client times out. The request is stored before the wait
begins, so a lost connection cancels nothing.
"""

from __future__ import annotations

import asyncio
import re
import sys
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from threading import Lock
from typing import NamedTuple
from urllib.parse import urlsplit

import orjson
import uvicorn
from starlette.concurrency import run_in_threadpool
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.types import Receive, Scope, Send

from peer.extensions.a2a import cards, rpc, tasks, tokens
from peer.extensions.a2a.ledger import Entry, Kind, list_kinds
from peer.extensions.a2a.requests import (
    Call,
    ErrorCode,
    RpcError,
    get_field,
    get_options,
    parse_call,
    parse_submission,
)
from peer.extensions.a2a.sync import Synchronizer
from peer.home.caller import Caller
from peer.home.clock import SystemClock
from peer.home.storage import open_home_in
from peer.home.storage.paths import Identity
from peer.home.text import Row, one_line
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.server import read_body
from peer.service.daemon.upgrade import is_installation_replaced
from soma_protocol.errors import HumanNeededError, SomaError, UsageError

CARD_PATH = "/.well-known/agent-card.json"
MAX_BODY_BYTES = 256 << 10
MAX_WAITING_CALLS = 32
CALLS_PER_MINUTE = 600
SENDS_PER_MINUTE = 60
ANONYMOUS_REQUESTS_PER_MINUTE = 120
_BODY_TIMEOUT_S = 30
_SEND_LOCK_TIMEOUT_S = 10
_POLL_INTERVAL_S = 1.0
_REFRESH_TIMEOUT_MS = 2_000
_CANCEL_TIMEOUT_MS = 15_000
_ENDPOINT_PATH = re.compile(r"/a2a/([a-z0-9][a-z0-9._-]{0,63})(/tasks)?/?")
_PUBLIC_URL = re.compile(
    r"https?://([A-Za-z0-9.-]+|\[[0-9A-Fa-f:]+\])(:\d{1,5})?(/[\w.~-]+)*", re.ASCII
)
_HEADERS = {"cache-control": "no-store", "x-content-type-options": "nosniff"}


def validate_public_url(url: str) -> str:
    """Return a reverse proxy's URL without a final slash, or raise UsageError."""
    if not _PUBLIC_URL.fullmatch(url := url.rstrip("/")):
        raise UsageError(
            f"invalid public URL {url[:80]!r}; use a form such as https://example.org/team"
        )
    return url


class RateLimit:
    """A token bucket that allows a number of events a minute, all of which may come at once."""

    def __init__(self, per_minute: int) -> None:
        self._per_minute = per_minute
        self._clock = SystemClock()
        self._tokens = float(per_minute)
        self._updated_ms = self._clock.monotonic_ms()

    def try_acquire(self) -> bool:
        """Count one event, or return False if the limit is reached."""
        now_ms = self._clock.monotonic_ms()
        refill = (now_ms - self._updated_ms) * self._per_minute / 60_000
        self._tokens = min(self._tokens + refill, self._per_minute)
        self._updated_ms = now_ms
        if self._tokens < 1:
            return False
        self._tokens -= 1
        return True


class Endpoint(NamedTuple):
    """A member's endpoint, and the kind of request that it takes by default."""

    member: str
    default_kind: Kind

    @property
    def path(self) -> str:
        """The endpoint's path below the server's base URL."""
        return f"/a2a/{self.member}" + ("/tasks" if self.default_kind == "task" else "")


class Gateway:
    """The ASGI application through which an A2A client acts as one peer."""

    def __init__(
        self,
        folder: str,
        identity: Identity,
        address: str,
        public_url: str = "",
        exposed: Sequence[str] = (),
    ) -> None:
        """Create the application.

        Args:
            folder: The gateway peer's directory.
            identity: Its identity.
            address: The host and port on which the server listens.
            public_url: The result of `validate_public_url`, or "" without a reverse proxy.
            exposed: The members that clients can reach. By default, these are all the others.
        """
        self.folder = folder
        self.identity = identity
        self.clock = SystemClock()
        self.server: uvicorn.Server | None = None
        self.waiting_calls = 0
        self._url = public_url or f"http://{address}"
        port = address.rpartition(":")[2]
        self._local_hosts = None if public_url else (address, f"localhost:{port}")
        self._exposed = exposed
        self._last_error = ""
        self._synchronizer = Synchronizer(folder, identity, self._report_error)
        self._send_lock = Lock()  # A client may retry while its first call waits for the drive.
        # Separate limits keep strangers from using up the client's.
        self._anonymous_limit = RateLimit(ANONYMOUS_REQUESTS_PER_MINUTE)
        self._call_limit = RateLimit(CALLS_PER_MINUTE)
        self._send_limit = RateLimit(SENDS_PER_MINUTE)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one HTTP request."""
        if scope["type"] != "http":
            return
        try:
            response = await self._route_request(Request(scope, receive), send)
        except ClientDisconnect:
            return
        except SomaError as error:
            self._report_error(str(error))
            response = _build_rejection(503, "The peer is unavailable; try again later")
        if response is not None:
            await response(scope, receive, send)

    def _report_error(self, text: str) -> None:
        """Tell the operator about a failure whose details the client must not see."""
        if text != self._last_error:
            self._last_error = text
            with suppress(OSError):
                sys.stderr.write(f"peer: {one_line(text, 500)}\n")

    async def _use_peer[T](self, action: Callable[[Peer], T]) -> T:
        """Run an action in a worker thread, with a `Peer` of its own."""

        def run_action() -> T:
            with Peer(self.folder, self.identity) as peer:
                peer.caller = Caller(program="a2a")
                return action(peer)

        return await run_in_threadpool(run_action)

    async def _is_authorized(self, request: Request) -> bool:
        """Check the bearer token. Nothing is cached, so that revocation is immediate."""
        scheme, _, token = request.headers.get("authorization", "").partition(" ")

        def check_token() -> bool:
            with closing(open_home_in(self.folder)) as home:
                return tokens.is_valid_a2a_token(home, token, self.clock)

        return scheme.lower() == "bearer" and await run_in_threadpool(check_token)

    def _check_site(self, request: Request) -> Response | None:
        """Return the response that rejects a request for another host or from another website."""
        if is_installation_replaced():
            return _build_rejection(
                503, "The server was upgraded or removed, and must be restarted"
            )
        if self._local_hosts and request.headers.get("host") not in self._local_hosts:
            return _build_rejection(
                403, "Wrong host name; behind a proxy, the server needs --public-url"
            )
        base = urlsplit(self._url)
        if request.headers.getlist("origin") not in ([], [f"{base.scheme}://{base.netloc}"]):
            return _build_rejection(403, "HTTP requests from other websites are not allowed")
        return None

    async def _route_request(self, request: Request, send: Send) -> Response | None:
        """Return the response to a request, or None if it has been sent."""
        if rejection := self._check_site(request):
            return rejection
        is_authorized = await self._is_authorized(request)
        if not (self._call_limit if is_authorized else self._anonymous_limit).try_acquire():
            return _build_rejection(429, "Too many HTTP requests; try again later")
        path = request.scope["path"]
        is_card = request.method in ("GET", "HEAD") and path.endswith(CARD_PATH)
        if request.method == "POST" and not is_authorized:
            return _build_rejection(
                401, "The token is missing, revoked or expired; ask for a new one"
            )
        endpoint = None
        if is_card or request.method == "POST":
            endpoint = await self._find_endpoint(path.removesuffix(CARD_PATH), is_card=is_card)
        if endpoint is None:
            return _build_rejection(404, f"Not found; cards are at {self._url}/a2a/NAME{CARD_PATH}")
        if endpoint.default_kind not in list_kinds():
            url = self._url + Endpoint(endpoint.member, "message").path
            return _build_rejection(404, f"This server takes no tasks; send a message to {url}")
        if is_card:
            return JSONResponse(self._build_card(endpoint), headers=_HEADERS)
        return await self._handle_call(request, send, endpoint)

    async def _find_endpoint(self, path: str, *, is_card: bool) -> Endpoint | None:
        """Return the endpoint at a path, with or without the prefix of the public URL."""
        prefix = urlsplit(self._url).path
        members = await self._use_peer(rpc.list_recipients)
        if self._exposed:
            members = [name for name in self._exposed if name in members]
        if is_card and path in ("", prefix):
            has_default = members and (self._exposed or len(members) == 1)
            return Endpoint(members[0], "message") if has_default else None
        for candidate in (path.removeprefix(prefix), path):
            if (match := _ENDPOINT_PATH.fullmatch(candidate)) and match[1] in members:
                return Endpoint(match[1], "task" if match[2] else "message")
        return None

    def _build_card(self, endpoint: Endpoint) -> Row:
        url = self._url + endpoint.path
        return cards.build_public_card(endpoint.member, url, endpoint.default_kind)

    async def _handle_call(
        self, request: Request, send: Send, endpoint: Endpoint
    ) -> Response | None:
        try:
            data = await asyncio.wait_for(read_body(request, MAX_BODY_BYTES), _BODY_TIMEOUT_S)
        except TimeoutError:
            return _build_rejection(408, "The body did not arrive in time")
        if data is None:
            return _build_rejection(413, f"The body is larger than {MAX_BODY_BYTES} bytes")
        call = Call(None, "", {})
        try:
            call = parse_call(data)
            waits = _check_call(call, request.headers.get("a2a-version", ""))
        except RpcError as error:
            return JSONResponse(error.to_response(call.id), headers=_HEADERS)
        if waits and self.waiting_calls >= MAX_WAITING_CALLS:
            return _build_rejection(429, "Too many calls are waiting; try again later")
        if call.method == "SendMessage" and not self._send_limit.try_acquire():
            return _build_rejection(429, "Too many messages; try again later")
        self.waiting_calls += waits
        try:
            await self._respond(request, send, endpoint, call, waits=waits)
        finally:
            self.waiting_calls -= waits
        return None

    async def _respond(
        self, request: Request, send: Send, endpoint: Endpoint, call: Call, *, waits: bool
    ) -> None:
        """Execute a valid call, and send its result or its error."""
        # The last header makes nginx forward the padding at once.
        headers = _HEADERS | {"content-type": "application/json", "x-accel-buffering": "no"}
        encoded = [(name.encode(), value.encode()) for name, value in headers.items()]
        await send({"type": "http.response.start", "status": 200, "headers": encoded})

        async def pause() -> None:
            await send({"type": "http.response.body", "body": b" ", "more_body": True})
            await asyncio.sleep(_POLL_INTERVAL_S)
            if await request.is_disconnected():
                raise ClientDisconnect
            is_stopping = is_installation_replaced() or (self.server and self.server.should_exit)
            if is_stopping or not await self._is_authorized(request):
                raise RpcError(
                    ErrorCode.INTERNAL_ERROR,
                    "the server is stopping or the token has ended; repeat the call to continue",
                )

        try:
            with rpc.translate_errors():
                result = await self._execute_call(endpoint, call, pause if waits else None)
            response = {"jsonrpc": "2.0", "id": call.id, "result": result}
        except RpcError as error:
            response = error.to_response(call.id)
        except SomaError as error:
            self._report_error(str(error))
            is_refused = isinstance(error, HumanNeededError)
            cause = "is not allowed to do this now" if is_refused else "cannot do this now"
            text = f"{self.identity.name} {cause}; the server's output has the reason"
            response = RpcError(ErrorCode.INTERNAL_ERROR, text).to_response(call.id)
        await send({"type": "http.response.body", "body": orjson.dumps(response)})

    async def _execute_call(
        self, endpoint: Endpoint, call: Call, pause: Callable[[], Awaitable[None]] | None
    ) -> Row:
        """Return a call's result. `pause` runs between the checks of a call that waits."""
        member = endpoint.member
        if call.method == "SendMessage":
            entry = await self._use_peer(partial(self._submit_request, endpoint, call))
            end_states = (*tasks.TERMINAL_STATES, *tasks.INTERRUPTED_STATES)
            task = await self._follow_task(entry, end_states, pause)
            return {"task": rpc.limit_history(task, get_options(call))}
        await self._refresh_peers(member)
        if call.method == "ListTasks":
            return await self._use_peer(lambda peer: rpc.list_tasks(peer, member, call.params))
        task_id = get_field(call.params, "id", "")
        entry = await self._use_peer(lambda peer: rpc.find_entry(peer, member, task_id))
        if call.method == "GetTask":
            task = await self._use_peer(partial(tasks.build_task, entry=entry))
            return rpc.limit_history(task, call.params)
        await self._use_peer(partial(rpc.cancel_request, entry=entry))
        return await self._follow_task(entry, tasks.TERMINAL_STATES, pause, _CANCEL_TIMEOUT_MS)

    def _submit_request(self, endpoint: Endpoint, call: Call, peer: Peer) -> Entry:
        submission = parse_submission(call.params, *endpoint)
        if not self._send_lock.acquire(timeout=_SEND_LOCK_TIMEOUT_S):
            raise RpcError(ErrorCode.INTERNAL_ERROR, "the peer is busy; repeat the call later")
        try:
            return rpc.handle_submission(peer, endpoint.member, submission)
        finally:
            self._send_lock.release()

    async def _refresh_peers(self, member: str) -> None:
        """Wait briefly until the news in the shared folder has been received."""
        round_number = self._synchronizer.request_round(member)
        deadline_ms = self.clock.monotonic_ms() + _REFRESH_TIMEOUT_MS
        while (
            self._synchronizer.finished_rounds < round_number
            and self.clock.monotonic_ms() < deadline_ms
        ):
            await asyncio.sleep(0.05)

    async def _follow_task(
        self,
        entry: Entry,
        end_states: Sequence[str],
        pause: Callable[[], Awaitable[None]] | None,
        timeout_ms: float = float("inf"),
    ) -> Row:
        """Return a task once it is in an end state, after the timeout, or now without `pause`."""
        deadline_ms = self.clock.monotonic_ms() + timeout_ms
        while True:
            self._synchronizer.request_round(entry.member)
            task = await self._use_peer(partial(tasks.build_task, entry=entry))
            is_over = tasks.get_state(task) in end_states or self.clock.monotonic_ms() > deadline_ms
            if is_over or pause is None:
                return task
            await pause()


def _check_call(call: Call, version: str) -> bool:
    """Return whether a call may wait, or raise RpcError if this server does not support it."""
    if version and version.split(".")[:2] != cards.PROTOCOL_VERSION.split("."):
        raise RpcError(ErrorCode.VERSION_NOT_SUPPORTED, f"use A2A {cards.PROTOCOL_VERSION}")
    options = get_options(call)
    if "PushNotification" in call.method or options.get("taskPushNotificationConfig"):
        raise RpcError(ErrorCode.PUSH_NOT_SUPPORTED, "push notifications are not supported")
    if get_field(options, "historyLength", 0) < 0:
        raise RpcError(ErrorCode.INVALID_PARAMS, "`historyLength` must not be negative")
    if call.method in ("SendStreamingMessage", "SubscribeToTask", "GetExtendedAgentCard"):
        raise RpcError(ErrorCode.UNSUPPORTED_OPERATION, f"{call.method} is not supported")
    if call.method == "SendMessage":
        return not get_field(options, "returnImmediately", default=False)
    if call.method not in ("GetTask", "ListTasks", "CancelTask"):
        raise RpcError(ErrorCode.METHOD_NOT_FOUND, "unknown method; use those of A2A 1.0")
    return call.method == "CancelTask"


def _build_rejection(status: int, reason: str) -> Response:
    extra = {401: {"www-authenticate": "Bearer"}, 429: {"retry-after": "5"}}.get(status, {})
    return PlainTextResponse(reason, status, _HEADERS | extra)
