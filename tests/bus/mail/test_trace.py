"""Tests for tracing a message's page and receipt in the shared folder."""

from __future__ import annotations

import pytest

from peer.bus.mail.trace import build_trace
from tests.support import homes
from tests.support.network import FIVE_PEERS, Network


@pytest.fixture
def network() -> Network:
    network = Network(FIVE_PEERS)
    network.run_rounds(2)
    return network


@pytest.mark.integration
def test_trace_of_expired_message_has_state_expired(network: Network) -> None:
    (item,) = network.send("core", "librarian", "hello").ids
    network.run_rounds(34, hours=24, only=[name for name in FIVE_PEERS if name != "librarian"])
    core = network.peers["core"]
    assert build_trace(core.home, core.identity, homes.get_message(core, item)).state == "expired"
