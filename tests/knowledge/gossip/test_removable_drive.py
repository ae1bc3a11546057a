"""Tests for two offline sites that exchange knowledge and mail over a USB stick."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest

from peer.bus.mail.replies import send_reply
from soma_protocol.messages import Insight
from tests.support import homes
from tests.support.links import (
    ClusterCli,
    invite_bridge,
    make_linked_clusters,
    read_inbox,
    read_inbox_texts,
    run_all_rounds,
)
from tests.support.logs import read_log

DAY_MS = 24 * 3_600_000


class Site(ClusterCli):
    """A site with its own cluster and a mount point for the stick."""

    @property
    def stick(self) -> Path:
        return self.base / "stick"


@pytest.fixture
def sites(tmp_path: Path) -> tuple[Site, Site]:
    """Create two sites linked to a cluster on the stick, which starts at the first site."""
    lab_site = Site(tmp_path / "one")
    plant_site = Site(tmp_path / "two")
    owner = Site(tmp_path / "owner")
    owner.create_cluster("region", "kim")
    for site, cluster, steward in ((lab_site, "lab", "kay"), (plant_site, "plant", "pia")):
        site.create_cluster(cluster, steward)
        site("join", str(site.share), "--name", "gate")
        site("member", "admit", "gate")
        code = invite_bridge(owner, cluster)
        owner.share.rename(site.stick)
        site("network", "link", "add", str(site.stick), *code, "--as", "gate")
        site.stick.rename(owner.share)
        owner("tick")
    owner.share.rename(lab_site.stick)
    return lab_site, plant_site


def move_stick(source: Site, destination: Site) -> None:
    """Tick both sites twice while the stick is at `source`, then move it to `destination`."""
    for _ in range(2):
        for site in (source, destination):
            site("tick", "--all")
    source.stick.rename(destination.stick)


@pytest.mark.integration
def test_offline_sites_exchange_mail_over_removable_drive(sites: tuple[Site, Site]) -> None:
    lab_site, plant_site = sites
    for source, destination in ((lab_site, plant_site), (plant_site, lab_site)):
        move_stick(source, destination)
    sent = lab_site("send", "gate@plant", "is the valve shut?", "--as", "gate").stdout.strip()
    for source, destination in ((lab_site, plant_site), (plant_site, lab_site)):
        move_stick(source, destination)
    (question,) = plant_site("inbox", "--as", "gate", "--json").json
    assert question["text"] == "is the valve shut?"
    plant_site("message", "reply", question["id"], "it is", "--as", "gate")
    for source, destination in (
        (lab_site, plant_site),
        (plant_site, lab_site),
        (lab_site, plant_site),
    ):
        move_stick(source, destination)
    assert [message["text"] for message in lab_site("inbox", "--as", "gate", "--json").json] == [
        "it is"
    ]
    assert lab_site("message", "trace", sent, "--as", "gate", "--json").json["state"] in (
        "processed",
        "answered",
    )


@pytest.mark.integration
def test_tick_reports_unplugged_link_drive_as_unavailable_without_failing(
    sites: tuple[Site, Site],
) -> None:
    _, plant_site = sites
    for _ in range(2):
        reports = {report["peer"]: report for report in plant_site("tick", "--all", "--json").json}
        assert reports["plant"]["state"] == "outage"
        assert reports["gate"]["seq"]
    [into_region] = (
        link
        for link in plant_site("network", "show", "--json").json["links"]
        if link["cluster"] == "region"
    )
    assert re.fullmatch(r"20..-.*", into_region["outage_since"])
    assert "region is unavailable since 20" in plant_site("network", "show").stdout
    assert "failure" not in str(read_log(next(plant_site.home.glob("peers/plant.*"))))


@pytest.mark.slow
def test_weekly_drive_swap_delivers_mail_and_insights_without_problems(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The forwarding allowance of the days without the drive accumulates (LINK-15)."""
    lab, region, plant = make_linked_clusters("lab", "region", "plant")
    for name in ("to-lab", "to-plant"):
        peer = region.peers[name]
        peer.identity = replace(peer.identity, for_link=True)
    monkeypatch.setattr("soma_protocol.limits.author_daily_max", 1)
    insight_id = lab.send("ada", "all", Insight(text="the valve sticks below 4 °C")).ids[0]
    lab.send("ada", "core@plant", "hello")

    def run_week(bridge: str) -> None:
        """Run a week in which only `bridge` has access to the cluster on the stick."""
        for _ in range(14):
            lab.clock.advance(DAY_MS // 2)
            for name in sorted(lab.peers):
                lab.tick(name)
            for name in sorted(plant.peers):
                plant.tick(name)
            region.tick(bridge)

    lab.send("ada", "core@plant", "hello again")
    for _ in range(2):
        run_week("to-lab")
        run_week("to-plant")
    core = plant.peers["core"]
    assert read_inbox_texts(core) == ["hello", "hello again"]
    assert homes.get_node(core, insight_id) is not None
    send_reply(core, read_inbox(core)[0].id, "and to you")
    for _ in range(2):
        run_week("to-lab")
        run_week("to-plant")
    assert read_inbox_texts(lab.peers["ada"]) == ["and to you"]
    assert homes.count_open_pages(lab.peers["ada"], "core@plant") == 0
    for name in ("to-lab", "to-plant"):
        assert [problem.text for problem in homes.list_problems(region.peers[name])] == []


@pytest.mark.costly
def test_unused_forwarding_allowance_accumulates_for_at_most_seven_days(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """LINK-15."""
    monkeypatch.setattr("soma_protocol.limits.author_daily_max", 1)
    lab, region = make_linked_clusters("lab", "region")
    lab.send("ada", "core@region", "first")
    run_all_rounds([lab, region], 8)
    lab.clock.advance(10 * DAY_MS)
    for number in range(9):
        lab.send("ada", "core@region", f"{number}")
    lab.tick("to-region")
    region.tick("to-lab")
    region.tick("core")
    assert read_inbox_texts(region.peers["core"]) == ["first", *"0123456"]
