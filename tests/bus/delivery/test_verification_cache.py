"""The process-wide signature verification cache does not change any behaviour."""

from __future__ import annotations

from typing import Any

import pytest

from soma_protocol.cache import enable_cache
from tests.support import homes
from tests.support.network import FIVE_PEERS, Network

pytestmark = pytest.mark.integration


def run_scenario() -> tuple[Any, ...]:
    """Run sends, forgeries and a repair, and return the shared folder's and homes' contents."""
    network = Network(FIVE_PEERS)
    network.run_rounds(2)
    for author, recipient in zip(FIVE_PEERS, (*FIVE_PEERS[1:], FIVE_PEERS[0]), strict=True):
        network.send(author, [recipient, "all"], f"from {author}")
    name, data, _ = network.forge_page("core", "scout", ["an honest text"], seq=9, prev="0" * 64)
    network.put_in_inbox("scout", name, data.replace(b"honest", b"forged"))
    network.memory.write("peers/smith/heartbeat.json", b"{}")
    network.run_rounds(3)
    network.repair("warden")
    network.run_rounds(3)
    tables = [homes.dump_tables(peer) for peer in network.peers.values()]
    return {path: network.read_file(path) for path in network.list_files()}, tables


def test_verification_cache_does_not_change_network_state() -> None:
    uncached = run_scenario()
    with enable_cache(1_000):
        assert run_scenario() == uncached
    with enable_cache(2):
        assert run_scenario() == uncached
