"""Tests for the explanations of why a sent message is still unacknowledged."""

from __future__ import annotations

import pytest

from peer.bus.mail.pending import list_pending_messages
from tests.support.network import FIVE_PEERS, Network


@pytest.fixture
def network() -> Network:
    network = Network(FIVE_PEERS)
    network.run_rounds(2)
    return network


@pytest.mark.integration
def test_pending_messages_are_listed_oldest_first_across_recipients(network: Network) -> None:
    network.send("core", "librarian", "one")
    network.send("core", "scout", "two")
    network.send("core", "librarian", "three")
    assert [row.text for row in list_pending_messages(network.peers["core"])] == [
        "one",
        "two",
        "three",
    ]


def test_pending_message_is_listed_until_its_receipt_arrives(network: Network) -> None:
    network.send("core", "librarian", "one")
    assert [row.state for row in list_pending_messages(network.peers["core"])] == ["delivered"]
    network.run_rounds(2)
    assert list_pending_messages(network.peers["core"]) == []
