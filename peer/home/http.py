"""Exchange JSON over HTTP without leaking secrets into redirects or error messages."""

from __future__ import annotations

import http.client
import json
import re
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from peer.home import version
from peer.home.secrets import SecretDetector
from soma_protocol.records import record

_MAX_BODY_BYTES = 64 << 20


class HttpRequestError(Exception):
    """An HTTP request failed. The message omits the URL, which may contain a secret."""


class HttpConnectionError(HttpRequestError):
    """The server could not be reached, or the connection broke."""


@record
class HttpResponse:
    """A server's response.

    Attributes:
        status: The status code.
        headers: The headers.
        text: The body.
        secrets: The parts of the request that may be secret.
        content: The body before decoding.
    """

    status: int
    headers: Mapping[str, str]
    text: str
    secrets: Sequence[str]
    content: bytes = b""

    def header(self, name: str) -> str:
        """Return a header's value, whatever the case of its name, or "" if it is absent."""
        return {key.lower(): value for key, value in self.headers.items()}.get(name.lower(), "")

    def redact(self, text: str) -> str:
        """Remove the request's secrets from a text, because a server may echo a key."""
        return SecretDetector(values=self.secrets).mask(text)


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Refuses redirects, so that an API key reaches only the URL that the user configured."""

    def redirect_request(self, *args: Any, **kwargs: Any) -> None:
        return None


def send_request(
    url: str,
    payload: dict[str, Any] | bytes | None,
    headers: Mapping[str, str],
    timeout_s: int,
    *,
    use_proxy: bool = True,
    method: str | None = None,
    max_bytes: int = _MAX_BODY_BYTES,
    on_line: Callable[[bytes], bool] | None = None,
) -> HttpResponse:
    """Send a request and return the response, whatever its status.

    Args:
        url: The URL. Redirects are not followed.
        payload: The body of a POST request, as JSON unless it is bytes, or None for a GET request.
        headers: Additional request headers.
        timeout_s: The socket timeout.
        use_proxy: Whether the proxy in the environment applies.
        method: The method, if it is neither POST nor GET.
        max_bytes: The size of the largest body to accept.
        on_line: Receives each line of a successful response as it arrives, and returns whether
            the rest is to be left unread.

    Raises:
        HttpRequestError: The request is invalid, the connection failed or the body is too large.
    """
    data = payload if isinstance(payload, bytes) else None
    if data is None and payload is not None:
        text = json.dumps(payload, ensure_ascii=False, separators=(",", ":"))
        data = text.encode(errors="replace")
    all_headers = {"User-Agent": version.NAME, "Content-Type": "application/json", **headers}
    proxies = urllib.request.ProxyHandler(None if use_proxy else {})
    try:
        try:
            request = urllib.request.Request(url, data, all_headers, method=method)
            response = urllib.request.build_opener(_NoRedirects, proxies).open(
                request, None, timeout_s
            )
        except urllib.error.HTTPError as error:
            response = error
        with response:
            content = _read_body(response, max_bytes, on_line if response.status < 300 else None)
    except (OSError, http.client.HTTPException) as error:
        reason = error.reason if isinstance(error, urllib.error.URLError) else error
        description = getattr(reason, "strerror", None) or type(reason).__name__
        if isinstance(reason, TimeoutError):
            raise HttpConnectionError(
                f"the server did not answer in {timeout_s} seconds"
            ) from error
        raise HttpConnectionError(f"the server could not be reached ({description})") from error
    except ValueError:
        # The original message may quote a key.
        raise HttpRequestError("the URL or the key contains an invalid character") from None
    secrets = re.findall(r"[\w-]{12,}", " ".join([url, *headers.values()]))
    text = content.decode("utf-8-sig", errors="replace")
    return HttpResponse(response.status, dict(response.headers), text, secrets, content)


def _read_body(
    response: http.client.HTTPResponse, max_bytes: int, on_line: Callable[[bytes], bool] | None
) -> bytes:
    read = response.read if on_line is None else response.readline
    content = bytearray()
    while part := read(max_bytes + 1 - len(content)):
        content += part
        if len(content) > max_bytes:
            raise HttpRequestError(f"the response is larger than {max_bytes >> 20} MiB")
        if on_line is not None and on_line(part):
            return bytes(content)
    if response.length:  # The body is shorter than announced.
        raise http.client.IncompleteRead(b"", response.length)
    return bytes(content)
