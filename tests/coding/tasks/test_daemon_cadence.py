"""The daemon's ticks and heartbeats while it shares tasks with other peers."""

from __future__ import annotations

import pytest

from peer.coding.tasks.heartbeat.cadence import BUSY_TICK_INTERVAL_MS
from peer.home.local_peer import load_announced_interval_ms
from peer.service.daemon.loop import BUSY_SCAN_INTERVAL_MS
from tests.support.daemon_loop import MINUTE_MS, LoopHarness
from tests.support.tasks.network import dispatch_task, make_squad_network, run_ready_tasks


@pytest.mark.costly
@pytest.mark.parametrize("name", ["core", "scout"])
def test_daemon_promises_a_heartbeat_each_minute_only_while_it_has_work(name: str) -> None:
    network = make_squad_network("core", "scout")
    dispatch_task(network, "draw it", squad="dev")
    harness = LoopHarness(network, name)
    assert len(harness.run_for(MINUTE_MS)) >= MINUTE_MS // BUSY_TICK_INTERVAL_MS
    assert load_announced_interval_ms(harness.peer.home) == MINUTE_MS

    assert run_ready_tasks(network.peers["scout"])
    network.run_rounds(2, hours=0.001)
    assert "tasks" not in dict(harness.run_for(MINUTE_MS))
    assert load_announced_interval_ms(harness.peer.home) > MINUTE_MS
    assert harness.loop.scan_interval_ms == BUSY_SCAN_INTERVAL_MS


@pytest.mark.costly
def test_scheduled_tick_promises_no_frequent_heartbeats() -> None:
    network = make_squad_network("core", "scout")
    dispatch_task(network, "draw it", on="scout")
    assert load_announced_interval_ms(network.peers["scout"].home) > MINUTE_MS
