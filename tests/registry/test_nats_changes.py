"""NATS delivers changes: the cost of reading many files, and the failures of consumers."""

from __future__ import annotations

import json
import shutil
import socket
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer.kernel.base.shared_folder import open_share
from soma_protocol.errors import MissingError, ShareUnavailableError
from soma_registry import nats_cache
from soma_registry.interface import Share
from soma_registry.nats import NatsShare, StreamWatcher
from soma_registry.nats_connection import Delivery, NatsRequest, get_connection
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.servers.local_nats import LocalNatsServers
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

    def list_delivery_counts(self) -> list[int]:
        consumers = self.call("CONSUMER.LIST")["consumers"]
        return sorted(consumer["delivered"]["consumer_seq"] for consumer in consumers)


@pytest.fixture
def stream(tmp_path: Path) -> Iterator[Stream]:
    stream = Stream(get_shared_server().share_url("changes"), tmp_path)
    yield stream
    stream.call("STREAM.DELETE")


def test_reader_keeps_its_consumer_and_receives_only_changes(stream: Stream) -> None:
    stream.write(b"new", 2)
    stream.check()
    assert stream.list_delivery_counts() == [len(PATHS) + 2]


def test_new_process_continues_at_the_stored_cursor(stream: Stream) -> None:
    stream.check(stream.reopen())
    stream.write(b"new", 2)
    stream.check(stream.reopen())
    assert stream.list_delivery_counts() == [2, len(PATHS)]


def test_deleted_file_is_not_served_from_the_stored_cache(stream: Stream) -> None:
    stream.writer.remove(PATHS[3])
    stream.expected[PATHS[3]] = MissingError
    stream.check(stream.reopen())


def test_lost_consumer_is_replaced_at_the_cursor(stream: Stream) -> None:
    stream.call("CONSUMER.DELETE", *stream.call("CONSUMER.NAMES")["consumers"])
    stream.write(b"new", 2)
    stream.check()
    assert stream.list_delivery_counts() == [2]


@pytest.mark.parametrize("lost", [0, -1])
def test_lost_delivery_is_not_skipped(
    stream: Stream, monkeypatch: pytest.MonkeyPatch, lost: int
) -> None:
    pull = stream.connection.pull

    def lose_one(consumer: str, count_max: int, bytes_max: int) -> tuple[list[Delivery], bool]:
        deliveries, is_drained = pull(consumer, count_max, bytes_max)
        return [other for other in deliveries if other != deliveries[lost]], is_drained

    monkeypatch.setattr(stream.connection, "pull", lose_one)
    stream.write(b"new", 3)
    stream.check()


def test_recreated_stream_is_read_from_its_start(stream: Stream) -> None:
    stream.call("STREAM.DELETE")
    stream.expected = dict.fromkeys(PATHS, ShareUnavailableError)
    stream.check()
    NatsShare.create(stream.url)
    stream.write(b"new")
    stream.write(b"beyond the old cursor", 2)
    stream.check(stream.reopen())
    stream.check()


@pytest.mark.parametrize("damage", ["truncated", "altered"])
def test_damaged_cache_is_rebuilt(stream: Stream, damage: str) -> None:
    [file] = (stream.home / "nats").iterdir()
    altered = file.read_bytes().replace(b64encode(b"old"), b64encode(b"odd"))
    file.write_bytes(altered if damage == "altered" else b"[")
    stream.write(b"new", 2)
    stream.check(stream.reopen())


@pytest.mark.parametrize("passes_cursor", [False, True])
def test_changes_arrive_after_a_restore_from_backup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, passes_cursor: bool
) -> None:
    with running_servers(tmp_path) as servers:
        stream = Stream(servers.share_url("team"), tmp_path)
        [store] = tmp_path.rglob("jetstream")
        servers.kill(0)
        shutil.copytree(store, tmp_path / "backup")
        servers.start(0)
        stream.write(b"lost", 3)
        stream.check()
        servers.kill(0)
        shutil.rmtree(store)
        shutil.copytree(tmp_path / "backup", store)
        servers.start(0)
        stream.expected = dict.fromkeys(PATHS, b"old")
        stream.write(b"new", 5 if passes_cursor else 2)
        if passes_cursor:
            monkeypatch.setattr(nats_cache, "MAX_CACHE_AGE_S", 0)
        stream.check(stream.reopen())
        stream.check()


def test_purged_stream_is_empty_until_it_is_written_again(stream: Stream) -> None:
    stream.call("STREAM.PURGE")
    stream.expected = dict.fromkeys(PATHS, MissingError)
    stream.check()
    stream.write(b"new", 2)
    stream.check()
    stream.check(stream.reopen())


def test_readers_of_one_home_each_receive_every_change(stream: Stream) -> None:
    other = stream.reopen()
    for count, reader in zip((4, 3, 2, 1), (other, stream.reader) * 2, strict=True):
        stream.write(bytes(count), count)
        stream.check(reader)
    stream.check(stream.reopen())


@pytest.mark.parametrize("place", ["header", "data"])
def test_large_junk_is_neither_cached_nor_received_again(stream: Stream, place: str) -> None:
    kind = b"x" * (60_000 if place == "header" else 1)
    stream.publish_raw(
        b"x.state", b"NATS/1.0\r\nSoma: %b\r\n\r\n" % kind, bytes(70_000 - len(kind))
    )
    for _ in range(2):
        stream.check(stream.reopen())
    [file] = (stream.home / "nats").iterdir()
    assert file.stat().st_size < 5_000
    assert stream.list_delivery_counts() == [1, len(PATHS)]


def test_oversized_records_are_not_kept(stream: Stream, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nats_cache, "MAX_CACHED_BYTES", 100)
    [file] = (stream.home / "nats").iterdir()
    saved = file.read_bytes()
    stream.write(bytes(50))
    stream.check(stream.reopen())
    assert file.read_bytes() == saved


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
        assert stream.list_delivery_counts() == [len(PATHS) + 3]


@pytest.mark.parametrize("name", [b"\xff", b"a\fb"])
def test_malformed_message_does_not_stop_a_watcher(stream: Stream, name: bytes) -> None:
    woken = threading.Event()
    with closing(StreamWatcher(stream.url, woken.set, "*/feed")) as watcher:
        watcher.watch_folders(["m0"])
        stream.publish_raw(name + b".feed.x", b"NATS/1.0")
        stream.write(b"new", 1)
        assert woken.wait(60)


def limit_pull_size(servers: LocalNatsServers) -> None:
    config = Path(servers.config_path(0))
    servers.kill(0)
    limit = "limits { max_request_batch: 5 }, sync_interval"
    config.write_text(config.read_text().replace("sync_interval", limit))
    servers.start(0)


def test_rejected_pulls_do_not_create_a_consumer_for_each_read(tmp_path: Path) -> None:
    with running_servers(tmp_path) as servers:
        limit_pull_size(servers)
        stream = Stream(servers.share_url("team"), tmp_path)
        stream.check()
        assert stream.list_delivery_counts() == [0]
        with pytest.raises(ShareUnavailableError):
            stream.writer.probe_consumers()


def build_denial(action: str, subject: str) -> str:
    user = {"user": "kay", "password": "x", "permissions": {action: {"deny": [subject]}}}
    return f"no_auth_user: kay\nauthorization {json.dumps({'users': [user]})}"


@pytest.mark.parametrize("subject", ["$JS.API.CONSUMER.>", "$JS.API.CONSUMER.MSG.>"])
def test_files_are_read_without_the_permission_for_consumers(tmp_path: Path, subject: str) -> None:
    with running_servers(tmp_path, extra_config=build_denial("publish", subject)) as servers:
        stream = Stream(servers.share_url("team"), tmp_path)
        stream.write(b"new", 2)
        stream.check()
    assert (tmp_path / "0.log").read_text().count("Violation") == 1


@pytest.mark.parametrize(
    ("operation", "severity"), [("CREATE", "warn"), ("MSG", "warn"), ("DELETE", "ok")]
)
def test_doctor_reports_forbidden_consumers(tmp_path: Path, operation: str, severity: str) -> None:
    denial = build_denial("publish", f"$JS.API.CONSUMER.{operation}.>")
    cli = PeerCli(tmp_path)
    with running_servers(tmp_path, extra_config=denial) as servers:
        cli("init", servers.share_url("team"), "--as", "kay", "--no-passphrase", "--every", "never")
        checks = cli("doctor", "--json").json["checks"]
    [check] = [check for check in checks if check["check"] == "kay: consumers"]
    assert check["severity"] == severity
    assert ("$JS.API.CONSUMER.CREATE.team" in str(check["remedy"])) == (severity == "warn")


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


@pytest.mark.slow
def test_changes_arrive_after_the_server_of_the_consumer_dies(tmp_path: Path) -> None:
    with running_servers(tmp_path, 3) as servers:
        stream = Stream(servers.share_url("team"), tmp_path)
        [consumer] = stream.call("CONSUMER.LIST")["consumers"]
        servers.kill(int(consumer["cluster"]["leader"].removeprefix("s")))

        def write_after_election() -> bool:
            try:
                stream.write(b"new", 2)
            except ShareUnavailableError:
                return False
            return True

        wait_until(write_after_election)
        stream.check()
        stream.check(stream.reopen())
