"""Tests of the dashboard's opening page and of the agents' conversations, on two machines."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.interfaces.web.models import PageRequest
from peer.interfaces.web.server import POLL_INTERVAL_S, stream_changes
from peer.interfaces.web.team import build_team_page
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.web_client import ParsedPage, WebClient

HOSTILE = '"><img src=x onerror=alert(1)>'


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = create_laptop(tmp_path, monkeypatch)
    machine.add_agent("research", "--role", HOSTILE)
    machine.add_agent("writing")
    return machine


def take_turn(machine: Machine, name: str, function: TurnFunction, micro_usd: int = 0) -> None:
    """Let an agent take its due turn, and publish the result."""
    machine("tick")
    with machine.open(name) as agent:
        assert run_turn_in_process(agent, function, Peer.from_local)
        homes.charge_last_turn(agent, "stub", 1, micro_usd)
    machine("tick")


def ask_research(turn: Turn) -> str:
    turn.ask("research", HOSTILE)
    return HOSTILE


@pytest.mark.costly
def test_turn_without_a_reply_shows_no_reserved_word(laptop: Machine) -> None:
    laptop("send", "writing", "The shop opens at nine.")
    take_turn(laptop, "writing", lambda _: "NO_REPLY")
    page = WebClient(laptop).log_in().get("/")
    assert ("1 of 2 agents worked" in page, "NO_REPLY" in page) == (True, False)


@pytest.mark.costly
def test_opening_page_agrees_with_status_about_the_agents_of_both_machines(laptop: Machine) -> None:
    server = laptop.invite("server", "--mine")
    server.add_agent("backup", "--role", "Checks the backups")
    laptop("member", "admit", "backup")
    server("tick")
    laptop("charter", "goal", "add", "grow", "Reach 1,000 subscribers.")
    laptop("charter", "value", "add", "consent", "Never buy address lists.")
    laptop("send", "backup", "Is the backup complete?")
    take_turn(server, "backup", lambda turn: "It is.", 250_000)
    laptop("send", "writing", "Draft the newsletter.")
    take_turn(laptop, "writing", ask_research, 1_000_000)

    web = WebClient(laptop).log_in()
    team = load_team(web)
    status = laptop("status", "--json").json
    for shown, printed in zip(team["agents"], status["agents"], strict=True):
        assert {field: shown[field] for field in printed} == printed
    assert [(row["name"], row["machine"], row["daily_cost"]) for row in team["agents"]] == [
        ("backup", "server", 0.25),
        ("research", "kay", 0),
        ("writing", "kay", 1),
    ]
    assert [goal["text"] for goal in status["goals"]] == ["Reach 1,000 subscribers."]
    page = web.get("/")
    for text in ("$1.25", "Checks the backups", "Reach 1,000 subscribers.", "Never buy address"):
        assert text in ParsedPage(page).text
    assert 'id="work"' not in page, "there are no tasks"
    for path in ("/", "/agents/research", "/agents/writing", "/agents/backup"):
        assert ParsedPage(web.get(path)).active_content == []
    assert "It is." in web.get("/agents/backup")
    web.get("/requests?agent=server", 404)
    web.get("/agents/server", 404)


def load_team(web: WebClient) -> Any:
    with web.site.open_peer() as peer:
        return build_team_page(peer, PageRequest({}, {})).values["team"]


@pytest.mark.costly
def test_owner_reads_mail_between_agents_without_taking_it_from_them(laptop: Machine) -> None:
    """WEB-10."""
    laptop("send", "writing", "Draft a line.")
    take_turn(laptop, "writing", ask_research)
    laptop("send", "research", "A note.", "--as", "writing")
    laptop("tick")
    web = WebClient(laptop).log_in()
    ids = {node.request.title: node.request.id for node in load_team(web)["listing"]["nodes"]}
    assert ids.keys() == {"A note.", "Draft a line."}
    for title, text in (("A note.", "A note."), ("Draft a line.", HOSTILE)):
        page = ParsedPage(web.get(f"/requests/{ids[title]}"))
        assert text in page.text
        assert page.active_content == []
    assert len(laptop("inbox", "--as", "research", "--json").json) == 2
    assert [laptop.take_turn("research") for _ in range(2)] == [[HOSTILE], ["A note."]]
    laptop("join", str(laptop.share), "--name", "guest", "--every", "never")
    laptop("member", "admit", "guest")
    WebClient(laptop, "guest").log_in().get("/requests?agent=research", 404)
    WebClient(laptop, "guest").log_in().get(f"/requests/{ids['A note.']}", 404)
    web.get("/requests?agent=guest", 404)


@pytest.mark.costly
def test_event_stream_reports_a_turn_of_an_agent_but_not_a_page_view(laptop: Machine) -> None:
    laptop("send", "writing", "Draft a line.")
    laptop("tick")
    web = WebClient(laptop).log_in()
    web.get("/")

    async def listen() -> None:
        changes = stream_changes(web.site.folder, "/", lambda: False)
        await anext(changes)
        waiting = asyncio.ensure_future(anext(changes))
        for path in ("/", "/requests", "/agents/writing"):
            web.get(path)
        await asyncio.sleep(2 * POLL_INTERVAL_S)
        assert not waiting.done()
        with laptop.open("writing") as agent:
            assert run_turn_in_process(agent, lambda turn: "Done.", Peer.from_local)
        assert await asyncio.wait_for(waiting, 30)

    asyncio.run(listen())


@pytest.mark.integration
def test_value_without_an_id_is_removed_alone(laptop: Machine) -> None:
    (draft := laptop.base / "charter.toml").write_text('values = ["Be kind.", "Be brief."]\n')
    laptop("charter", "sign", str(draft))
    web = WebClient(laptop).log_in()
    ids = re.findall(r'name="id" value="(value-\w+)"', web.get("/"))
    assert len(ids) == 2
    page = web.post("/run/charter/value/retire", id=ids[0], next="/")
    assert ("Be kind." in page, "Be brief." in page) == (True, False)
