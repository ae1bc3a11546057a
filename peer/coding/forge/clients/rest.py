"""Send authenticated requests to a forge's API, and classify the failures.

Every URL is built from the API's root, or checked by `uploads`. No redirect is followed here, so
the token reaches no other address.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from datetime import datetime
from functools import wraps
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

from peer.coding.forge.clients.errors import (
    BadTokenError,
    ForgeError,
    NotFoundError,
    OutageError,
    RateLimitError,
    RefusedError,
)
from peer.coding.forge.clients.records import ForgeLocation
from peer.engines.sandbox.ports import LOOPBACK_HOSTS
from peer.home.clock import SystemClock
from peer.home.http import HttpRequestError, HttpResponse, send_request
from peer.home.text import one_line

MAX_PAGES = 200
_TIMEOUT_S = 60
_DEFAULT_WAIT_S = 60
_MAX_WAIT_S = 3_600


def send(
    method: str, url: str, headers: Mapping[str, str], payload: dict[str, Any] | None = None
) -> HttpResponse:
    """Send one request and return the response, whatever its status.

    Raises:
        OutageError: There was no complete response.
    """
    host = urlsplit(url).hostname
    try:
        return send_request(
            url, payload, headers, _TIMEOUT_S, use_proxy=host not in LOOPBACK_HOSTS, method=method
        )
    except HttpRequestError as error:
        raise OutageError(f"{host}: {error}") from error


def classify_failure(location: ForgeLocation, response: HttpResponse) -> ForgeError:
    """Return the error for a response whose status is 300 or higher."""
    status, server = response.status, location.server_url
    reason = f"HTTP {status}"
    if message := one_line(response.redact(read_message(response)), 200):
        reason += f": {message}"
    if status == HTTPStatus.TOO_MANY_REQUESTS:
        header = response.header("Retry-After")[:9]
        wait_s = min(int(header), _MAX_WAIT_S) if header.isdecimal() else _DEFAULT_WAIT_S
        reset_ms = SystemClock().wall_ms() + wait_s * 1_000
        return RateLimitError(f"the rate limit of {server} is exhausted", reset_ms)
    if status == HTTPStatus.UNAUTHORIZED or (status == HTTPStatus.FORBIDDEN and "scope" in message):
        return BadTokenError(
            f"{server} rejected the token ({reason})",
            f"store another with `peer forge login {location.url}`",
        )
    if status in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE):
        return NotFoundError(
            f"{location.url} or an item in it was not found",
            "check the address, and that the token's account has access",
        )
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.REQUEST_TIMEOUT:
        return OutageError(f"{server} is unavailable ({reason})")
    if status < HTTPStatus.BAD_REQUEST:
        return RefusedError(
            f"{location.url} redirects to another address; if the repository has moved, use its "
            "new URL"
        )
    return RefusedError(f"{server} refused the call ({reason})")


def read_message(response: HttpResponse) -> str:
    """Return the explanation in an API's error response, or "" if there is none."""
    try:
        return str(json.loads(response.text)["message"])
    except ValueError, LookupError, TypeError:
        return ""


def reject_malformed[**P, T](operation: Callable[P, T]) -> Callable[P, T]:
    """Make an operation raise `OutageError` for a malformed response, such as a proxy's page."""

    @wraps(operation)
    def checked(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return operation(*args, **kwargs)
        except (ValueError, LookupError, TypeError, AttributeError) as error:
            raise OutageError(
                f"the forge's response to {operation.__name__} has an unexpected format; check "
                "whether a proxy answers in its place"
            ) from error

    return checked


def parse_time_ms(text: str) -> int:
    """Convert an RFC 3339 time to Unix milliseconds."""
    return int(datetime.fromisoformat(text).timestamp() * 1_000)
