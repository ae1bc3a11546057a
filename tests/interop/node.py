"""Run the JavaScript peer, and admit it to a network."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.support.peer_cli import PeerCli, make_network

NODE_MARKS = [
    pytest.mark.integration,
    pytest.mark.skipif(not shutil.which("node"), reason="needs Node"),
]


def run_node(peer: PeerCli, *args: str) -> Any:
    program = Path(__file__).with_name("peer.mjs")
    process = subprocess.run(["node", program, peer.base / "node", *args], capture_output=True)
    assert process.stdout, process.stderr.decode()
    return json.loads(process.stdout)


def make_node_network(tmp_path: Path) -> PeerCli:
    """Create a network and admit the JavaScript peer as `node`."""
    peer = make_network(tmp_path)
    root = peer("network", "show", "--json").json["root"]
    card = run_node(peer, "join", str(peer.share), "node", root)
    assert run_node(peer, "tick") == {"error": "TICK-7"}
    peer("member", "admit", "node", "--fingerprint", card["fingerprint"])
    return peer
