"""The turns in which idle members push their heartbeats to a rate-limited shared folder."""

from __future__ import annotations

from itertools import pairwise

import pytest

from peer.kernel.base.local_peer import load_announced_interval_ms
from peer.kernel.base.push_turns import TURN_CYCLE_MS
from peer.kernel.delivery import pushes
from peer.kernel.storage import state_keys
from tests.support import homes
from tests.support.daemon_loop import MINUTE_MS, LoopHarness
from tests.support.network import make_network
from tests.support.pushes import PushCounter, count_busiest_minute


@pytest.mark.integration
@pytest.mark.parametrize("start_ms", [0, 97_000])
def test_ten_idle_daemons_that_start_together_take_turns(start_ms: int) -> None:
    """GIT-12."""
    template = make_network(*(f"machine{number}" for number in range(10)))
    template.clock.advance(start_ms)
    all_times_ms = []
    for name in template.peers:  # No daemon sees another's push, as if they all raced.
        network = template.copy()
        remote = PushCounter(network)
        LoopHarness(network, name, cron="*/5 * * * *").run_for(15 * MINUTE_MS)
        times_ms = [at_ms for _, at_ms in remote.pushes]
        promised_ms = load_announced_interval_ms(network.peers[name].home)
        assert max(later - earlier for earlier, later in pairwise(times_ms)) <= promised_ms
        all_times_ms += times_ms
    assert count_busiest_minute(all_times_ms) <= 5


def test_slow_daemon_skips_one_turn_but_not_the_next() -> None:
    network = make_network()
    core = network.peers["core"]
    homes.set_value(core, state_keys.TURN_OFFSET_MS, network.clock.wall_ms() % TURN_CYCLE_MS + 1)
    assert not pushes.take_turn(core)
    network.clock.advance(30_000)
    assert not pushes.take_turn(core)
    network.clock.advance(TURN_CYCLE_MS)
    assert pushes.take_turn(core)
