"""Tests for watching a NATS stream, and for malformed records in it."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer.home.shared_folder import open_share
from soma_registry.interface import Share
from soma_registry.nats import NatsShare, StreamWatcher
from soma_registry.nats_connection import NatsRequest, get_connection
from tests.support.polling import wait_until
from tests.support.servers.nats_servers import get_shared_server, running_servers

pytestmark = pytest.mark.integration
PATHS = [f"m{number}/state" for number in range(12)]


class Stream:
    """A stream with one file for each member, and a reader that has read them all."""

    def __init__(self, url: str, home: Path) -> None:
        self.url = url
        self.home = home
        self.connection = get_connection(url)
        self.writer = NatsShare.create(url)
        self.expected: dict[str, object] = {}
        self.write(b"old")
        self.reader = self.reopen()
        self.check()

    def reopen(self) -> Share:
        return open_share(self.url, "reader", home=str(self.home))

    def write(self, data: bytes, count: int = len(PATHS)) -> None:
        for path in PATHS[:count]:
            self.writer.make_folder(path.partition("/")[0])
            self.writer.write(path, data)
            self.expected[path] = data

    def check(self, reader: Share | None = None) -> None:
        results = (reader or self.reader).read_many(PATHS, 99)
        contents = [result if isinstance(result, bytes) else type(result) for result in results]
        assert dict(zip(PATHS, contents, strict=True)) == self.expected

    def call(self, operation: str, *names: str) -> dict[str, Any]:
        subject = ".".join(["$JS.API", operation, self.connection.stream, *names])
        return self.connection.request_all([NatsRequest(subject, b"")])[0]

    def publish_raw(self, subject: bytes, headers: bytes, data: bytes = b"") -> None:
        """Store a message that a client library would refuse to send."""
        subject = self.connection.stream.encode() + b"." + subject
        with socket.create_connection(self.connection.servers[0], timeout=60) as client:
            client.sendall(
                b'CONNECT {"headers":true}\r\nSUB ack 1\r\nHPUB %b ack %d %d\r\n%b\r\n'
                % (subject, len(headers), len(headers + data), headers + data)
            )
            with client.makefile("rb") as lines:
                assert any(b'"seq"' in line for line in lines)


@pytest.fixture
def stream(tmp_path: Path) -> Iterator[Stream]:
    stream = Stream(get_shared_server().share_url("changes"), tmp_path)
    yield stream
    stream.call("STREAM.DELETE")


@pytest.mark.parametrize(
    ("name", "headers"),
    [
        (b"x", b"NATS/1.0"),
        (b"x", b"NATS/1.0 \xff\xff\xff\r\n\r\n"),
        (b"x", b"NATS/1.0 404 No Messages\r\n\r\n"),
        (b"\xff", b"NATS/1.0\r\n\r\n"),
        (b"a\vb", b"NATS/1.0\r\n\r\n"),
        (b"a\fb", b"NATS/1.0\r\n\r\n"),
        (b"*", b"NATS/1.0\r\n\r\n"),
    ],
)
def test_malformed_record_does_not_hide_the_others(
    tmp_path: Path, name: bytes, headers: bytes
) -> None:
    with running_servers(tmp_path) as servers:
        stream = Stream(servers.share_url("team"), tmp_path)
        stream.publish_raw(name + b".state", headers)
        stream.write(b"new", 2)
        stream.check()


@pytest.mark.parametrize("name", [b"\xff", b"a\fb"])
def test_malformed_message_does_not_stop_a_watcher(stream: Stream, name: bytes) -> None:
    woken = threading.Event()
    with closing(StreamWatcher(stream.url, woken.set, "*/feed")) as watcher:
        watcher.watch_folders(["m0"])
        stream.publish_raw(name + b".feed.x", b"NATS/1.0")
        stream.write(b"new", 1)
        assert woken.wait(60)


def build_denial(action: str, subject: str) -> str:
    user = {"user": "kay", "password": "x", "permissions": {action: {"deny": [subject]}}}
    return f"no_auth_user: kay\nauthorization {json.dumps({'users': [user]})}"


def test_watcher_asks_for_polling_if_it_may_not_subscribe(tmp_path: Path) -> None:
    with running_servers(tmp_path, extra_config=build_denial("subscribe", "team.>")) as servers:
        NatsShare.create(servers.share_url("team"))
        watcher = StreamWatcher(servers.share_url("team"), lambda: None, "*/feed")
        for _ in range(2):
            assert watcher.watch_folders(["inbox"]) is not None
            assert watcher.take_written_folders() is None


def test_tracked_folders_are_recorded_without_a_wake_up(stream: Stream) -> None:
    woken = threading.Event()
    stream.writer.make_folder("m1/feed")
    watcher = StreamWatcher(stream.url, woken.set, "*/feed")
    assert watcher.watch_folders(["m0"]) is None
    assert watcher.take_written_folders() is None
    stream.writer.write("m1/feed/1.page", b"")
    wait_until(lambda: watcher.take_written_folders() == {"m1/feed"})
    watcher.close()
    assert not woken.is_set()


@pytest.mark.slow
def test_file_is_listed_when_its_notification_arrives_from_three_servers(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as servers:
        share = NatsShare.create(servers.share_url("team"))
        share.make_folder("inbox")
        woken = threading.Semaphore(0)
        StreamWatcher(servers.share_url("team"), woken.release).watch_folders(["inbox"])
        for name in map(str, range(40)):
            writer = threading.Thread(target=share.write, args=(f"inbox/{name}", b""))
            writer.start()
            assert woken.acquire(timeout=60)
            assert name in share.list_names("inbox", 99)
            writer.join()
