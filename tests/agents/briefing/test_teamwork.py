"""Agents see each other's work and records."""

from __future__ import annotations

import pytest

from peer import Turn
from soma_protocol.errors import UsageError
from tests.support.agents.turn_helpers import rest
from tests.support.turns import OWNER, Team


def wake(team: Team, name: str) -> None:
    team.api().send(name, "Hello.")
    team.run()


@pytest.mark.costly
def test_teammate_sees_unannounced_work_but_not_the_text_of_its_messages(make_team) -> None:
    """TEAM-1."""
    team = make_team(
        busy=lambda turn: turn.ask("slow", "The secret plan?"),
        slow=lambda turn: turn.ask(OWNER, "The secret date?"),
        reader=rest,
    )
    team.api().send("busy", "The secret price?", kind="question")
    team.run(2)
    wake(team, "reader")
    work = {row["name"]: row["work"] for row in team.briefings["reader"][-1].team}
    assert OWNER in work["busy"]
    assert "slow" in work["busy"]
    assert "busy" in work["slow"]
    assert "secret" not in team.prompts["reader"][-1]


@pytest.mark.costly
def test_record_counts_ratings_by_topic_and_raises_the_reputation(make_team) -> None:
    def rate_all(turn: Turn) -> None:
        for insight in turn.briefing.insights:
            turn.rate(insight["id"], "helped")

    team = make_team(
        expert=lambda turn: turn.share("Birch charges 14 euros.", topics=["prices"]), user=rate_all
    )
    for name in ("expert", "user", "user"):
        wake(team, name)
    before, after = (briefing.team[0] for briefing in team.briefings["user"])
    assert [(row["topic"], row["helped"]) for row in after["record"]] == [("prices", 1)]
    assert after["reputation"] > before["reputation"]


def test_agent_sees_and_resolves_only_its_own_alerts(make_team) -> None:
    raised: list[str] = []

    def watch(turn: Turn) -> None:
        for alert in turn.briefing.open_alerts:
            turn.resolve_alert(alert.id)
        if not raised:
            raised.append(turn.alert("The boiler is off.", "warn"))

    team = make_team(watcher=watch, other=rest)
    for name in ("watcher", "other"):
        wake(team, name)
    assert list(team.briefings["other"][-1].open_alerts) == []
    with pytest.raises(UsageError):
        team.api("other").alert(resolve=raised[0])
    for _ in range(2):
        wake(team, "watcher")
    listed = [[alert.id for alert in each.open_alerts] for each in team.briefings["watcher"]]
    assert listed == [[], raised, []]
