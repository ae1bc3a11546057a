"""Send an agent's calls to an HTTP API.

Each request has a connection of its own, which is opened before anything is written. A failure is
therefore either certainly before the call (`NotSentError`) or possibly after it (`NoReplyError`).
`http.client` suits that, because it never retries, redirects or keeps cookies by itself.
"""

from __future__ import annotations

import base64
import http.client
import re
import socket
import ssl
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import SplitResult, unquote, urljoin, urlsplit

from peer.agents.connections.bodies import (
    TOO_LARGE,
    build_form,
    decompress,
    guess_media_type,
    is_text_type,
    name_file,
)
from peer.agents.connections.fields import get_content_type
from peer.agents.connections.oauth import fetch_access_token, require_login
from peer.agents.connections.paths import normalize_call, split_query
from peer.agents.connections.permissions import is_declared_read
from peer.agents.connections.secrets import (
    encode_for_path,
    encode_for_query,
    fill_template,
    mask_secrets,
)
from peer.agents.connections.transport import (
    MAX_FILE_BYTES,
    READING_METHODS,
    Call,
    NoReplyError,
    NotSentError,
    Reply,
    ReplyFile,
    ToolListing,
)
from peer.agents.connections.uploads import load_upload
from peer.agents.definition.config import Connection
from peer.home import version
from peer.home.local_peer import LocalPeer
from peer.home.secrets import MASK
from peer.platform.encoding import decode_bytes
from soma_protocol.errors import UsageError

TIMEOUT_S = 60.0  # For a whole call, including its redirects.
MAX_CHANGE_CHARS = 4 << 20  # Of the text of a change's reply, which the database keeps.
_MAX_CONNECT_S = 15.0
_MAX_REDIRECTS = 5
_REDIRECTS = (301, 302, 303, 307, 308)
_SHOWN_HEADERS = r"(?i)etag|link|location|retry-after|x-(wp-)?(total.*|next-page)"


class _Response(NamedTuple):
    """A response. `omission` is the reason why the end of its body is missing, or ""."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes
    omission: str


class HttpTransport:
    """The `Transport` of a connection that has a `url`. It reads the secrets for each call."""

    def __init__(self, agent: LocalPeer, connection: Connection) -> None:
        """Prepare the calls of an agent to one of its connections."""
        self._agent = agent
        self._connection = connection

    def connect(self) -> ToolListing:
        """Raise `NotSentError` if a secret or a login is missing or unusable. Nothing is sent."""
        if self._connection.oauth:
            require_login(self._agent, self._connection)
        self._fill_base()
        self._fill_headers()
        return ToolListing()

    def close(self) -> None:
        """Do nothing, because no connection outlives its request."""

    def send(self, call: Call, idempotency_key: str) -> Reply:
        """Make a call, and once more if an OAuth token is rejected. See `_send_request`."""
        if not self._connection.oauth:
            return self._send_request(call, idempotency_key, "")
        token = fetch_access_token(self._agent, self._connection)
        reply = self._send_request(call, idempotency_key, token)
        if reply.status != HTTPStatus.UNAUTHORIZED:
            return reply
        # The service has not made a change that it answers with 401 (LOGIN-4).
        token = fetch_access_token(self._agent, self._connection, rejected=token)
        return self._send_request(call, idempotency_key, token)

    def _send_request(self, call: Call, idempotency_key: str, token: str) -> Reply:
        """Make a call. A read follows the redirects that stay below the base URL.

        Raises:
            UsageError: `normalize_call` refuses the call.
            NotSentError: A secret or a file is missing, or no connection to the server was made.
            NoReplyError: The request may have arrived, but the service's status did not come back.
                Or the reply to a read is incomplete.
        """
        call = normalize_call(self._connection, call)
        base = self._fill_base()
        headers = {"user-agent": version.NAME, "accept": "application/json, */*;q=0.8"}
        body, content_type = self._build_body(call)
        if content_type:
            headers["content-type"] = content_type
        headers |= {name.lower(): value for name, value in call.list_headers()}
        if idempotency_key:
            headers["idempotency-key"] = idempotency_key
        headers |= self._fill_headers() | ({"authorization": f"Bearer {token}"} if token else {})
        deadline_ms = self._agent.clock.monotonic_ms() + round(TIMEOUT_S * 1000)
        for _ in range(_MAX_REDIRECTS + 1):
            target = _join_target(base, call.path)
            response = self._exchange(base, call._replace(path=target), headers, body, deadline_ms)
            is_followed = response.status in _REDIRECTS and call.method in READING_METHODS
            is_followed &= not (body and response.status == HTTPStatus.SEE_OTHER)
            path = self._find_path(base, target, response.headers.get("location", ""))
            if not is_followed or path is None:
                break
            call = call._replace(path=path)
        reply = self._build_reply(base, call, response)
        if response.omission and not (idempotency_key or reply.is_error):
            raise NoReplyError(f"the reply of {base.hostname} is incomplete: {response.omission}")
        return reply

    def _build_body(self, call: Call) -> tuple[bytes, str]:
        """Return a normalized call's body, and its `Content-Type` unless a header gives that."""
        files = [(field, load_upload(self._agent, text)) for field, text in call.list_uploads()]
        if not files:
            return call.data.encode(), get_content_type(self._connection, call) if call.data else ""
        field, file = files[0]
        return build_form(call.data, files) if field else (file.data, guess_media_type(file.name))

    def _fill_base(self) -> SplitResult:
        template = urlsplit(self._connection.url)
        path = fill_template(self._agent, template.path, encode_for_path)
        query = fill_template(self._agent, template.query, encode_for_query)
        return template._replace(path=path, query=query)

    def _fill_headers(self) -> dict[str, str]:
        """Return the owner's headers by their names in lower case."""
        headers = {}
        url = urlsplit(self._connection.url)
        if url.username is not None:
            login = f"{unquote(url.username)}:{unquote(url.password or '')}"
            headers["authorization"] = _format_basic(fill_template(self._agent, login))
        for name, template in self._connection.headers:
            headers[name.lower()] = fill_template(self._agent, template)
            if re.search(r"[\x00-\x1f\x7f]", headers[name.lower()]):
                raise NotSentError(
                    f"the secret in the header {name} has a line break or a control character",
                    f"store it again with `peer agent secret {self._agent.name} KEY`",
                )
        return headers

    def _exchange(
        self, base: SplitResult, call: Call, headers: dict[str, str], body: bytes, deadline_ms: int
    ) -> _Response:
        """Send one request, whose path is complete. Errors omit it, because it may be secret."""
        try:
            client = _open_connection(base)
        except (OSError, ValueError, http.client.HTTPException) as error:
            raise NotSentError(
                f"{base.hostname} cannot be reached ({_describe_error(error)})",
                f"check the server, and the url of [connections.{self._connection.name}]",
            ) from None
        encoded_headers = {name: value.encode() for name, value in headers.items()}
        remaining_s = (deadline_ms - self._agent.clock.monotonic_ms()) / 1000
        with closing(client), _interrupt_after(client.sock, remaining_s) as is_late:
            try:
                client.request(call.method, call.path, body or None, encoded_headers)
                response = client.getresponse()
            except (OSError, ValueError, http.client.HTTPException) as error:
                reason = (
                    f"in {TIMEOUT_S:g} s" if is_late.is_set() else f"({_describe_error(error)})"
                )
                raise NoReplyError(f"{base.hostname} did not reply {reason}") from None
            with response:
                data, omission = _read_body(response)
            if is_late.is_set():
                omission = f"it took more than {TIMEOUT_S:g} s"
        data, problem = decompress(data, ",".join(response.headers.get_all("content-encoding", [])))
        return _Response(response.status, response.headers, data, omission or problem)

    def _find_path(self, base: SplitResult, target: str, link: str) -> str | None:
        """Return the path by which the agent can read a link, or None if it is outside the base."""
        with suppress(ValueError, UsageError):
            url = urlsplit(urljoin(f"{base.scheme}://{base.netloc}{target}", link))
            prefix = base.path.rstrip("/")
            is_below = f"{url.path}/".startswith(f"{prefix}/")
            if link and is_below and _get_origin(url) == _get_origin(base):
                fixed = dict(split_query(base.query))
                parts = url.query.split("&")
                query = "&".join(
                    part for part in parts if not fixed.keys() & dict(split_query(part))
                )
                call = Call(self._connection.name, "GET", f"{url.path[len(prefix) :]}?{query}")
                return normalize_call(self._connection, call).path
        return None

    def _build_reply(self, base: SplitResult, call: Call, response: _Response) -> Reply:
        def shorten(link: str) -> str:
            return self._find_path(base, _join_target(base, call.path), link) or link

        headers = {}
        shown = _SHOWN_HEADERS + ("|allow|dav" if call.method == "OPTIONS" else "")
        for name in response.headers:
            if re.fullmatch(shown, name) and not response.omission:
                value = ", ".join(map(str, response.headers.get_all(name, [])))
                text = re.sub("(?<=<)[^>]+", lambda match: shorten(match[0]), value)
                text = shorten(value) if name.lower() == "location" else text
                headers[name.lower()] = mask_secrets(self._agent, text)
        # 303 is the usual reply to a form that has been accepted, and 304 to `If-None-Match`.
        is_error = response.status >= HTTPStatus.MULTIPLE_CHOICES
        is_error &= response.status not in (HTTPStatus.SEE_OTHER, HTTPStatus.NOT_MODIFIED)
        reply = Reply("", is_error, response.status, headers=tuple(headers.items()))
        if response.status in _REDIRECTS:
            location = headers.get("location", "another URL")
            return reply._replace(text=f"[a redirect to {location} was not followed]")
        return self._add_body(reply, call, response)

    def _count_secrets(self, text: str) -> int:
        return mask_secrets(self._agent, text).count(MASK) - text.count(MASK)

    def _add_body(self, reply: Reply, call: Call, response: _Response) -> Reply:
        """Return a reply with its body as text, as a file, or as both if the text may not do."""
        body, headers = response.body, response.headers
        text, is_exact = "", False
        # Servers give a PDF file their default type, and any byte fits Latin-1.
        if (is_text_type(headers) or reply.is_error) and not body.startswith(b"%PDF-"):
            charset = headers.get_content_charset("")
            decoded = decode_bytes(body, charset, is_cut=bool(response.omission))
            if not decoded.is_binary:
                text, is_exact = decoded.text, not decoded.remark
                notices = (f"In this reply, {decoded.remark}.",) if decoded.remark else ()
                reply = reply._replace(notices=notices)
        raw = body.decode(errors="replace") if text else ""
        # A wrong charset would turn a secret into characters that masking does not recognise.
        if raw != text and self._count_secrets(raw) > self._count_secrets(text):
            text = raw
        if response.omission:
            start = mask_secrets(self._agent, text[:MAX_CHANGE_CHARS], is_cut=True)
            outcome = "" if reply.is_error else "the change was made, but "
            notice = f"[{outcome}the rest of the reply is missing: {response.omission}]"
            return reply._replace(text=f"{start}\n{notice}".lstrip("\n"))
        masked = mask_secrets(self._agent, text)
        if len(text) > MAX_CHANGE_CHARS and not is_declared_read(self._connection, call):
            masked, is_exact = "", False
        # Some APIs mark all their JSON as a download, to protect browsers.
        is_download = headers.get_content_disposition() == "attachment"
        is_download &= "json" not in headers.get_content_type()
        if not body or (is_exact and not is_download):
            return reply._replace(text=masked)
        if masked != text != raw:  # A secret is recognised in the text, but not in every charset.
            body = text.encode(errors="replace")
        return reply._replace(text=masked, files=(ReplyFile(name_file(call.path, headers), body),))


def _join_target(base: SplitResult, path: str) -> str:
    """Return the path and query that the server gets."""
    path, _, query = path.partition("?")
    path = (base.path or "/") if path == "/" else base.path.rstrip("/") + path
    query = "&".join(filter(None, (base.query, query)))
    return f"{path}?{query}" if query else path


def _get_origin(url: SplitResult) -> tuple[str, str, int]:
    return url.scheme, url.hostname or "", url.port or (443 if url.scheme == "https" else 80)


def _format_basic(login: str) -> str:
    return f"Basic {base64.b64encode(login.encode()).decode()}"


def _open_connection(base: SplitResult) -> http.client.HTTPConnection:
    """Connect to a server. Only HTTPS uses the user's proxy, which then sees no secret."""
    scheme, host, port = _get_origin(base)
    proxy_url = urllib.request.getproxies().get("https")
    if scheme == "http":
        client = http.client.HTTPConnection(host, port, timeout=_MAX_CONNECT_S)
    elif not proxy_url or urllib.request.proxy_bypass(host):
        client = http.client.HTTPSConnection(host, port, timeout=_MAX_CONNECT_S)
    else:
        proxy = urlsplit(proxy_url if "://" in proxy_url else f"http://{proxy_url}")
        client = http.client.HTTPSConnection(*_get_origin(proxy)[1:], timeout=_MAX_CONNECT_S)
        login = _format_basic(unquote(f"{proxy.username}:{proxy.password or ''}"))
        client.set_tunnel(host, port, {"Proxy-Authorization": login} if proxy.username else {})
    try:
        client.connect()
    except BaseException:  # Also close the socket on an interrupt.
        client.close()
        raise
    return client


@contextmanager
def _interrupt_after(connection: socket.socket, delay_s: float) -> Iterator[threading.Event]:
    """Shut a socket down after a delay, which also stops a server that drips its reply."""
    is_late = threading.Event()

    def interrupt() -> None:
        is_late.set()
        with suppress(OSError):
            socket.socket.shutdown(connection, socket.SHUT_RDWR)  # This leaves TLS's state alone.

    connection.settimeout(TIMEOUT_S + _MAX_CONNECT_S)
    timer = threading.Timer(delay_s, interrupt)
    timer.daemon = True
    timer.start()
    try:
        yield is_late
    finally:
        timer.cancel()


def _read_body(response: http.client.HTTPResponse) -> tuple[bytes, str]:
    """Return as much of a body as arrives and fits, and the reason if that is not all of it."""
    body = bytearray()
    with suppress(OSError, ValueError, http.client.HTTPException):
        while chunk := response.read1(1 << 16):
            body += chunk
            if len(body) > MAX_FILE_BYTES:
                return b"", TOO_LARGE
        if not response.length:
            return bytes(body), ""
    return bytes(body), "the connection broke"


def _describe_error(error: Exception) -> str:
    """Describe a failure without its message, which may quote the request or the reply."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is invalid: {error.verify_message}"
    if isinstance(error, http.client.RemoteDisconnected):
        return "it closed the connection"
    if isinstance(error, TimeoutError):
        return "timed out"
    return getattr(error, "strerror", None) or type(error).__name__
