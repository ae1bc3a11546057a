"""Two clusters under one root: whose address is whose, who is meant, and what stewards signed."""

from __future__ import annotations

import json
import shlex
import shutil
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli
from tests.support.scheduler_tools import FakeSchedulerTools


class Clusters:
    """`lab`, and `eu` under its root, of which `kay` is the steward.

    `gate` is a home with a peer in each, `door` one with a peer in eu alone.
    """

    def __init__(self, base: Path) -> None:
        self.lab = base / "lab"
        self.eu = base / "eu"
        self.kay, self.gate, self.door = (
            PeerCli(base, {"PEER_HOME": str(base / name)}) for name in ("kay", "gate", "door")
        )

    def found(self) -> None:
        kay = self.kay
        lab = str(self.lab)
        eu = str(self.eu)
        kay("network", "create", lab, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
        kay("network", "create", eu, "--cluster", "eu", "--under", lab)
        for who, name, share in (
            (self.gate, "gate", lab),
            (self.gate, "gate", eu),
            (self.door, "core", eu),
        ):
            key = who("join", share, "--name", name, "--json").json["fingerprint"]
            kay("admit", name, "--network", share, "--fingerprint", key)
        self.gate("tick", "--all")
        self.door("tick")


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    base = tmp_path_factory.mktemp("clusters")
    Clusters(base).found()
    return base


@pytest.fixture
def clusters(template: Path, tmp_path: Path) -> Clusters:
    """A copy of the two clusters, everything where it says it is."""
    shutil.copytree(template, tmp_path, dirs_exist_ok=True)
    for file in tmp_path.glob("*/*/*/identity.json"):
        file.write_bytes(file.read_bytes().replace(bytes(template), bytes(tmp_path)))
    return Clusters(tmp_path)


def test_one_home_holds_one_name_in_two_clusters_and_says_how_to_name_one(
    clusters: Clusters,
) -> None:
    gate = clusters.gate
    assert "--as: gate@eu, gate@lab" in gate("status", "--as", "gate", code=2).stderr
    for cluster in ("lab", "eu"):
        shown = gate("tick", "--as", f"gate@{cluster}", "--json").json
        assert [one["name"] for one in shown["peers"]] == ["core"] * (cluster == "eu")
    assert gate("tick", "--network", str(clusters.lab), "--json").json["peers"] == []
    assert "no peer gate@plant" in gate("tick", "--as", "gate@plant", code=3).stderr


def test_who_has_my_neighbours_name_in_another_cluster_is_not_my_neighbour(
    clusters: Clusters,
) -> None:
    door = clusters.door
    assert "no link leads from eu to lab" in door("send", "gate@lab", "hello", code=3).stderr
    door("ask", "who?", "--first", "gate@lab", code=3)
    door("reputation", "gate@lab", code=3)
    door("knowledge", "mentor", "ask", "gate@lab", code=3)
    assert door("send", "gate@eu,gate", "hello", "--json").json["to"] == ["gate"]
    gate = clusters.gate
    gate("share", "copper conducts", "--as", "gate@eu")
    door("tick")
    for said, count in (("gate", 1), ("gate@eu", 1), ("gate@lab", 0)):
        assert len(door("feed", said, "--json").json) == count
        assert len(door("search", "copper", "--from", said, "--json").json) == count
        assert len(door("recall", "copper", "--from", said, "--json").json["hits"]) == count


def test_a_steward_means_his_own_cluster_unless_another_is_named(clusters: Clusters) -> None:
    kay = clusters.kay

    def members(*words: str) -> tuple[str, list[str]]:
        shown = kay("network", "show", "--json", *words).json
        return shown["cluster"], [one["name"] for one in shown["members"]]

    assert members() == ("lab", ["gate"])
    assert members("--network", str(clusters.eu)) == ("eu", ["core", "gate"])
    assert members("--as", "kay@eu") == ("eu", ["core", "gate"])
    code = kay("invite", "bob", "--network", str(clusters.eu), "--json").json["code"]
    clusters.door("join", str(clusters.eu), "--code", code)
    assert members("--as", "kay@eu")[1] == ["bob", "core", "gate"]
    kay("invite", "ann")  # settles what is open in lab, and nothing else
    said = kay("invite", "eve", "--as", "kay@eu").stderr
    assert "bob has joined with its code, and now has a key that nobody else saw" in said


def test_no_cluster_is_founded_twice_under_one_root(clusters: Clusters, tmp_path: Path) -> None:
    under = ("--under", str(clusters.lab))
    for cluster in ("eu", "lab"):
        said = clusters.kay(
            "network", "create", str(tmp_path / "new"), "--cluster", cluster, *under, code=2
        )
        assert f"a cluster {cluster} under this root already" in said.stderr
    clusters.gate("network", "create", str(tmp_path / "new"), "--cluster", "plant", *under, code=3)
    assert not (tmp_path / "new").exists()


def test_a_folder_of_another_cluster_is_not_taken_for_ones_own(clusters: Clusters) -> None:
    """ROOT-5: whoever mounts eu where lab was would else write into the folders of namesakes."""
    clusters.lab.rename(clusters.lab.with_name("away"))
    clusters.eu.rename(clusters.lab)
    before = (clusters.lab / "peers/gate/heartbeat.json").read_bytes()
    assert (
        "it is that of eu, not of lab" in clusters.gate("tick", "--as", "gate@lab", code=5).stderr
    )
    assert (clusters.lab / "peers/gate/heartbeat.json").read_bytes() == before


def test_a_halt_of_the_common_root_needs_one_tick_a_level(clusters: Clusters) -> None:
    """HALT-13: from lab's folder over the bridge's two homes into eu's."""
    clusters.kay("halt", "--because", "fire")
    assert clusters.door("tick", "--json").json["state"] == "idle"
    for cluster in ("lab", "eu"):
        assert clusters.gate("tick", "--as", f"gate@{cluster}", "--json").json["state"] == "paused"
    assert clusters.door("tick", "--json").json["state"] == "paused"
    clusters.kay("resume", "--network", str(clusters.eu))
    assert clusters.door("tick", "--json").json["state"] == "idle"
    for cluster in ("eu", "lab"):
        assert clusters.gate("tick", "--as", f"gate@{cluster}", "--json").json["state"] == "idle"


def test_what_speaks_for_one_cluster_is_brought_to_that_one_alone(clusters: Clusters) -> None:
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


def test_an_agent_whose_name_is_in_two_clusters_is_one_of_them(
    clusters: Clusters, tmp_path: Path
) -> None:
    """AGENT-1, AGENT-2: else its hooks ask nobody which one is meant, and no halt stops it."""
    gate = clusters.gate
    tools = FakeSchedulerTools(tmp_path / "tools")
    gate.env |= tools.environment
    assert "gate@eu, gate@lab" in gate("connect", "claude", "--as", "gate", code=2).stderr
    for _ in range(2):
        said = gate("connect", "claude", "--as", "gate@lab").stdout
        assert "is connected as gate@lab" in said
    clusters.kay("halt", "--network", str(clusters.lab))
    gate("tick", "--as", "gate@lab")
    settings = Path(tools.environment["HOME"], ".claude/settings.json")
    (group,) = json.loads(settings.read_text())["hooks"]["PreToolUse"]
    words = shlex.split(group["hooks"][0]["command"].partition(" || ")[0])
    assert "the whole network is halted" in gate(*words[words.index("hook") :], stdin="{}").stdout
    agent = {"PEER_AGENT": "gate@lab"}
    assert "\ngate@lab " in gate("status", "--as", "gate", env=agent).stdout
    gate("status", "--as", "gate@eu", env=agent, code=6)
