"""The requests of idle peers, counted in the trace log of a NATS server."""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer.kernel.base.shared_folder import WatchdogShare, watch_stream
from peer.kernel.mail.send import send_items
from peer.service.daemon.watcher import FolderScanner
from soma_protocol.messages import Alert
from tests.support.daemon_loop import MINUTE_MS, LoopHarness
from tests.support.network import send_note
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.servers.nats_servers import running_servers
from tests.support.servers.stream_network import StreamNetwork

pytestmark = pytest.mark.integration


@pytest.fixture
def network(tmp_path: Path) -> Iterator[StreamNetwork]:
    with running_servers(tmp_path, extra_config="trace: true\nmax_traced_msg_len: 99") as servers:
        network = StreamNetwork(tmp_path, (), url=servers.share_url("team"))
        network.clock.wall = int(time.time() * 1000) - 30 * MINUTE_MS
        network.join_and_admit("core")
        with closing(network):
            yield network


def tick_others(network: StreamNetwork) -> None:
    network.clock.advance(MINUTE_MS)
    for name in list(network.peers)[1:]:
        network.tick(name)


def grow(network: StreamNetwork, size: int) -> None:
    """Add members, each of which exchanges a message with `core`."""
    names = [f"m{number}" for number in range(len(network.peers), size)]
    for name in names:
        network.join_and_admit(name)
    tick_others(network)
    network.tick("core")
    for name in names:
        send_note(network.peers[name], "core", "hello")
        send_note(network.peers["core"], name, "hello")
    for _ in range(2):
        tick_others(network)
        network.tick("core")


def count_requests(network: StreamNetwork, action: Callable[[], object]) -> int:
    """Count the messages that the server gets during an action, after all heartbeats changed."""
    tick_others(network)
    log = network.base / "0.log"
    start = log.stat().st_size
    action()
    return len(re.findall(rb"<<- \[H?PUB ", log.read_bytes()[start:]))


def count_idle_requests(network: StreamNetwork) -> tuple[int, int]:
    """Count the requests of a daemon's tick with a minute of scans, and of a new `peer tick`."""
    peer = network.open("core")
    peer.raw_share = WatchdogShare(peer.raw_share, peer.clock)
    with closing(watch_stream(network.url, lambda: None)) as watcher:
        daemon = LoopHarness(network, cron="0 0 1 1 *", notifier=watcher)
        daemon.run_for(2 * MINUTE_MS)
        daemon_count = count_requests(network, lambda: daemon.run_for(MINUTE_MS))
    cli = PeerCli(network.base)
    cli("tick", "--as", "core")
    return daemon_count, count_requests(network, lambda: cli("tick", "--as", "core"))


@pytest.mark.timeout(900)
def test_idle_requests_do_not_grow_with_the_members(network: StreamNetwork) -> None:
    """SHARE-26."""
    grow(network, 9)
    few = count_idle_requests(network)
    grow(network, 12)
    many = count_idle_requests(network)
    print(f"requests of (daemon, peer tick): {few} with 9 members, {many} with 12")
    for before, after in zip(few, many, strict=True):
        assert 0 < after <= before + 2  # Replacing a consumer that has expired costs two.


def test_critical_alert_is_found_in_a_feed_that_was_idle(network: StreamNetwork) -> None:
    """RUN-3."""
    grow(network, 2)
    with closing(watch_stream(network.url, lambda: None)) as watcher:
        scanner = FolderScanner(network.peers["core"], watcher)
        watcher.watch_folders(scanner.folders)

        def scan() -> bool:
            network.clock.advance(MINUTE_MS)
            return scanner.has_new_files()

        scan()
        assert not scan()
        send_items(network.peers["m1"], ["all"], [Alert(text="disk full", severity="critical")])
        wait_until(scan)
