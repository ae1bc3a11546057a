"""The agents of one machine share its slots, and their owner may read on another machine."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.agents.runner import launcher
from peer.agents.runner.launcher import start_turn
from tests.support.agent_machines import create_laptop

pytestmark = pytest.mark.costly


def test_oldest_cause_gets_the_free_slot(make_team, monkeypatch: pytest.MonkeyPatch) -> None:
    started = []
    monkeypatch.setattr(launcher, "_launch", lambda peer, *_: started.append(peer.name))
    team = make_team(early=lambda turn: None, late=lambda turn: None)
    monkeypatch.setattr(launcher, "MAX_RUNNING_TURNS", 0)
    for name in ("early", "late"):
        team.clock.advance(1_000)
        team.api().send(name, "Go.")
        team.network.tick(name)
        start_turn(team[name])
    monkeypatch.setattr(launcher, "MAX_RUNNING_TURNS", 1)
    start_turn(team["late"])
    start_turn(team["early"])
    assert started == ["early"]


def test_first_machine_sees_the_backlog_and_gets_the_reports_of_a_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    laptop = create_laptop(tmp_path, monkeypatch)
    server = laptop.invite("server", "--mine")
    (server.base / "books").mkdir()
    (server.base / "books/agent.toml").write_text('[routines.sales]\ntext = "Report the sales."\n')
    server.add_agent("books")
    laptop("member", "admit", "books")
    laptop("send", "books", "How much?", "--kind", "question")
    server("tick")
    laptop("tick")
    [agent] = laptop("status", "--json").json["agents"]
    assert (agent["waiting_messages"], agent["open_questions"]) == (1, 1)
    server("agent", "run", "books", "sales")
    for _ in range(2):
        server.take_turn("books")
    assert [message["kind"] for message in laptop("inbox", "--json").json] == ["answer", "note"]
    server("tick")
    assert server("inbox", "--json").json == laptop("inbox", "--json").json


def test_repeated_direct_alert_is_one_problem(make_team) -> None:
    team = make_team(monitor=lambda turn: None)
    for _ in range(2):
        team.api("monitor").send("core", "The shop is down.", kind="alert")
        team.run()
    assert [item.kind for item in team.api().action_items()].count("message") == 1
