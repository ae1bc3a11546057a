"""Calling an address with JSON."""

from __future__ import annotations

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
    """What went wrong with a call, without its address, which may be a secret."""


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """A key goes to the address that its owner named, and to no other one."""

    def redirect_request(self, *args: Any, **kwargs: Any) -> None:
        return None


def post_json(
    url: str, payload: dict[str, Any], headers: Mapping[str, str], timeout_s: int = 30
) -> dict[str, Any]:
    """What an address answers; FaultError where that is no JSON object, or nothing."""
    data = json.dumps(payload, ensure_ascii=False).encode(errors="replace")
    mine = {"User-Agent": version.NAME, "Content-Type": "application/json", **headers}
    try:
        with urllib.request.build_opener(_NoRedirects).open(
            urllib.request.Request(url, data, mine), timeout=timeout_s
        ) as came:
            answer = json.loads(came.read() or b"{}")
    except urllib.error.HTTPError as error:
        with error:
            said_ = error.read(_MAX_ERROR_BYTES).decode(errors="replace")
        for word in re.findall(r"[\w-]{12,}", " ".join([url, *headers.values()])):
            said_ = said_.replace(word, "…")  # it may repeat a key
        raise HttpRequestError(f"the answer was {error.code}: {one_line(said_, 200)}") from error
    except (OSError, http.client.HTTPException) as error:
        reason = getattr(error, "reason", error)
        raise HttpRequestError(f"no connection ({type(reason).__name__})") from error
    except ValueError:
        answer = {}  # those who are only told something say "ok"
    return answer if isinstance(answer, dict) else {}


def read_secret(name: str) -> str:
    """A key, from an environment variable or a file of the owner's; empty where there is none."""
    if (found := os.environ.get(name)) is not None:
        return found
    try:
        with open(os.path.expanduser(name), encoding="utf-8") as file:
            return file.read().strip()
    except OSError:
        return ""
