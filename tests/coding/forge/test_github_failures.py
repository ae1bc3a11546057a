"""GitHub's addresses and failures, which its API description does not cover."""

from __future__ import annotations

import pytest

from peer.coding.forge.clients.errors import (
    BadTokenError,
    ForgeError,
    NotFoundError,
    OutageError,
    RateLimitError,
    RefusedError,
)
from peer.coding.forge.clients.github.adapter import GitHubForge
from peer.coding.forge.clients.github.client import build_api_urls
from peer.coding.forge.clients.records import ForgeLocation
from tests.support.servers.json_server import Json, Response, serve_json

TOKEN = "test-token-0123456789"
EXHAUSTED = {"x-ratelimit-remaining": "0", "x-ratelimit-reset": "900"}


def catch_failure[E: ForgeError](response: Response, expected: type[E]) -> E:
    with serve_json(lambda request: response) as (url, requests), pytest.raises(expected) as caught:
        GitHubForge(ForgeLocation("github", url, "owner", "name"), TOKEN).list_checks("a" * 40)
    assert len(requests) == 1
    assert TOKEN not in str(caught.value)
    return caught.value


def build_query_error(kind: str | None) -> Json:
    return {"data": {"repository": {"subject": None}}, "errors": [{"type": kind, "message": TOKEN}]}


@pytest.mark.parametrize(
    ("server", "rest", "graphql"),
    [
        ("github.com", "api.github.com", "api.github.com/graphql"),
        ("example.ghe.com", "api.example.ghe.com", "api.example.ghe.com/graphql"),
        ("git.example:8443", "git.example:8443/api/v3", "git.example:8443/api/graphql"),
    ],
)
def test_api_address_depends_on_the_edition(server: str, rest: str, graphql: str) -> None:
    assert build_api_urls(f"https://{server}") == (f"https://{rest}", f"https://{graphql}")


@pytest.mark.parametrize(
    ("status", "body", "expected"),
    [
        (401, {"message": f"Bad credentials {TOKEN}"}, BadTokenError),
        (403, {"message": "Resource not accessible by integration"}, BadTokenError),
        (403, {"message": "Resource protected by organization SAML enforcement"}, BadTokenError),
        (403, {"message": "The issue is locked"}, RefusedError),
        (422, {"message": "Validation Failed", "errors": [TOKEN]}, RefusedError),
        (502, "<html>", OutageError),
        (200, "<html>", OutageError),
        (200, {"data": {}}, OutageError),
        (200, build_query_error("FORBIDDEN"), BadTokenError),
        (200, build_query_error("INSUFFICIENT_SCOPES"), BadTokenError),
        (200, build_query_error("NOT_FOUND"), NotFoundError),
        (200, build_query_error(None), OutageError),
    ],
)
def test_failure_is_classified(status: int, body: object, expected: type[ForgeError]) -> None:
    catch_failure((status, body), expected)


def test_refusal_names_the_invalid_field() -> None:
    body = {"message": "Validation Failed", "errors": [{"field": "base", "code": "invalid"}]}

    assert "base invalid" in str(catch_failure((422, body), RefusedError))


@pytest.mark.parametrize(
    ("response", "wait_s"),
    [
        ((403, {}, EXHAUSTED), 800),
        ((429, {}, EXHAUSTED), 800),
        ((200, build_query_error("RATE_LIMITED"), EXHAUSTED), 800),
        ((403, {}, {"retry-after": "120"}), 120),
        ((403, {}, {"retry-after": "999999"}), 3_600),
        ((403, {"message": "A secondary rate limit"}, {"x-ratelimit-reset": "900"}), 60),
        ((422, {"errors": [{"message": "was submitted too quickly"}]}), 60),
    ],
)
def test_rate_limit_ends_by_the_local_clock(
    monkeypatch: pytest.MonkeyPatch, response: Response, wait_s: int
) -> None:
    """FORGE-35."""
    now_ms, server_time = 5_000_000, "Thu, 01 Jan 1970 00:01:40 GMT"
    monkeypatch.setattr("peer.home.clock.SystemClock.wall_ms", lambda clock: now_ms)
    monkeypatch.setattr(
        "http.server.BaseHTTPRequestHandler.date_time_string", lambda handler: server_time
    )

    assert catch_failure(response, RateLimitError).reset_ms == now_ms + wait_s * 1_000
