"""A region on a stick: two sites without any line between them share what they know, and mail."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest

from peer.mail.replies import send_reply
from soma_protocol.messages import Insight
from tests.cli.test_links import Side, commands
from tests.gossip.test_forward import linked, rounds
from tests.gossip.test_routing import inbox, texts
from tests.support import homes

DAY_MS = 24 * 3_600_000


class Site(Side):
    """A cluster of its own, and the place where a stick is plugged in."""

    @property
    def stick(self) -> Path:
        return self.base / "stick"


@pytest.fixture
def sites(tmp_path: Path) -> tuple[Site, Site]:
    """Both are linked with a region that lies on the stick, which is at the first one now."""
    one = Site(tmp_path / "one")
    two = Site(tmp_path / "two")
    owner = Site(tmp_path / "owner")
    owner.found("region", "kim")
    for site, cluster, steward in ((one, "lab", "kay"), (two, "plant", "pia")):
        site.found(cluster, steward)
        site("join", str(site.share), "--name", "gate")
        site("admit", "gate")
        owner.share.rename(site.stick)
        (command,) = commands(site("link", "add", str(site.stick), "--as", "gate").stdout)
        site.stick.rename(owner.share)
        owner(*command)
        owner("tick")
    owner.share.rename(one.stick)
    return one, two


def visit(here: Site, away: Site) -> None:
    """The stick is here for two ticks, and then there; all the time both sites tick."""
    for _ in range(2):
        for site in (here, away):
            site("tick", "--all")
    here.stick.rename(away.stick)


def test_two_sites_without_a_line_share_mail_over_a_stick(sites: tuple[Site, Site]) -> None:
    one, two = sites
    for here, away in ((one, two), (two, one)):
        visit(here, away)
    sent = one("send", "gate@plant", "is the valve shut?", "--as", "gate").stdout.strip()
    for here, away in ((one, two), (two, one)):
        visit(here, away)
    (asked,) = two("inbox", "--as", "gate", "--json").json
    assert asked["text"] == "is the valve shut?"
    two("reply", asked["id"], "it is", "--as", "gate")
    for here, away in ((one, two), (two, one), (one, two)):
        visit(here, away)
    assert [said["text"] for said in one("inbox", "--as", "gate", "--json").json] == ["it is"]
    assert one("trace", sent, "--as", "gate", "--json").json["state"] in ("processed", "answered")


def test_a_stick_that_is_away_is_no_failure(sites: tuple[Site, Site]) -> None:
    _, two = sites
    for _ in range(2):
        reports = {one["peer"]: one for one in two("tick", "--all", "--json").json}
        assert reports["plant"]["state"] == "away"
        assert reports["gate"]["seq"]
    into_region, _ = (one for one in two("link", "--json").json if one["cluster"] == "region")
    assert re.fullmatch(r"20..-.*", into_region["away"])
    assert "region is away since 20" in two("link").stdout
    assert "fault" not in two("log", "--as", "plant").stdout


def test_what_comes_once_a_week_on_a_stick_is_late_and_raises_no_alarm(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """LINK-17: what was not handed on in days without a stick may follow."""
    lab, region, plant = linked("lab", "region", "plant")
    for name in ("to-lab", "to-plant"):
        peer = region.peers[name]
        peer.identity = replace(peer.identity, for_link=True)
    monkeypatch.setattr("soma_protocol.limits.handed_daily_max", 1)
    told = lab.send("ada", "all", Insight(text="the valve sticks below 4 °C")).ids[0]
    lab.send("ada", "core@plant", "hello")

    def week(mine: str) -> None:
        """Seven days at a site: all tick at home, and on the stick who belongs to that site."""
        for _ in range(14):
            lab.clock.advance(DAY_MS // 2)
            for name in sorted(lab.peers):
                lab.tick(name)
            for name in sorted(plant.peers):
                plant.tick(name)
            region.tick(mine)

    lab.send("ada", "core@plant", "hello again")
    for _ in range(2):
        week("to-lab")
        week("to-plant")
    core = plant.peers["core"]
    assert texts(core) == ["hello", "hello again"]
    assert homes.get_node(core, told) is not None
    send_reply(core, inbox(core)[0].id, "and to you")
    for _ in range(2):
        week("to-lab")
        week("to-plant")
    assert texts(lab.peers["ada"]) == ["and to you"]
    assert homes.count_open_pages(lab.peers["ada"], "core@plant") == 0
    for name in ("to-lab", "to-plant"):
        assert [one.text for one in homes.list_notices(region.peers[name])] == []


def test_nor_does_the_mailbox_of_who_founded_the_region_complain(tmp_path: Path) -> None:
    site = Site(tmp_path / "one")
    site.found("lab", "kay")
    site("network", "create", "stick", "--cluster", "region", "--under", "share", "--stick")
    site("link", "add", "stick")
    site("tick", "--all")
    site.stick.rename(tmp_path / "pocket")
    assert site("tick", "--all").stdout.count("away:") == 2
    assert "is away" in site("doctor").stdout
    assert "peer leave" not in site("link").stdout


def test_a_week_without_the_stick_adds_up_and_no_more(monkeypatch: pytest.MonkeyPatch) -> None:
    """LINK-17."""
    monkeypatch.setattr("soma_protocol.limits.handed_daily_max", 1)
    lab, region = linked("lab", "region")
    lab.send("ada", "core@region", "first")
    rounds([lab, region], 8)
    lab.clock.advance(10 * DAY_MS)
    for number in range(9):
        lab.send("ada", "core@region", f"{number}")
    lab.tick("to-region")
    region.tick("to-lab")
    region.tick("core")
    assert texts(region.peers["core"]) == ["first", *"0123456"]
