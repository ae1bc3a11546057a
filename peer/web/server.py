"""The server behind `peer web`: who is let in, which path is which page, how it starts and ends.

Rules: it listens on this machine alone. Host, origin and session are checked before anything is
looked at, and every answer forbids scripts and frames of others. A GET changes nothing but what
counts as read. Each request opens a peer of its own, in the thread that serves it. A form is obeyed
once, however often it is sent. Not here: what pages show (`pages`), and what forms do (`actions`).

Paths under `/a2a/` accept only the A2A bearer token. All other paths accept only a session cookie.
"""

from __future__ import annotations

import os
from collections import OrderedDict
from contextlib import closing, suppress
from functools import partial
from socket import SO_REUSEADDR, SOL_SOCKET, socket
from threading import Lock
from urllib.parse import parse_qsl, urlencode

import orjson
import uvicorn
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import (
    FileResponse,
    HTMLResponse,
    PlainTextResponse,
    RedirectResponse,
    Response,
    StreamingResponse,
)
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from peer.api.peer import Peer
from peer.core.clock import SystemClock, SystemEntropy
from peer.core.text import JsonModel
from peer.daemon.upgrade import is_installation_replaced
from peer.integrations import a2a
from peer.storage import open_home_in
from peer.storage.paths import Identity
from peer.web import actions, auth, events, json_api, pages
from peer.web.models import FormHandler, FormResult, PageBuilder, PageRequest
from soma_protocol.errors import HumanNeededError, NotFoundError, ShareError, SomaError, UsageError

ADDRESS = "127.0.0.1"
STATIC = os.path.join(os.path.dirname(__file__), "static")
MAX_BODY_BYTES = 1 << 20
_MAX_REMEMBERED_FORMS = 1_000  # that are remembered
_BODY_TOO_LARGE = PlainTextResponse("This is more than a form can hold", 413)
_REPLACED = PlainTextResponse(
    "soma-network was upgraded or removed, so nothing was done. End `peer web` with Ctrl-C, and"
    " start it again",
    503,
)
_COOKIE = "peer"
_A2A_PREFIX = "/a2a/"
_CONTENT_SECURITY_POLICY = (
    "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self';"
    " form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
)
_SECURITY_HEADERS = [
    (name.encode(), value.encode())
    for name, value in {
        "content-security-policy": _CONTENT_SECURITY_POLICY,
        "cache-control": "no-store",
        "x-content-type-options": "nosniff",
        "referrer-policy": "same-origin",
        "cross-origin-opener-policy": "same-origin",
        "cross-origin-resource-policy": "same-origin",
    }.items()
]
_ERROR_STATUS_CODES: dict[type, int] = {
    UsageError: 400,
    HumanNeededError: 403,
    NotFoundError: 404,
    ShareError: 503,
}


class Dashboard:
    """Whose pages these are, at which address, and what was done for forms lately."""

    def __init__(self, folder: str, identity: Identity, address: str) -> None:
        self.folder = folder
        self.identity = identity
        self.address = address
        self.clock = SystemClock()
        self.entropy = SystemEntropy()
        self.server: uvicorn.Server | None = None
        self.form_lock = Lock()  # one form at a time: a double click finds that it is done
        self._sessions: set[str] = set()
        self._form_results: OrderedDict[str, FormResult] = (
            OrderedDict()
        )  # by the number of the form

    @property
    def origin(self) -> str:
        """How a browser names this site."""
        return f"http://{self.address}"

    def is_shutting_down(self) -> bool:
        """Whether open streams have to end."""
        return is_installation_replaced() or (self.server is not None and self.server.should_exit)

    def open_peer(self) -> Peer:
        """The peer, for one request, in its thread."""
        return Peer(self.folder, self.identity)

    def log_in(self, token: str) -> str | None:
        """The session for a link; None: it was used, or is too old."""
        with closing(open_home_in(self.folder)) as home:
            return auth.redeem_login_token(home, token, self.clock, self.entropy)

    def accepts_session(self, session: str) -> bool:
        """Whether a cookie is that of somebody who had a link."""
        if session in self._sessions:
            return True
        with closing(open_home_in(self.folder)) as home:
            if found := auth.is_valid_session(home, session, self.clock):
                self._sessions.add(session)
            return found

    def accepts_a2a_token(self, token: str) -> bool:
        """Return whether `token` is valid. The result is not cached, so revocation is immediate."""
        with closing(open_home_in(self.folder)) as home:
            return auth.is_valid_a2a_token(home, token, self.clock)

    def get_form_result(self, form_id: str) -> FormResult | None:
        """What was done for the form of this number; None: nothing yet."""
        return self._form_results.get(form_id)

    def store_form_result(self, form_id: str, result: FormResult) -> None:
        """Do nothing more for this form."""
        self._form_results[form_id] = result
        if len(self._form_results) > _MAX_REMEMBERED_FORMS:
            self._form_results.popitem(last=False)


class AuthMiddleware:
    """Middleware that checks the host, the origin and the credential of every request.

    Plain ASGI: what Starlette has for that holds streams back, and does not see them end.
    """

    def __init__(self, app: ASGIApp, site: Dashboard) -> None:
        self._app = app
        self._site = site

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Refuse, or pass on; either way with the headers of every answer."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def marked(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message["headers"], *_SECURITY_HEADERS]
            await send(message)

        if is_installation_replaced():  # before a cookie is looked up: that opens the home
            await _REPLACED(scope, receive, marked)
            return
        app = await self._check_request(Request(scope)) or self._app
        await app(scope, receive, marked)

    async def _check_request(self, request: Request) -> Response | None:
        """Return the response that rejects a request, or None if the request is allowed."""
        if request.headers.getlist("host") != [self._site.address]:
            reason = f"This is not the address of these pages; they are at {self._site.origin}"
            return PlainTextResponse(reason, 403)
        # The router matches on the scope's path, so the credential must be chosen by it too.
        if request.scope["path"].startswith(_A2A_PREFIX):
            return await self._check_a2a_request(request)
        refusal = await self._get_rejection_reason(request)
        return None if refusal is None else PlainTextResponse(refusal, 403)

    async def _check_a2a_request(self, request: Request) -> Response | None:
        if request.headers.getlist("origin") not in ([], [self._site.origin]):
            return PlainTextResponse("Requests from other websites are not allowed", 403)
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        is_bearer = scheme.lower() == "bearer"
        if is_bearer and await run_in_threadpool(self._site.accepts_a2a_token, token):
            return None
        reason = "The A2A token is missing, revoked or expired; create one with `peer web --a2a`"
        return PlainTextResponse(reason, 401, {"www-authenticate": "Bearer"})

    async def _get_rejection_reason(self, request: Request) -> str | None:
        origins = request.headers.getlist("origin")
        if request.method not in ("GET", "HEAD") and origins != [self._site.origin]:
            return "This form is not one of these pages"
        if request.scope["path"] == "/enter":
            return None
        session = request.cookies.get(_COOKIE, "")
        is_known: bool = await run_in_threadpool(self._site.accepts_session, session)
        if is_known:
            return None
        return "Type `peer web` for a link that lets you in"


def create_app(site: Dashboard) -> ASGIApp:
    """The whole site."""
    shown = [
        Route(path, partial(_handle_page, site, make), methods=["GET"])
        for path, make in pages.PAGE_ROUTES
    ]
    told = [
        Route(f"/api/{path}", partial(_handle_json, site, make), methods=["GET"])
        for path, make in json_api.JSON_ROUTES
    ]
    acts = [
        Route(path, partial(_handle_form, site, act), methods=["POST"])
        for path, act in actions.FORM_ROUTES
    ]
    files = [
        Route(f"/{name}", partial(_handle_static_file, name), methods=["GET"])
        for name in ("style.css", "live.js", "icon.svg")
    ]
    own = [
        Route("/enter", partial(_handle_login, site), methods=["GET"]),
        Route("/live", partial(_handle_events, site), methods=["GET"]),
        Route(
            "/a2a/{name}/.well-known/agent-card.json",
            partial(_handle_agent_card, site),
            methods=["GET"],
        ),
        Route("/a2a/{name}", partial(_handle_a2a_call, site), methods=["POST"]),
    ]
    return AuthMiddleware(Starlette(routes=[*own, *files, *told, *shown, *acts]), site)


async def _handle_login(site: Dashboard, request: Request) -> Response:
    session = await run_in_threadpool(site.log_in, request.query_params.get("t", ""))
    if session is None:
        return PlainTextResponse("This link was used, or is too old; `peer web` makes one", 403)
    # A page, and no redirection: where the link was clicked on another site, that would go without
    # the cookie.
    reply = HTMLResponse(pages.render_login_redirect())
    reply.set_cookie(
        _COOKIE, session, httponly=True, samesite="strict", max_age=auth.SESSION_TTL_MS // 1000
    )
    return reply


async def _handle_events(site: Dashboard, request: Request) -> Response:
    page = request.query_params.get("page", "")
    changes = events.stream_changes(site.folder, page, site.is_shutting_down)
    return StreamingResponse(changes, media_type="text/event-stream")


async def _handle_static_file(name: str, request: Request) -> Response:
    return FileResponse(os.path.join(STATIC, name))


async def _handle_page(site: Dashboard, build_page: PageBuilder, request: Request) -> Response:
    done = site.get_form_result(request.query_params.get("done", ""))

    def page() -> Response:
        with site.open_peer() as peer:
            ahead = "prefetch" in request.headers.get("sec-purpose", "")
            asked = PageRequest(request.query_params, request.path_params, done, is_seen=not ahead)
            try:
                return HTMLResponse(pages.render_page(peer, build_page, asked))
            except SomaError as error:
                return HTMLResponse(pages.render_error_page(peer, error), _get_status_code(error))

    return await run_in_threadpool(page)


async def _handle_json(
    site: Dashboard, handler: json_api.JsonHandler, request: Request
) -> Response:
    def answer() -> Response:
        with site.open_peer() as peer:
            try:
                found = handler(peer, request.query_params, **request.path_params)
                status = 200
            except SomaError as error:
                found = {"error": str(error)}
                status = _get_status_code(error)
            data = orjson.dumps(found, _serialize_model, orjson.OPT_PASSTHROUGH_DATACLASS)
            return Response(data, status, media_type="application/json")

    return await run_in_threadpool(answer)


def _serialize_model(record: JsonModel) -> object:
    return record.to_json()


async def _handle_agent_card(site: Dashboard, request: Request) -> Response:
    def make(peer: Peer, query: json_api.Query, name: str) -> object:
        return a2a.build_agent_card(peer, name, f"{site.origin}/a2a/{name}")

    return await _handle_json(site, make, request)


async def _handle_a2a_call(site: Dashboard, request: Request) -> Response:
    data = await _read_body(request)
    if data is None:
        return _BODY_TOO_LARGE

    def make(peer: Peer, query: json_api.Query, name: str) -> object:
        return a2a.handle_rpc_call(peer, name, data)

    return await _handle_json(site, make, request)


async def _read_body(request: Request) -> bytes | None:
    """What a request brings; None: it is too much."""
    data = b""
    async for part in request.stream():
        data += part
        if len(data) > MAX_BODY_BYTES:
            return None
    return data


async def _handle_form(site: Dashboard, handler: FormHandler, request: Request) -> Response:
    data = await _read_body(request)
    if data is None:
        return _BODY_TOO_LARGE
    form = dict(parse_qsl(data.decode(errors="replace"), keep_blank_values=True))
    number = form.get("form", "")

    def do() -> Response:
        with site.form_lock, site.open_peer() as peer:
            try:
                done = site.get_form_result(number) or handler(peer, form, **request.path_params)
            except SomaError as error:
                return HTMLResponse(
                    pages.render_error_page(peer, error, form.get("text", "")),
                    _get_status_code(error),
                )
            site.store_form_result(number, done)
        where, _, part = done.next_path.partition("#")
        query = urlencode({"done": number})
        return RedirectResponse(f"{where}?{query}{'#' * bool(part)}{part}", 303)

    return await run_in_threadpool(do)


def _get_status_code(error: SomaError) -> int:
    return next(
        (_ERROR_STATUS_CODES[kind] for kind in type(error).__mro__ if kind in _ERROR_STATUS_CODES),
        409,
    )


def open_listening_socket(port: int) -> socket:
    """Take a port of this machine; UsageError where somebody else has it."""
    found = socket()
    if os.name == "posix":  # on Windows this would let others take it as well
        found.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1)
    try:
        found.bind((ADDRESS, port))
    except OSError as error:
        found.close()
        raise UsageError(
            f"port {port} is taken ({error.strerror}); --port names another"
        ) from error
    found.listen()
    return found


def serve_dashboard(site: Dashboard, listener: socket) -> None:
    """Answer until a signal ends it; open streams end with it."""
    config = uvicorn.Config(
        create_app(site),
        log_level="error",
        access_log=False,
        server_header=False,
        lifespan="off",
        timeout_graceful_shutdown=2,
    )
    site.server = uvicorn.Server(config)
    with suppress(KeyboardInterrupt):  # Ctrl-C is how it ends
        site.server.run([listener])
