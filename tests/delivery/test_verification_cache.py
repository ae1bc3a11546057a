"""Many peers in one process may remember together what they verified: nothing else changes."""

from __future__ import annotations

from typing import Any

from soma_protocol.cache import enable_cache
from tests.support import homes
from tests.support.network import FIVE_PEERS, Network


def lived() -> tuple[Any, ...]:
    """Five peers write, publish, forge and are repaired; what is on the share and in the homes."""
    network = Network(FIVE_PEERS)
    network.run_rounds(2)
    for author, to in zip(FIVE_PEERS, (*FIVE_PEERS[1:], FIVE_PEERS[0]), strict=True):
        network.send(author, [to, "all"], f"from {author}")
    name, data, _ = network.forge_page("core", "scout", ["an honest text"], seq=9, prev="0" * 64)
    network.put_in_inbox("scout", name, data.replace(b"honest", b"forged"))
    network.memory.write("peers/smith/heartbeat.json", b"{}")
    network.run_rounds(3)
    network.repair("warden")
    network.run_rounds(3)
    known = [homes.dump_tables(peer) for peer in network.peers.values()]
    return {path: network.read_file(path) for path in network.list_files()}, known


def test_a_network_that_remembers_lives_the_same_life() -> None:
    plain = lived()
    with enable_cache(1_000):
        assert lived() == plain
    with enable_cache(2):
        assert lived() == plain
