"""The section `work` between this implementation and the JavaScript peer."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from peer.coding.tasks.policy.workers import is_worker
from tests.interop.node import NODE_MARKS, make_node_network, run_node
from tests.support.network import open_folder_peer

pytestmark = NODE_MARKS


def test_python_and_nodejs_peers_read_that_the_other_is_no_worker(tmp_path: Path) -> None:
    peer = make_node_network(tmp_path)
    peer("config", "set", "work.worker", "no", "--as", "core")
    run_node(peer, "tick")
    peer("tick", "--as", "core")
    assert run_node(peer, "tick")["work"]["core"]["worker"] is False
    core = open_folder_peer(peer.base, "core")
    with closing(core.home):
        assert not is_worker(core, "node")
