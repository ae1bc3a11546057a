"""End-to-end tests of summaries and halts in a three-level hierarchy of clusters."""

from __future__ import annotations

import shutil
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.extensions.collective.regions.report import read_cluster_report
from peer.extensions.collective.web.pages import refresh_clusters
from tests.support.links import ClusterCli, invite_bridge, link_clusters
from tests.support.peer_cli import PeerCli
from tests.support.web_client import ParsedPage, WebClient

pytestmark = pytest.mark.integration

PARENTS = {"lab.eu": "eu", "plant.eu": "eu", "eu": "world", "dock.us": "us", "us": "world"}
CLUSTERS = ["eu", "lab.eu", "plant.eu", "us", "dock.us", "world"]


class Hierarchy:
    """Six clusters under one root. Every bridge has a home of its own, without a steward's key.

    The home `world` holds the steward and the peer `core@world`. The home named after any other
    cluster holds its member `core` and its bridge. The home `ada` holds another of `lab.eu`.
    """

    def __init__(self, base: Path, parents: Mapping[str, str] = PARENTS) -> None:
        self.base = base
        self.parents = parents
        self.homes = {
            name: PeerCli(base, {"PEER_HOME": str(base / "homes" / name), "COLUMNS": "80"})
            for name in ("ada", *parents, "world")
        }
        self.steward = self.homes["world"]

    def set_up(self) -> None:
        create = ("network", "create")
        self.steward(*create, "world", "--cluster", "world", "--steward", "kay", "--no-passphrase")
        for cluster in self.parents:
            self.steward(*create, cluster, "--cluster", cluster, "--parent", "world")
        members = [(cluster, "core", cluster) for cluster in (*self.parents, "world")]
        for home, name, cluster in (*members, ("ada", "ada", "lab.eu")):
            key = self.homes[home]("join", cluster, "--name", name, "--json").json["fingerprint"]
            self.steward("member", "admit", name, "--network", cluster, "--fingerprint", key)
        for cluster, parent in self.parents.items():
            codes = [
                *invite_bridge(self.steward, parent, "--network", cluster),
                *invite_bridge(self.steward, cluster, "--network", parent),
            ]
            self.homes[cluster]("network", "link", "add", parent, *codes)
        self.steward("tick", "--all")
        self.sync()

    def sync(self, offline: Collection[str] = ()) -> None:
        """Tick the homes until news has had time to cross the hierarchy."""
        for _ in range(len(self.parents)):
            for name, cli in self.homes.items():
                home = cli.env["PEER_HOME"]
                if name not in offline:
                    with Peer.open(home=home, name="ada" if name == "ada" else "core") as peer:
                        peer.tick()

    def run(self, cluster: str, *args: str, code: int = 0) -> Any:
        """Run a command as the peer `core` of a cluster, and return its JSON output."""
        result = self.homes[cluster](*args, "--as", f"core@{cluster}", "--json", code=code)
        return None if code else result.json

    def list_clusters(self, viewer: str) -> dict[str, Any]:
        return {row["name"]: row for row in self.run(viewer, "network", "show")["clusters"]}

    def read_confirmations(self, kind: str, viewer: str = "world") -> dict[str, str]:
        [order] = self.run(viewer, "network", "show")["orders"]
        assert order["order"] == kind
        return {row["name"]: row["state"] for row in order["clusters"]}


@pytest.fixture(scope="module")
def template(tmp_path_factory: pytest.TempPathFactory) -> Path:
    base = tmp_path_factory.mktemp("hierarchy")
    Hierarchy(base).set_up()
    return base


@pytest.fixture
def world(template: Path, tmp_path: Path) -> Hierarchy:
    """Copy the template and rewrite its paths."""
    shutil.copytree(template, tmp_path, dirs_exist_ok=True)
    for file in tmp_path.glob("homes/*/*/*/identity.json"):
        file.write_bytes(file.read_bytes().replace(bytes(template), bytes(tmp_path)))
    return Hierarchy(tmp_path)


@pytest.mark.slow
def test_clusters_shows_alerts_topics_and_totals_three_links_away(world: Hierarchy) -> None:
    """SUM-7, SUM-10, SUM-150."""
    ada = world.homes["ada"]
    text = "the freezer is warm " * 6 + "<script>now</script>"
    alert_id = ada("message", "alert", text, "--severity", "critical").stdout.split()[0]
    ada("knowledge", "add", "valves stick below 4 °C", "--topic", "valves")
    world.sync()
    at_leaf = world.run("dock.us", "network", "show")
    assert [row["name"] for row in at_leaf["clusters"]] == ["eu", "us", "dock.us", "world"]
    assert at_leaf["omitted"] == ["lab.eu", "plant.eu"]
    rows = world.list_clusters("us")
    assert list(rows) == CLUSTERS
    lab = rows["lab.eu"]
    assert (lab["summary"], lab["health"], lab["signer"]) == ("current", "critical", "eu@lab.eu")
    assert lab["via"] == ["world", "eu"]
    assert (lab["alerts"], lab["topics"]) == ([{"author": "ada", "text": text}], ["valves"])
    region = rows["eu"]["region"]
    assert (region["clusters"], region["alive"], region["critical"]) == (3, 9, 1)
    _folder, *lines = ada("network", "show").stdout.splitlines()  # A path is never wrapped.
    assert max(map(len, lines)) <= 80
    # The steward's mailbox has never ticked.
    dashboard = WebClient(world.steward, "kay@world").log_in()
    with Peer(*dashboard.located) as mailbox:
        refresh_clusters(mailbox, ["/network"])  # The sync of an open page does this.
    page = ParsedPage(dashboard.get("/network"))
    assert text in page.text
    assert page.active_content == []
    assert all(cluster in page.text for cluster in CLUSTERS)

    ada("message", "alert", "--resolve", alert_id)
    world.sync()
    with Peer.open(home=world.steward.env["PEER_HOME"], name="core") as peer:
        assert [cluster.health for cluster in read_cluster_report(peer.local)[0].clusters] == [
            "ok"
        ] * 6


def test_regional_halt_and_resume_report_which_clusters_have_confirmed(tmp_path: Path) -> None:
    """SUM-10."""
    world = Hierarchy(tmp_path, {"lab.eu": "eu", "plant.eu": "eu", "eu": "world"})
    world.set_up()
    world.steward("halt", "eu", code=2)  # Its bridge has the same name.
    world.steward("halt", "*.eu", "--reason", "recall")
    assert set(world.read_confirmations("halt").values()) == {"unconfirmed"}
    world.sync(offline=("plant.eu", "ada"))
    expected = {"eu": "partial", "lab.eu": "partial", "plant.eu": "unconfirmed"}
    assert world.read_confirmations("halt") == expected
    world.sync()
    assert world.read_confirmations("halt") == dict.fromkeys(expected, "confirmed")
    assert world.homes["ada"]("tick", "--json").json["state"] == "paused"
    assert world.run("world", "tick")["state"] == "idle"

    world.steward("resume")
    world.sync(offline=("plant.eu",))
    assert world.read_confirmations("resume") == expected | {"lab.eu": "confirmed"}
    rows = world.list_clusters("world")
    assert (rows["lab.eu"]["health"], rows["plant.eu"]["health"]) == ("ok", "halted")

    world.steward("halt", "*.eu")
    assert world.read_confirmations("halt").keys() == expected.keys()


@pytest.mark.slow
def test_halt_crosses_clusters_outside_its_scope_without_halting_them(world: Hierarchy) -> None:
    """REGION-5."""
    world.steward("halt", "lab.eu", "--network", "dock.us")
    # The steward's own peer would carry the order to `world` directly.
    for _ in range(2):
        world.sync(offline=("world",))
    assert world.read_confirmations("halt", "us") == {"lab.eu": "confirmed"}
    rows = world.list_clusters("us")
    assert [name for name in rows if rows[name]["health"] == "halted"] == ["lab.eu"]
    assert not list((world.base / "plant.eu/orders").iterdir())
    world.steward("halt", "nowhere.eu", code=3)


def test_dashboard_draws_a_link_to_an_unrelated_cluster(tmp_path: Path) -> None:
    lab = ClusterCli(tmp_path / "one").create_cluster("lab.eu", "kay")
    plant = ClusterCli(tmp_path / "two").create_cluster("plant", "pia")
    lab("join", str(lab.share), "--name", "gate")
    lab("member", "admit", "gate")
    link_clusters(lab, plant, "--as", "gate")
    lab("tick", "--all")
    lab("tick", "--all")
    page = ParsedPage(WebClient(lab).log_in().get("/network")).text
    assert "lab.eu → plant: open" in page
    assert "plant → lab.eu: open" in page
