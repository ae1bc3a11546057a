"""The daemon of a coordinator that has just admitted a pool worker."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from peer.coding.tasks.heartbeat.cadence import BUSY_TICK_INTERVAL_MS
from peer.home.local_peer import LocalPeer
from peer.home.tick_report import TickReport
from peer.service.tick.runner import run_monitored_tick
from tests.support import homes
from tests.support.daemon_loop import LoopHarness
from tests.support.pools import add_worker, create_test_pool
from tests.support.tasks.network import make_squad_network


@pytest.mark.costly
def test_first_heartbeat_is_read_within_seconds_and_ends_the_extra_ticks() -> None:
    network = make_squad_network("core")
    worker = add_worker(network, create_test_pool(network, "dev"))
    harness = LoopHarness(network, "kay")
    harness.actions[1_000] = lambda: network.tick(worker.name)

    harness.run_for(5_000)

    assert worker.name in homes.get_neighbours(harness.peer)
    assert [trigger for trigger, _ in harness.run_for(10_000)] == ["start"]


def test_worker_that_never_starts_causes_extra_ticks_only_briefly() -> None:
    network = make_squad_network("core")
    add_worker(network, create_test_pool(network, "dev"))
    network.clock.advance(BUSY_TICK_INTERVAL_MS)

    assert [trigger for trigger, _ in LoopHarness(network, "kay").run_for(10_000)] == ["start"]


def test_slow_tick_does_not_keep_the_workers_waiting_as_long_again() -> None:
    network = make_squad_network("core")
    add_worker(network, create_test_pool(network, "dev"))

    def tick_slowly(peer: LocalPeer, **options: Any) -> TickReport:
        network.clock.advance(50_000)
        return run_monitored_tick(peer, **options)

    with patch("peer.service.daemon.loop.run_monitored_tick", tick_slowly):
        assert len(LoopHarness(network, "kay").run_for(3_000)) == 2
