"""Tests for two clusters under one root: addressing, steward commands and halts."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.shared_root import Clusters, clusters, template

__all__ = ["clusters", "template"]


@pytest.mark.integration
def test_name_used_in_two_clusters_must_be_qualified_with_its_cluster(
    clusters: Clusters,
) -> None:
    gate = clusters.gate
    assert "--as: gate@eu, gate@lab" in gate("status", "--as", "gate", code=2).stderr
    for cluster in ("lab", "eu"):
        result = gate("tick", "--as", f"gate@{cluster}", "--json").json
        assert [member["name"] for member in result["peers"]] == ["core"] * (cluster == "eu")
    assert gate("tick", "--network", str(clusters.lab), "--json").json["peers"] == []
    assert "gate@plant" in gate("tick", "--as", "gate@plant", code=3).stderr


@pytest.mark.integration
def test_same_name_in_another_cluster_does_not_resolve_to_local_member(
    clusters: Clusters,
) -> None:
    door = clusters.door
    assert "peer network link add" in door("send", "gate@lab", "hello", code=3).stderr
    door("member", "reputation", "gate@lab", code=3)
    assert door("send", "gate@eu,gate", "hello", "--json").json["to"] == ["gate"]
    gate = clusters.gate
    gate("knowledge", "add", "copper conducts", "--as", "gate@eu")
    door("tick")
    for author, count in (("gate", 1), ("gate@eu", 1), ("gate@lab", 0)):
        assert len(door("knowledge", "feed", author, "--json").json) == count
        assert (
            len(door("knowledge", "search", "copper", "--from", author, "--json").json["hits"])
            == count
        )


@pytest.mark.integration
def test_steward_commands_default_to_own_cluster_unless_another_is_named(
    clusters: Clusters,
) -> None:
    kay = clusters.kay

    def members(*args: str) -> tuple[str, list[str]]:
        result = kay("network", "show", "--json", *args).json
        return result["cluster"], [member["name"] for member in result["members"]]

    assert members() == ("lab", ["gate"])
    assert members("--network", str(clusters.eu)) == ("eu", ["core", "gate"])
    assert members("--as", "kay@eu") == ("eu", ["core", "gate"])
    code = kay("member", "invite", "bob", "--network", str(clusters.eu), "--json").json["code"]
    clusters.door("join", str(clusters.eu), "--code", code)
    assert members("--as", "kay@eu")[1] == ["bob", "core", "gate"]
    assert members() == ("lab", ["gate"])


@pytest.mark.costly
def test_creating_duplicate_cluster_name_under_one_root_is_rejected(
    clusters: Clusters, tmp_path: Path
) -> None:
    under = ("--parent", str(clusters.lab))
    for cluster in ("eu", "lab"):
        result = clusters.kay(
            "network", "create", str(tmp_path / "new"), "--cluster", cluster, *under, code=2
        )
        assert f"named {cluster}" in result.stderr
    clusters.gate("network", "create", str(tmp_path / "new"), "--cluster", "plant", *under, code=3)
    assert not (tmp_path / "new").exists()


@pytest.mark.costly
def test_tick_rejects_shared_folder_of_another_cluster_under_same_root(clusters: Clusters) -> None:
    """Otherwise the peer would overwrite the files of a member with the same name (ROOT-5)."""
    clusters.lab.rename(clusters.lab.with_name("away"))
    clusters.eu.rename(clusters.lab)
    before = (clusters.lab / "peers/gate/heartbeat.json").read_bytes()
    assert "ROOT-5" in clusters.gate("tick", "--as", "gate@lab", code=5).stderr
    assert (clusters.lab / "peers/gate/heartbeat.json").read_bytes() == before


@pytest.mark.costly
def test_network_wide_halt_and_resume_spread_between_clusters_through_bridge(
    clusters: Clusters,
) -> None:
    """HALT-11."""
    clusters.kay("halt", "--reason", "fire")
    assert clusters.door("tick", "--json").json["state"] == "idle"
    for cluster in ("lab", "eu"):
        assert clusters.gate("tick", "--as", f"gate@{cluster}", "--json").json["state"] == "paused"
    assert clusters.door("tick", "--json").json["state"] == "paused"
    clusters.kay("resume", "--network", str(clusters.eu))
    assert clusters.door("tick", "--json").json["state"] == "idle"
    for cluster in ("eu", "lab"):
        assert clusters.gate("tick", "--as", f"gate@{cluster}", "--json").json["state"] == "idle"


@pytest.mark.costly
def test_halt_of_one_cluster_is_copied_only_to_that_cluster(clusters: Clusters) -> None:
    clusters.kay("halt", "lab")
    for cluster in ("lab", "eu"):
        clusters.gate("tick", "--as", f"gate@{cluster}")
    assert clusters.door("tick", "--json").json["state"] == "idle"
    assert not list((clusters.eu / "orders").iterdir())
    clusters.kay("halt", "eu")
    for cluster in ("lab", "eu"):
        clusters.gate("tick", "--as", f"gate@{cluster}")
    assert clusters.door("tick", "--json").json["state"] == "paused"
    assert len(list((clusters.eu / "orders").iterdir())) == 1
