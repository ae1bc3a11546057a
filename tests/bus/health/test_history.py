"""Tests of the record of each member's liveness."""

from __future__ import annotations

from peer.bus.health.history import SLOT_COUNT, SLOT_MS, LivenessHistory
from peer.home.storage import state_keys
from tests.support import homes
from tests.support.network import Network


def run(network: Network, slots: int, *names: str) -> None:
    """Tick some peers three times in each slot."""
    for _ in range(3 * slots):
        network.clock.advance(SLOT_MS // 3)
        for name in names:
            network.peers[name].next_tick_ms = SLOT_MS // 3
            network.tick(name)


def start_network() -> Network:
    network = Network(("ada", "core"))
    network.clock.advance(SLOT_MS - network.clock.wall % SLOT_MS - 1)
    run(network, 2, "core", "ada")
    return network


def read_states(network: Network, count: int) -> list[str]:
    states = LivenessHistory(network.peers["ada"].home, network.clock.wall).list_states("core")
    assert len(states) == SLOT_COUNT
    return states[-count:]


def test_outage_is_recorded_and_unobserved_time_is_unknown() -> None:
    network = start_network()
    run(network, 2, "ada")
    run(network, 1, "core", "ada")
    run(network, 2, "core")
    assert read_states(network, 6) == ["alive", "dead", "dead", "alive", "unknown", "unknown"]
    run(network, 1, "core", "ada")
    assert read_states(network, 3) == ["unknown", "unknown", "alive"]


def test_peer_that_died_while_the_observer_slept_is_not_recorded_as_alive() -> None:
    network = start_network()
    run(network, 1, "core")
    run(network, 3)
    run(network, 1, "ada")
    assert "alive" not in read_states(network, 5)


def test_record_does_not_grow_and_survives_a_clock_that_is_set_back() -> None:
    network = start_network()
    ada = network.peers["ada"]
    size = len(homes.get_value(ada, state_keys.LIVENESS_HISTORY))
    run(network, 3, "core", "ada")
    assert len(homes.get_value(ada, state_keys.LIVENESS_HISTORY)) == size
    network.clock.shift_wall_clock(-SLOT_MS)
    assert read_states(network, 6) == ["unknown"] * 2 + ["alive"] * 4
