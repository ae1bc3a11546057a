"""The HTTP server of `peer web`: authentication, routing, startup and shutdown.

It listens only on the loopback interface. The host, origin and credential are checked before any
data is read, and every response forbids third-party scripts and framing. The only credential is a
session cookie. These checks also cover every route that an extension adds.

A GET only sets read markers, records what the user has been shown, and plans an undo.
Each request opens its own `Peer` in the thread that serves it. Pages are built in `pages`, and
forms are received in `forms`. An open event stream also keeps the peer in sync; see `sync`.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from socket import socket

import uvicorn
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.requests import Request
from starlette.responses import (
    FileResponse,
    HTMLResponse,
    PlainTextResponse,
    Response,
    StreamingResponse,
)
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from peer.agents.replication.copies import list_copy_folders
from peer.home.agent_facts import list_agent_folders
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage import open_home_in
from peer.home.storage.paths import DATABASE_FILE, Identity
from peer.interfaces.api.peer import Peer
from peer.interfaces.web import auth, pages
from peer.interfaces.web.forms.submissions import Submissions, get_status_code
from peer.interfaces.web.forms.submissions import read_body as read_body  # noqa: PLC0414
from peer.interfaces.web.models import (
    FileHandler,
    PageBuilder,
    PageRequest,
    Pages,
)
from peer.interfaces.web.sync import DashboardSync
from peer.platform.web import allow_port_reuse
from peer.service.daemon.upgrade import is_installation_replaced
from soma_protocol.errors import SomaError, UsageError

ADDRESS = "127.0.0.1"
_REPLACED = PlainTextResponse(
    "soma-network was upgraded or removed, so nothing was changed. Stop `peer web` "
    "with Ctrl-C and start it again",
    503,
)
_COOKIE = "peer"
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

POLL_INTERVAL_S = 0.5
_CHANGED = "data: changed\n\n"


class Dashboard:
    """The state of a dashboard server: its peer, address and recent form results."""

    def __init__(self, folder: str, identity: Identity, address: str) -> None:
        self.folder = folder
        self.identity = identity
        self.address = address
        self.clock = SystemClock()
        self.entropy = SystemEntropy()
        self.sync = DashboardSync(self.open_peer, self.clock)
        self.server: uvicorn.Server | None = None
        self.submissions = Submissions(self.open_peer, self.render_page)

    @property
    def origin(self) -> str:
        """The dashboard's origin, as browsers send it in the Origin header."""
        return f"http://{self.address}"

    def is_shutting_down(self) -> bool:
        """Return whether the server is exiting or was upgraded, so event streams must end."""
        return is_installation_replaced() or (self.server is not None and self.server.should_exit)

    def open_peer(self) -> Peer:
        """Open a `Peer` for one request. It must be used in the calling thread."""
        return Peer(self.folder, self.identity)

    def detach(self, peer: Peer) -> Peer:
        """Return an open peer without the shared folder, so that a page cannot wait for it."""
        return Peer.from_local(peer.local.without_share(self.sync.findings))

    def render_page(self, peer: Peer, builder: PageBuilder, request: PageRequest) -> str:
        """Return the HTML of a page, which is built from the home alone."""
        return pages.render_page(self.detach(peer), builder, request)

    def log_in(self, token: str) -> str | None:
        """Exchange a login token for a session secret, or return None if it is used or expired."""
        with closing(open_home_in(self.folder)) as home:
            return auth.redeem_login_token(home, token, self.clock, self.entropy)

    def log_out(self, session: str) -> None:
        """Invalidate a session cookie."""
        with closing(open_home_in(self.folder)) as home:
            auth.revoke_session(home, session)

    def accepts_session(self, session: str) -> bool:
        """Return whether a session cookie is valid."""
        with closing(open_home_in(self.folder)) as home:
            return auth.is_valid_session(home, session, self.clock)


class AuthMiddleware:
    """Middleware that checks the host, the origin and the credential of every request.

    It is plain ASGI, because Starlette's middleware base class buffers streams and misses their
    end.
    """

    def __init__(self, app: ASGIApp, dashboard: Dashboard) -> None:
        self._app = app
        self._dashboard = dashboard

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Reject or forward a request, and add the security headers to the response."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message["headers"], *_SECURITY_HEADERS]
            await send(message)

        # Check this first, because validating a cookie opens the home.
        if is_installation_replaced():
            await _REPLACED(scope, receive, send_with_headers)
            return
        app = await self._check_request(Request(scope)) or self._app
        await app(scope, receive, send_with_headers)

    async def _check_request(self, request: Request) -> Response | None:
        """Return the response that rejects a request, or None if the request is allowed."""
        if request.headers.getlist("host") != [self._dashboard.address]:
            reason = f"Wrong host name; the dashboard is at {self._dashboard.origin}"
            return PlainTextResponse(reason, 403)
        rejection = await self._get_rejection_reason(request)
        return None if rejection is None else PlainTextResponse(rejection, 403)

    async def _get_rejection_reason(self, request: Request) -> str | None:
        origins = request.headers.getlist("origin")
        if request.method not in ("GET", "HEAD") and origins != [self._dashboard.origin]:
            return "Forms can only be submitted from the dashboard itself"
        if request.scope["path"] == "/enter" and request.method in ("GET", "HEAD"):
            return None
        session = request.cookies.get(_COOKIE, "")
        is_known: bool = await run_in_threadpool(self._dashboard.accepts_session, session)
        if is_known:
            return None
        return "You are not logged in; run `peer web` to get a login link"


def create_app(dashboard: Dashboard) -> ASGIApp:
    """Create the dashboard's ASGI application, with all routes behind authentication."""
    routes: list[Route] = []
    for page_set in reversed(pages.list_page_sets()):
        routes += _list_routes(dashboard, page_set)
    static_routes = [
        Route(f"/{name}", partial(_handle_static_file, folder, name), methods=["GET"])
        for folder in pages.list_folders("static")
        for name in os.listdir(folder)
    ]
    other_routes = [
        Route("/enter", partial(_handle_login, dashboard), methods=["GET"]),
        Route("/logout", partial(_handle_logout, dashboard), methods=["POST"]),
        Route("/live", partial(_handle_events, dashboard), methods=["GET"]),
    ]
    return AuthMiddleware(Starlette(routes=[*other_routes, *static_routes, *routes]), dashboard)


def _list_routes(dashboard: Dashboard, page_set: Pages) -> Iterator[Route]:
    for path, build_page in page_set.pages.items():
        yield Route(path, partial(_handle_page, dashboard, build_page), methods=["GET"])
    for path, read in page_set.files.items():
        yield Route(path, partial(_handle_file, dashboard, read), methods=["GET"])
    for path, submit in page_set.forms.items():
        yield Route(path, partial(dashboard.submissions.handle, submit), methods=["POST"])


async def _handle_login(dashboard: Dashboard, request: Request) -> Response:
    session = await run_in_threadpool(dashboard.log_in, request.query_params.get("t", ""))
    if session is None:
        return PlainTextResponse(
            "This login link was already used or has expired; run `peer web` for a new one", 403
        )
    # Return a page instead of a redirect. After a click on another site, the browser would follow a
    # redirect without the SameSite cookie.
    response = HTMLResponse(pages.render_login_redirect())
    response.set_cookie(
        _COOKIE, session, httponly=True, samesite="strict", max_age=auth.SESSION_TTL_MS // 1000
    )
    return response


async def _handle_logout(dashboard: Dashboard, request: Request) -> Response:
    await run_in_threadpool(dashboard.log_out, request.cookies[_COOKIE])
    response = PlainTextResponse("You are logged out; run `peer web` to get a new login link")
    response.delete_cookie(_COOKIE, httponly=True, samesite="strict")
    return response


async def _handle_events(dashboard: Dashboard, request: Request) -> Response:
    page = request.query_params.get("page", "")
    changes = stream_changes(
        dashboard.folder,
        page,
        dashboard.is_shutting_down,
        partial(dashboard.sync.poll, page),
        request.cookies[_COOKIE],
        lambda: [item.text for item in dashboard.sync.findings],
    )
    return StreamingResponse(changes, media_type="text/event-stream")


async def _handle_static_file(folder: str, name: str, request: Request) -> Response:
    return FileResponse(os.path.join(folder, name))


async def _handle_page(dashboard: Dashboard, build_page: PageBuilder, request: Request) -> Response:
    form_result = dashboard.submissions.get_result(request.query_params.get("done", ""))

    def respond() -> Response:
        with dashboard.open_peer() as peer:
            is_prefetch = "prefetch" in request.headers.get("sec-purpose", "")
            is_seen = not (is_prefetch or "x-unattended" in request.headers)
            page_request = PageRequest(
                request.query_params,
                request.path_params,
                form_result,
                is_seen,
                dashboard.submissions.outputs,
            )
            try:
                return HTMLResponse(dashboard.render_page(peer, build_page, page_request))
            except SomaError as error:
                html = pages.render_error_page(dashboard.detach(peer), error)
                return HTMLResponse(html, get_status_code(error))

    return await run_in_threadpool(respond)


async def _handle_file(dashboard: Dashboard, read: FileHandler, request: Request) -> Response:
    def respond() -> Response:
        with dashboard.open_peer() as peer:
            try:
                data, media_type = read(peer, request.query_params, **request.path_params)
            except SomaError as error:
                return PlainTextResponse(str(error), get_status_code(error))
            return Response(data, media_type=media_type)

    return await run_in_threadpool(respond)


def open_listening_socket(port: int) -> socket:
    """Return a socket that listens on a loopback port.

    Raises:
        UsageError: The port is in use.
    """
    listener = socket()
    allow_port_reuse(listener)
    try:
        listener.bind((ADDRESS, port))
    except OSError as error:
        listener.close()
        raise UsageError(
            f"port {port} is unavailable ({error.strerror}); choose another with --port"
        ) from error
    listener.listen()
    return listener


def create_server(app: ASGIApp) -> uvicorn.Server:
    """Create a quiet HTTP server for an application. It ignores the headers of proxies."""
    config = uvicorn.Config(
        app,
        log_level="error",
        access_log=False,
        server_header=False,
        proxy_headers=False,
        lifespan="off",
        timeout_graceful_shutdown=2,
    )
    return uvicorn.Server(config)


def run_server(server: uvicorn.Server, listener: socket) -> None:
    """Serve on a listening socket until a signal stops the server."""
    with suppress(KeyboardInterrupt):  # Ctrl-C is the normal way to stop.
        server.run([listener])


def serve_dashboard(dashboard: Dashboard, listener: socket) -> None:
    """Serve the dashboard on a listening socket until a signal stops it."""
    dashboard.server = create_server(create_app(dashboard))
    run_server(dashboard.server, listener)


async def stream_changes(
    folder: str,
    page: str,
    should_stop: Callable[[], bool],
    poll_sync: Callable[[], str] = str,
    session: str | None = None,
    list_findings: Callable[[], list[str]] = list,
) -> AsyncIterator[str]:
    """Yield a server-sent event immediately, and then whenever the displayed data may have changed.

    That data is in the home, in the databases of the hosted agents and in the page's live files.
    A browser allows only six connections per host, so a hidden page closes its stream.

    Args:
        folder: The identity's directory.
        page: The path of the open page.
        should_stop: Returns True once the stream must end.
        poll_sync: Returns the sync's problem as one line, or "". A change is a `sync` event.
        session: The session cookie with whose logout or expiry the stream ends.
        list_findings: Returns the sync's findings, which the home does not store.
    """
    paths = []
    for page_set in pages.list_page_sets():
        paths += page_set.list_live_files(folder, page)
    with closing(open_home_in(folder)) as home:
        previous = None
        sent_problem = ""
        while not should_stop():
            if session is not None and not auth.is_valid_session(home, session, SystemClock()):
                return
            if (problem := poll_sync()) != sent_problem:
                sent_problem = problem
                yield f"event: sync\ndata: {problem}\n\n"
            # Open connections to a hundred agents would exceed the usual limit on open files.
            databases = [
                os.path.join(agent_folder, DATABASE_FILE + suffix)
                for agent_folder in (*list_agent_folders(folder), *list_copy_folders(folder))
                for suffix in ("", "-wal")
            ]
            files = list(map(_stat_file, (*paths, *databases)))
            current = home.db.get_data_version(), files, list_findings()
            if current != previous:
                previous = current
                yield _CHANGED
            await asyncio.sleep(POLL_INTERVAL_S)


def _stat_file(path: str) -> tuple[int, int] | None:
    """Return a file's size and modification time, or None if it is missing or empty."""
    try:
        stat = os.stat(path)
    except OSError:
        return None
    return (stat.st_size, stat.st_mtime_ns) if stat.st_size else None
