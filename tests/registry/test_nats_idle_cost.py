"""The requests of idle peers, counted in the trace log of a NATS server."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer.bus.mail.send import send_items
from peer.home.shared_folder import watch_stream
from peer.service.daemon.watcher import FolderScanner
from soma_protocol.messages import Alert
from tests.support.daemon_loop import MINUTE_MS
from tests.support.network import send_note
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
