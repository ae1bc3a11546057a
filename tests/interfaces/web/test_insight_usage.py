"""The owner sees which agents were shown an insight, and how they rated it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.interfaces.views.insight_usage import list_shown_ids
from peer.knowledge.insights.curation.usage import InsightUsage
from tests.support.agent_machines import Machine, create_laptop
from tests.support.copies import Shop
from tests.support.turns import Team
from tests.support.web_client import WebClient

pytestmark = pytest.mark.costly

FACT = "The boiler of the flat is reset with the red button."
QUESTION = "How is the boiler of the flat reset?"


@pytest.fixture
def team(tmp_path: Path) -> Iterator[Team]:
    with closing(Team(tmp_path, cleaner=lambda turn: None, clerk=lambda turn: None)) as team:
        yield team


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    with closing(Shop(create_laptop(tmp_path, monkeypatch))) as shop:
        shop.tick()
        yield shop


def ask(team: Team, name: str, function: Any = lambda turn: None) -> None:
    team.functions[name] = function
    team.api().send(name, QUESTION)
    team.run(2)


def share_fact(team: Team) -> str:
    ids: list[str] = []
    ask(team, "cleaner", lambda turn: ids.append(turn.share(FACT)))
    return ids[0]


def get_usage(team: Team, insight_id: str) -> InsightUsage:
    usage = team.api().why(insight_id).usage
    assert usage is not None
    return usage


def show_usage(machine: Machine, insight_id: str) -> Any:
    return machine("knowledge", "show", insight_id, "--json").json["usage"]


def test_briefings_and_searches_of_other_agents_are_counted(team: Team) -> None:
    insight_id = share_fact(team)

    def search(turn: Turn) -> None:
        assert insight_id in [hit.id for hit in turn.search("boiler")]

    ask(team, "cleaner", search)
    assert get_usage(team, insight_id) == InsightUsage((), ("clerk",), ())
    assert list_shown_ids(team["core"]) == []
    ask(team, "clerk", search)
    ask(team, "clerk", lambda turn: turn.rate(insight_id, "outdated", "It has a new boiler."))
    team.api("clerk").recall("boiler")  # The owner searches, not the agent.
    [reader] = get_usage(team, insight_id).readers
    assert (reader.name, reader.briefings, reader.searches) == ("clerk", 2, 1)
    assert (reader.verdict, reader.reason) == ("outdated", "It has a new boiler.")
    assert list_shown_ids(team["core"]) == [insight_id]


def test_agent_is_not_told_the_usage_of_an_insight(team: Team) -> None:
    assert team.api("clerk").why(share_fact(team)).usage is None


def test_insight_keeps_its_usage_when_republished_with_the_same_text(team: Team) -> None:
    [first_id] = team.api().share(FACT).ids
    ask(team, "clerk", lambda turn: turn.rate(first_id, "helped"))
    [same_id] = team.api().share(FACT, supersedes=[first_id], topics=["flat"]).ids
    [other_id] = team.api().share("The boiler resets itself.", supersedes=[same_id]).ids
    [reader] = get_usage(team, same_id).readers
    assert (reader.briefings, reader.verdict) == (1, "helped")
    assert get_usage(team, other_id).readers == ()


def test_counts_reach_the_owners_other_machine_but_not_another_owner(shop: Shop) -> None:
    colleague = shop.laptop.invite("colleague")
    [insight_id] = Peer.from_local(shop.kay).share(FACT).ids
    shop.tick()
    colleague("tick")
    assert show_usage(colleague, insight_id) == {
        "readers": [],
        "counted": [],
        "uncounted": ["clerk"],
    }
    shop.ask(QUESTION, lambda turn: turn.rate(insight_id, "wrong", "It is <blue>."))
    shop.tick()
    colleague("tick")
    [reader] = show_usage(shop.laptop, insight_id)["readers"]
    assert (reader["briefings"], reader["searches"], reader["verdict"]) == (1, 0, "wrong")
    [reader] = show_usage(colleague, insight_id)["readers"]
    assert (reader["briefings"], reader["verdict"]) == (None, "wrong")
    for machine, name in ((shop.laptop, "kay"), (colleague, "colleague")):
        web = WebClient(machine, name).log_in()
        for path in ("/knowledge", f"/knowledge/{insight_id}"):
            page = web.get(path)
            assert "<b>clerk</b>" in page
            assert "It is &lt;blue&gt;." in page
        is_listed = f"/knowledge/{insight_id}" in web.get("/knowledge?view=shown")
        assert is_listed == (name == "kay")
