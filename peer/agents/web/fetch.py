"""Download a public page, and return its text (PAGES-1, PAGES-2).

The request comes from outside the sandbox, so the URL must not lead to this machine or its
networks. Each host, also after a redirect, is looked up once, and the connection goes to the
address that was checked. No proxy is used, because it would look the name up again, and may reach
other private networks. A request has no cookies and no credentials.
"""

from __future__ import annotations

import socket
import ssl
import subprocess
import threading
import zlib
from contextlib import ExitStack, closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import NamedTuple
from urllib.parse import quote, urljoin, urlsplit

from peer.agents.documents import extract_text
from peer.agents.web.addresses import resolve_public_addresses
from peer.home.clock import SystemClock
from peer.home.version import NAME, VERSION, python_command
from soma_protocol.errors import SomaError, TimedOutError, UsageError

MAX_PAGE_BYTES = 3 << 20  # Both as sent and after decompression.
MAX_TEXT_BYTES = 2 << 20
MAX_URL_CHARS = 2_000
MAX_REDIRECTS = 5
DOWNLOAD_TIMEOUT_MS = 25_000  # For all redirects together.
CONVERSION_TIMEOUT_S = 20
_CONNECT_TIMEOUT_S = 8  # For each of a host's addresses.
_DEFAULT_PORTS = {"http": 80, "https": 443}
_REDIRECTS = (301, 302, 303, 307, 308)
_URL_PUNCTUATION = "%/:?@!$&'()*+,;=[]"
_TEXT_SUFFIXES = ("/json", "+json", "/xml", "+xml")
_PDF = "application/pdf"
_HEADERS = {
    "User-Agent": f"{NAME}/{VERSION}",
    "Accept": "text/html, text/*;q=0.9, */*;q=0.1",
    "Accept-Encoding": "gzip",
    "Connection": "close",
}


class _Target(NamedTuple):
    """The parts of a URL, in ASCII. `path` includes the query."""

    is_secure: bool
    host: str
    port: int
    path: str


class _Download(NamedTuple):
    """The final response to a request. `is_cut` says whether `content` lacks its end."""

    url: str
    media_type: str
    charset: str
    content: bytes
    is_cut: bool


def fetch_page(url: str, *, needs_sandbox: bool = True) -> str:
    """Return the text of a public page. HTML becomes Markdown, with absolute links.

    If the page is too long, the last line says that its end is missing. No error quotes the server.
    A PDF file goes to `extract_text`, with `needs_sandbox`.

    Raises:
        UsageError: The URL, or one that it redirects to, is invalid or not public.
        TimedOutError: The download or the conversion took too long.
        SomaError: The server cannot be reached, reports an error, or sends no text.
    """
    download = _download(url.strip())
    if download.media_type == _PDF:
        if download.is_cut:
            raise SomaError(
                f"the PDF file is larger than {MAX_PAGE_BYTES >> 20} MiB", "try another page"
            )
        return extract_text([download.content], needs_sandbox=needs_sandbox)
    arguments = [download.media_type, download.charset, download.url, "cut" * download.is_cut]
    try:
        process = subprocess.run(
            [*python_command("peer.agents.web.convert"), *arguments, str(MAX_TEXT_BYTES + 1)],
            input=download.content,
            capture_output=True,
            timeout=CONVERSION_TIMEOUT_S,
            check=True,
        )
    except subprocess.TimeoutExpired as error:
        raise TimedOutError("the page is too complex to read", "try another page") from error
    except subprocess.CalledProcessError as error:
        raise SomaError("the page cannot be converted to text", "try another page") from error
    text = process.stdout[:MAX_TEXT_BYTES].decode(errors="replace")
    is_cut = download.is_cut or len(process.stdout) > MAX_TEXT_BYTES
    return f"{text}\n[The page is too long, so its end is missing.]" if is_cut else text


def _download(url: str) -> _Download:
    clock = SystemClock()
    deadline_ms = clock.monotonic_ms() + DOWNLOAD_TIMEOUT_MS
    for _ in range(MAX_REDIRECTS + 1):
        target = _parse_url(url)
        try:
            with ExitStack() as stack:
                response = _send_request(target, deadline_ms, stack)
                location = response.getheader("Location")
                if response.status not in _REDIRECTS or not location:
                    download = _read_response(url, response)
                    _get_remaining_s(deadline_ms)  # The timer's shutdown looks like a normal end.
                    return download
                # Headers are decoded as Latin-1, but servers send UTF-8.
                url = urljoin(url, quote(location.encode("latin-1"), f"{_URL_PUNCTUATION}#"))
        except (OSError, HTTPException, ValueError, zlib.error) as error:
            _get_remaining_s(deadline_ms)
            raise SomaError(
                f"the page cannot be loaded ({_describe_error(error)})",
                "check the URL, or try again later",
            ) from error
    raise SomaError("the page redirects too often", "it may need cookies, so try another page")


def _describe_error(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return "its certificate is invalid"
    if isinstance(error, OSError):
        return error.strerror or type(error).__name__
    return "the server's response is invalid"


def _get_remaining_s(deadline_ms: int) -> float:
    """Return the time until a deadline, or raise `TimedOutError` if it has passed."""
    remaining_ms = deadline_ms - SystemClock().monotonic_ms()
    if remaining_ms <= 0:
        raise TimedOutError(
            f"the page did not load within {DOWNLOAD_TIMEOUT_MS // 1000} s", "try again later"
        )
    return remaining_ms / 1000


def _parse_url(url: str) -> _Target:
    with suppress(KeyError, ValueError):
        parts = urlsplit(url)
        default_port = _DEFAULT_PORTS[parts.scheme]
        host = (parts.hostname or "").encode("idna").decode()
        path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        if host and url.isprintable() and len(url) <= MAX_URL_CHARS and "@" not in parts.netloc:
            path = quote(path, _URL_PUNCTUATION)
            return _Target(parts.scheme == "https", host, parts.port or default_port, path)
    raise UsageError(
        "the URL, or one that it redirects to, cannot be used",
        f"give one of at most {MAX_URL_CHARS} characters that starts with https:// or http://, and"
        " has no login",
    )


def _send_request(target: _Target, deadline_ms: int, stack: ExitStack) -> HTTPResponse:
    """Return the head of the response to a GET request. The stack closes the connection."""
    stream = stack.enter_context(_connect(target, deadline_ms))
    stream.settimeout(None)
    # A socket's timeout starts again with every byte, so a slow server would never reach it.
    timer = threading.Timer(
        _get_remaining_s(deadline_ms) + 0.01, _shut_down, [stack.enter_context(stream.dup())]
    )
    timer.daemon = True
    timer.start()
    stack.callback(timer.cancel)
    if target.is_secure:
        context = ssl.create_default_context()
        stream = stack.enter_context(context.wrap_socket(stream, server_hostname=target.host))
    connection = HTTPConnection(target.host, target.port)
    connection.default_port = _DEFAULT_PORTS["https" if target.is_secure else "http"]
    connection.auto_open = False  # It would look the host up again.
    connection.sock = stream
    connection.request("GET", target.path, headers=_HEADERS)
    return stack.enter_context(closing(connection.getresponse()))


def _connect(target: _Target, deadline_ms: int) -> socket.socket:
    *first_addresses, last_address = resolve_public_addresses(target.host, target.port)
    for address in first_addresses:
        timeout_s = min(_CONNECT_TIMEOUT_S, _get_remaining_s(deadline_ms))
        with suppress(OSError):
            return socket.create_connection((address, target.port), timeout_s)
    return socket.create_connection((last_address, target.port), _get_remaining_s(deadline_ms))


def _shut_down(stream: socket.socket) -> None:
    with suppress(OSError):
        stream.shutdown(socket.SHUT_RDWR)


def _read_response(url: str, response: HTTPResponse) -> _Download:
    if not HTTPStatus.OK <= response.status < HTTPStatus.MULTIPLE_CHOICES:
        raise SomaError(
            f"the server answered with HTTP {response.status}", "check the URL, or try another page"
        )
    media_type = response.headers.get_content_type()[:100]
    encoding = response.getheader("Content-Encoding", "identity").strip().lower()
    is_text = media_type.startswith("text/") or media_type.endswith(_TEXT_SUFFIXES)
    is_readable = is_text or media_type == _PDF
    if not (is_readable and media_type.isprintable() and encoding in ("identity", "gzip")):
        raise SomaError("the page is neither text nor a PDF file", "try another page")
    content = response.read(MAX_PAGE_BYTES + 1)
    is_cut = len(content) > MAX_PAGE_BYTES
    is_complete = not response.length
    if encoding == "gzip":
        decompressor = zlib.decompressobj(zlib.MAX_WBITS | 16)
        content = decompressor.decompress(content, MAX_PAGE_BYTES + 1)
        is_cut = is_cut or len(content) > MAX_PAGE_BYTES
        is_complete = decompressor.eof
    if not (is_complete or is_cut):
        raise HTTPException("the response ended early")
    charset = quote(response.headers.get_content_charset("")[:40], errors="replace")
    return _Download(url, media_type, charset, content[:MAX_PAGE_BYTES], is_cut)
