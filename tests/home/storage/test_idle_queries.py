"""The queries of an idle tick do not read settled mail."""

from __future__ import annotations

from tests.support import homes
from tests.support.tasks.network import make_squad_network


def test_search_for_unacknowledged_messages_reads_no_acknowledged_one():
    network = make_squad_network()
    core = network.peers["core"]
    for number in range(50):
        network.send("core", "scout", f"Note {number}.")
    assert len(homes.list_unacknowledged(core)) == 50
    network.run_rounds(3)
    assert homes.list_unacknowledged(core) == []
    assert homes.count_query_steps(core, lambda: homes.list_unacknowledged(core)) < 200
