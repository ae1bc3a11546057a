"""Votes and clusters in the briefing, the status and the dashboard."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer.extensions.collective.operations import charter as votes
from peer.extensions.collective.regions.report import ClusterStatus
from peer.extensions.collective.web.pages import draw_clusters
from peer.interfaces.views.briefing import build_briefing
from tests.support.agent_machines import Machine
from tests.support.governance.votes import cast_votes, propose_value
from tests.support.network import make_trusting_network
from tests.support.views import assert_is_legible, assert_views_agree
from tests.support.web_client import ParsedPage, WebClient

HOSTILE = '"><img src=x onerror=alert(1)>'


@pytest.mark.costly
def test_every_view_shows_an_open_vote() -> None:
    network = make_trusting_network()
    propose_value(network, "core", "slow")
    network.run_rounds()
    assert_views_agree(network.peers["scout"], "vote")


def test_restart_briefing_lists_a_proposal_until_the_peer_has_voted_on_it() -> None:
    network = make_trusting_network()
    proposal_id = propose_value(network, "scout", "fast")
    network.run_rounds()
    assert "open for your vote" in build_briefing(network.peers["core"])
    cast_votes(network, ["core"], proposal_id)
    assert "open for your vote" not in build_briefing(network.peers["core"])


@pytest.mark.integration
def test_steward_vetoes_a_proposal_of_an_agent_on_the_opening_page(tmp_path: Path) -> None:
    laptop = Machine(tmp_path)
    laptop("init", "share", "--as", "kay", "--no-passphrase", "--every", "never")
    laptop.add_agent("research")
    laptop.add_agent("writing")
    laptop("tick")
    laptop("charter", "vote", "propose", "pace", HOSTILE, "--reason", HOSTILE, "--as", "research")
    laptop("tick")
    web = WebClient(laptop).log_in()
    [vote] = laptop("charter", "vote", "list", "--json").json
    path = f"/approvals/{vote['id']}/deny"
    page = web.get("/")
    assert ParsedPage(page).active_content == []
    assert path not in web.post(path, form=web.find_form_id(page, path), text="Too slow.")
    with web.site.open_peer() as peer:
        assert [vote.state for vote in votes.list_votes(peer.local, everything=True)] == ["vetoed"]


@pytest.mark.integration
def test_opening_page_reaches_every_vote(tmp_path: Path) -> None:
    laptop = Machine(tmp_path)
    laptop("init", "share", "--as", "kay", "--no-passphrase", "--every", "never")
    laptop.add_agent("research")
    laptop.add_agent("writing")
    laptop("tick")
    for number in range(6):
        laptop("charter", "vote", "propose", f"pace-{number}", "slow", "--as", "research")
    laptop("tick")
    web = WebClient(laptop).log_in()
    first, second = web.get("/"), web.get("/?votes=2")
    assert "1–5 of 6" in first
    listed = re.findall(r'<li id="vote-(\w+)"', first + second)
    assert sorted(listed) == sorted(
        vote["id"] for vote in laptop("charter", "vote", "list", "--json").json
    )


@pytest.mark.costly
def test_each_link_of_a_mesh_is_drawn_once_and_a_one_sided_link_is_dashed() -> None:
    names = ("lab", "north", "south")
    clusters = [
        ClusterStatus("far", "missing", via=("south",)),
        ClusterStatus("lab", "local", links=names[1:]),
        ClusterStatus("north", "current", links=names[::2]),
        ClusterStatus("south", "current", links=(*names[:2], "far")),
    ]
    drawing = draw_clusters([cluster.to_json() for cluster in clusters])
    assert_is_legible(drawing)
    assert sorted(tone for tone, _ in drawing.arrows) == ["", "", "", "faint"]
    columns = {box.label: box.x for box in drawing.boxes}
    assert columns["lab"] < columns["north"] == columns["south"] < columns["far"]
