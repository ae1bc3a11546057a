"""The classification of a forge's failures (FORGE-1)."""

from __future__ import annotations

import json
import time
from unittest.mock import patch

import pytest

from peer.coding.forge.clients.errors import (
    BadTokenError,
    NotFoundError,
    OutageError,
    RateLimitError,
    RefusedError,
)
from peer.coding.forge.clients.gitea import GiteaForge
from peer.coding.forge.clients.records import ForgeLocation
from peer.home.http import HttpConnectionError, HttpResponse

TOKEN = "token-of-the-test"


def list_issues(outcome: HttpResponse | Exception) -> None:
    forge = GiteaForge(ForgeLocation("gitea", "https://forge.example", "team", "app"), TOKEN)
    with patch("peer.coding.forge.clients.rest.send_request", side_effect=[outcome]):
        forge.list_issues("peer")


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (302, RefusedError),
        (401, BadTokenError),
        (403, RefusedError),
        (404, NotFoundError),
        (429, RateLimitError),
        (502, OutageError),
    ],
)
def test_status_gives_an_error_without_the_token(status: int, error: type[Exception]) -> None:
    with pytest.raises(error) as raised:
        list_issues(HttpResponse(status, {}, json.dumps({"message": TOKEN}), [TOKEN]))
    assert TOKEN not in str(raised.value)


@pytest.mark.parametrize("text", ["", "<html>", "null", "{}", "[{}]", "[1]"])
def test_malformed_response_is_an_outage_and_not_an_empty_list(text: str) -> None:
    with pytest.raises(OutageError):
        list_issues(HttpResponse(200, {}, text, ()))


def test_broken_connection_is_an_outage() -> None:
    with pytest.raises(OutageError):
        list_issues(HttpConnectionError("reset"))


def test_rate_limit_lasts_as_long_as_the_server_asks() -> None:
    start_s = int(time.time())
    with pytest.raises(RateLimitError) as raised:
        list_issues(HttpResponse(429, {"retry-after": "600"}, "", ()))
    assert raised.value.reset_ms >= (start_s + 600) * 1_000


@pytest.mark.parametrize("status", [401, 404])
def test_error_that_a_retry_cannot_fix_has_its_own_remedy(status: int) -> None:
    with pytest.raises((BadTokenError, NotFoundError)) as raised:
        list_issues(HttpResponse(status, {}, "{}", []))
    assert raised.value.remedy
