"""Tests of the states, controls and size of the page Network."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.agents.teammates.models import TeamAlert
from peer.interfaces.views.members import Member
from peer.interfaces.web.network import members as network_members
from soma_protocol import HOUR_MS
from soma_protocol.records import replace
from tests.support.agent_machines import create_laptop
from tests.support.studio import Studio, simulate_studio
from tests.support.web_client import ParsedPage, WebClient


@pytest.fixture
def studio(tmp_path: Path) -> Iterator[Studio]:
    with simulate_studio(tmp_path, hours=0) as network:
        network.run(2)
        yield network


def load_page(studio: Studio, name: str = "laptop") -> str:
    return WebClient(studio.machines[name], name).log_in().look_at_share().get("/network")


def read_states(page: str) -> dict[str, str]:
    pattern = r'<details id="peer-([^"]+)" class="member.*?class="status"[^>]*>([^<]+)'
    return dict(re.findall(pattern, page, re.DOTALL))


@pytest.mark.costly
def test_others_are_unknown_while_this_machine_does_not_look(studio: Studio) -> None:
    studio.run(3, without="workshop")
    assert read_states(load_page(studio))["workshop"] == "not responding"
    unmounted = studio.laptop.share.rename(studio.laptop.base / "unmounted")
    pages = [load_page(studio)]
    unmounted.rename(studio.laptop.share)
    studio.clock.advance(5 * HOUR_MS)
    for page in (*pages, load_page(studio)):
        states = read_states(page)
        assert states["laptop"] == "not syncing"
        assert {states[name] for name in ("server", "books", "workshop", "scout")} == {"unknown"}
        assert "view is out of date" in page
        assert 'class="remedy"' not in page


@pytest.mark.slow
def test_another_machine_sees_the_link_and_each_kind_of_absence(studio: Studio) -> None:
    laptop = studio.laptop
    studio.machines["maria"]("member", "leave")
    laptop("member", "revoke", "scout")
    laptop("halt", "books", "--for", "9h")
    studio.machines["workshop"].add_agent("newcomer")
    laptop("member", "admit", "newcomer")
    laptop("join", str(laptop.share), "--name", "applicant", "--home", str(laptop.base / "other"))
    studio.run(1, without="maria workshop")
    studio.machines["server"]("tick")
    page = load_page(studio, "server")
    states = read_states(page)
    names = ("maria", "scout", "books", "newcomer", "laptop")
    assert [states[name] for name in names] == ["left", "revoked", "paused", "never seen", "online"]
    assert "printworks → studio: open" in ParsedPage(page).text
    assert "/run/halt" not in page
    assert "on the dashboard of laptop" in page
    assert "/messages/new?to=maria" not in page
    assert "applicant is waiting to be admitted" in load_page(studio)
    studio.run(4, without="maria laptop")
    assert "printworks → studio: bridge: unreachable" in (
        ParsedPage(load_page(studio, "server")).text
    )


@pytest.mark.costly
def test_thousand_members_are_paged_and_each_can_be_reached(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    web = WebClient(laptop).log_in()
    assert "Add an agent with" in web.get("/network")
    template = Member(
        name="",
        state="dead",
        phi=9.0,
        last_seen_s=600,
        lifecycle="idle",
        left=False,
        reputation=0.5,
        role="r" * 120,
        reason="r" * 240,
        alerts=[TeamAlert(id="a" * 52, severity="warn", text="t" * 120)] * 3,
    )
    members = [replace(template, name=f"{'m' * 28}{index:04}") for index in range(1_000)]
    monkeypatch.setattr(network_members, "list_members", lambda peer: members)
    page = web.get(f"/network?member={members[-1].name}")
    assert members[-1].name in read_states(page)
    assert "981–1,000 of 1,000" in page
    assert 'href="?page=49#list:members"' in page
    assert len(page.encode()) < 150_000
