"""Halts across the three levels of a hierarchy, whose bridges have no steward's key."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer import Peer
from soma_protocol.cache import enable_cache
from tests.support.links import invite_bridge
from tests.support.peer_cli import PeerCli

CLUSTERS = ("eu.top", "us.top", "lab.eu.top", "dock.us.top")


def create_hierarchy(base: Path) -> PeerCli:
    """Give each cluster below `top` a home with a member and a bridge, and return the steward."""
    steward = PeerCli(base)
    steward("network", "create", "top", "--cluster", "top", "--steward", "kay", "--no-passphrase")
    for cluster in CLUSTERS:
        parent = cluster.partition(".")[2]
        steward("network", "create", cluster, "--cluster", cluster, "--parent", "top")
        machine = PeerCli(base, {"PEER_HOME": str(base / "homes" / cluster)})
        key = machine("join", cluster, "--name", "core", "--json").json["fingerprint"]
        steward("member", "admit", "core", "--network", cluster, "--fingerprint", key)
        codes = (
            *invite_bridge(steward, parent, "--network", cluster),
            *invite_bridge(steward, cluster, "--network", parent),
        )
        machine("network", "link", "add", parent, *codes)
    steward("tick", "--all")
    return steward


def sync_until_halted(base: Path, expected: set[str]) -> None:
    """Tick every home but the steward's until exactly the expected clusters are halted."""
    for _ in range(8):
        halted = set()
        for cluster in CLUSTERS:
            with Peer.open(home=str(base / "homes" / cluster), name="core") as peer:
                if peer.tick().state == "paused":
                    halted.add(cluster)
        if halted == expected:
            break
    assert halted == expected


@pytest.mark.integration
def test_halt_and_resume_reach_every_level_without_any_allowance(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """REGION-5."""
    monkeypatch.setattr("peer.knowledge.gossip.link.Link.budget", 0)
    monkeypatch.setattr("soma_protocol.limits.author_daily_max", 0)
    steward = create_hierarchy(tmp_path)
    with enable_cache(10_000):
        for _ in range(3):
            sync_until_halted(tmp_path, set())
        for origin, scope, expected in (
            ("top", "*", set(CLUSTERS)),
            ("eu.top", "*.eu.top", {"eu.top", "lab.eu.top"}),
            ("lab.eu.top", "dock.us.top", {"dock.us.top"}),
        ):
            steward("halt", scope, "--network", origin)
            sync_until_halted(tmp_path, expected)
            steward("resume", "--network", origin)
            sync_until_halted(tmp_path, set())
