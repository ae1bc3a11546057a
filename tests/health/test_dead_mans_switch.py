"""Tests of monitoring pings against local servers that respond, fail, hang or stall."""

from __future__ import annotations

import socket
import threading
import time
from typing import Any

from peer.health import dead_mans_switch
from peer.health.dead_mans_switch import MAX_BODY_CHARS, Ping
from tests.support.servers.ping_server import (
    PingServer,
    bypass_proxy,
    ping_server,
    read_until_closed,
    serve_one_connection,
    serve_without_responding,
)

__all__ = ["bypass_proxy", "ping_server"]  # Fixtures.


def send_ping(url: str, timeout_s: float = 5, body: str = "") -> tuple[list[str], float]:
    errors: list[str] = []
    started = time.monotonic()
    Ping(url, timeout_s, errors.append, body).wait()
    return errors, time.monotonic() - started


def test_monitoring_ping_without_body_sends_get_request(ping_server: PingServer) -> None:
    assert send_ping(f"{ping_server.url}/ok")[0] == []
    assert ping_server.requests == [("GET", "/ok", "")]


def test_monitoring_ping_with_body_posts_truncated_text(ping_server: PingServer) -> None:
    assert send_ping(f"{ping_server.url}/ok", body="the drive \ud800 " + "x" * 5_000)[0] == []
    ((method, _, body),) = ping_server.requests
    assert method == "POST"
    assert body.startswith("the drive \\ud800 xxx")
    assert len(body) == MAX_BODY_CHARS + len("\\ud800") - 1


def test_monitoring_ping_errors_do_not_reveal_the_url(ping_server: PingServer) -> None:
    assert send_ping(f"{ping_server.url}/500")[0] == ["the server returned HTTP 500"]
    with socket.create_server(("127.0.0.1", 0)) as closed:
        port = closed.getsockname()[1]
    (errors,) = send_ping(f"http://127.0.0.1:{port}/secret")[0]
    assert errors.startswith("ConnectionRefusedError")
    assert "secret" not in errors
    (errors,) = send_ping("http://127.0.0.1:99999999/secret")[0]
    assert "secret" not in errors


def test_ping_times_out_and_closes_connection_to_silent_server() -> None:
    with serve_one_connection(read_until_closed) as (url, done):
        errors, elapsed_s = send_ping(url, 0.3)
        assert errors == ["no response within 0.3 s"]
        assert elapsed_s < 5
        assert done.wait(5), "the connection stayed open"


def test_ping_times_out_on_slowly_trickling_response() -> None:
    def drip(connection: socket.socket) -> None:
        connection.sendall(b"HTTP/1.1 200 OK\r\nX: ")
        for _ in range(1_000):
            connection.sendall(b"x")
            time.sleep(0.02)

    with serve_one_connection(drip) as (url, done):
        errors, elapsed_s = send_ping(url, 0.5)
        assert errors == ["no response within 0.5 s"]
        assert elapsed_s < 5
        assert done.wait(5), "the connection stayed open"


def test_ping_reports_non_http_response() -> None:
    with serve_one_connection(lambda connection: connection.sendall(b"220 mail ready\r\n")) as (
        url,
        _,
    ):
        (errors,) = send_ping(url)[0]
    assert "BadStatusLine" in errors
    assert "secret" not in errors


def test_ping_follows_redirect_only_within_same_scheme(ping_server: PingServer) -> None:
    ping_server.redirects = {
        "/a": f"{ping_server.url}/b",
        "/file": "file:///etc/passwd",
        "/ftp": "ftp://x/y",
    }
    assert send_ping(f"{ping_server.url}/a")[0] == []
    assert [path for _, path, _ in ping_server.requests] == ["/a", "/b"]
    assert send_ping(f"{ping_server.url}/file")[0] == ["the server returned HTTP 302"]
    assert send_ping(f"{ping_server.url}/ftp")[0] == ["the server returned HTTP 302"]


def test_monitoring_ping_is_skipped_while_too_many_earlier_pings_are_in_progress(
    ping_server: PingServer, monkeypatch: Any
) -> None:
    monkeypatch.setattr(dead_mans_switch, "_ping_slots", threading.BoundedSemaphore(1))
    errors: list[str] = []
    with serve_without_responding() as url:
        first = Ping(url, 0.5, errors.append)
        Ping(f"{ping_server.url}/2", 5, errors.append).wait()
        assert errors == [
            (
                f"ping skipped because {dead_mans_switch.MAX_CONCURRENT_PINGS} earlier pings are "
                "still in progress"
            )
        ]
        first.wait()
    assert ping_server.requests == []
    assert send_ping(f"{ping_server.url}/3")[0] == []


def test_chained_monitoring_pings_are_sent_in_order(ping_server: PingServer) -> None:
    errors: list[str] = []
    first = Ping(f"{ping_server.url}/1", 5, errors.append)
    Ping(f"{ping_server.url}/2", 5, errors.append, after=first).wait()
    assert [path for _, path, _ in ping_server.requests] == ["/1", "/2"]
    assert errors == []
