"""Post JSON over HTTP without leaking secrets into redirects or error messages."""

from __future__ import annotations

import codecs
import http.client
import json
import os
import re
import urllib.error
import urllib.request
from collections.abc import Mapping
from typing import Any

from peer.core import version
from peer.core.text import one_line

_MAX_ERROR_BYTES = 4_096


class HttpRequestError(Exception):
    """An HTTP request failed. The message omits the URL, which may contain a secret."""


class HttpConnectionError(HttpRequestError):
    """The server could not be reached, or the connection broke."""


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Refuses redirects, so that an API key reaches only the URL that the user configured."""

    def redirect_request(self, *args: Any, **kwargs: Any) -> None:
        return None


def post_json(
    url: str, payload: dict[str, Any], headers: Mapping[str, str], timeout_s: int = 30
) -> dict[str, Any]:
    """Send a JSON POST request and return the JSON object in the response.

    Args:
        url: The URL. Redirects are not followed.
        payload: The request body.
        headers: Additional request headers.
        timeout_s: The socket timeout.

    Returns:
        The response object, or an empty dictionary if the body is not a JSON object.

    Raises:
        HttpRequestError: The connection failed or the server returned an error status.
    """
    data = json.dumps(payload, ensure_ascii=False).encode(errors="replace")
    all_headers = {"User-Agent": version.NAME, "Content-Type": "application/json", **headers}
    try:
        with urllib.request.build_opener(_NoRedirects).open(
            urllib.request.Request(url, data, all_headers), timeout=timeout_s
        ) as response:
            content = response.read()
    except urllib.error.HTTPError as error:
        with error:
            error_text = error.read(_MAX_ERROR_BYTES).decode(errors="replace")
        for token in re.findall(r"[\w-]{12,}", " ".join([url, *headers.values()])):
            error_text = error_text.replace(token, "…")  # The server may echo a key.
        raise HttpRequestError(
            f"the server returned HTTP {error.code}: {one_line(error_text, 200)}"
        ) from error
    except (OSError, http.client.HTTPException) as error:
        reason = getattr(error, "reason", error)
        raise HttpConnectionError(
            f"the server could not be reached ({type(reason).__name__})"
        ) from error
    except ValueError:
        # The original message may quote a key.
        raise HttpRequestError("the URL or the key contains an invalid character") from None
    try:
        body = json.loads(content)
    except ValueError:
        body = {}  # Webhooks often reply with a plain "ok".
    return body if isinstance(body, dict) else {}


def read_secret(name: str) -> str:
    """Return the secret in the environment variable or file `name`, or "" if neither exists.

    Surrounding whitespace and a byte order mark are dropped. Windows tools also write UTF-16.
    """
    if (value := os.environ.get(name)) is not None:
        return value.removeprefix("\ufeff").strip()
    try:
        with open(os.path.expanduser(name), "rb") as file:
            data = file.read()
    except OSError:
        return ""
    is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return data.decode("utf-16" if is_utf16 else "utf-8-sig", errors="replace").strip()
