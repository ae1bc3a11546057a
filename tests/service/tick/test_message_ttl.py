"""Tests for the warnings about messages that are not received in time."""

from __future__ import annotations

import pytest

from tests.support.network import Network, make_network

ONLINE_PEERS = ["core", "smith"]


def make_three_peers() -> Network:
    """Return a network of core, smith and scout, the recipient that the tests keep offline."""
    return make_network("core", "scout", "smith")


@pytest.mark.integration
def test_sender_is_notified_after_a_week_undelivered_and_again_on_expiry() -> None:
    """AGE-4."""
    network = make_three_peers()
    network.send("core", "scout", "one")
    network.run_rounds(6, hours=24, only=ONLINE_PEERS)
    assert network.problem_keys("core") == ["dead_peer:scout"]
    network.run_rounds(3, hours=24, only=ONLINE_PEERS)
    assert "undelivered_messages:scout@lab.eu" in network.problem_keys("core")
    network.run_rounds(24, hours=24, only=ONLINE_PEERS)
    keys = network.problem_keys("core")
    assert (
        "expired_messages:scout@lab.eu" in keys,
        "undelivered_messages:scout@lab.eu" in keys,
    ) == (True, False)
    network.send("core", "scout", "two")
    network.run_rounds(9, hours=24, only=ONLINE_PEERS)
    assert "undelivered_messages:scout@lab.eu" in network.problem_keys("core")
    network.run_rounds(3, hours=24)
    assert "undelivered_messages:scout@lab.eu" not in network.problem_keys("core")
