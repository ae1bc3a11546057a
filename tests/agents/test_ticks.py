"""One tick of a host serves all of its agents, and skips most of the idle ones."""

from __future__ import annotations

from collections import Counter

import pytest

from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.service.tick import runner
from peer.service.tick.agents import tick_agents
from peer.service.tick.runner import IDLE_AGENTS_PER_TICK
from tests.support import homes
from tests.support.turns import Team

NAMES = tuple(f"agent{number}" for number in range(2 * IDLE_AGENTS_PER_TICK))


def run_job(team: Team, step_ms: int, max_idle_ticks: int = IDLE_AGENTS_PER_TICK) -> set[str]:
    """Run the host's scheduled job, and return the names of the agents that it has ticked."""
    before = {name: homes.get_value(team[name], state_keys.TICK) for name in NAMES}
    team.clock.advance(step_ms)
    tick_agents(team["core"], TickReport("core"), max_idle_ticks)
    team.network.tick("core")
    return {name for name in NAMES if homes.get_value(team[name], state_keys.TICK) > before[name]}


@pytest.mark.costly
def test_idle_agents_take_turns_and_one_with_news_is_always_ticked(make_team, monkeypatch) -> None:
    monkeypatch.setattr("peer.agents.runner.launcher.start_turn", lambda *_: None)
    monkeypatch.setattr(runner, "_start_background_work", lambda tick: None)
    team = make_team(**dict.fromkeys(NAMES, lambda turn: None))
    interval_ms = team["core"].next_tick_ms = 5 * 60_000
    run_job(team, 0)
    run_job(team, interval_ms)
    jobs = [run_job(team, interval_ms) for _ in range(4)]
    assert Counter(name for job in jobs for name in job) == dict.fromkeys(NAMES, 2)
    assert {row.state for row in team.api().peers()} == {"alive"}
    assert run_job(team, 1_000, 0) == set()
    team.api().send("agent1", "Hello.")
    assert run_job(team, 1_000, 0) == {"agent1"}
    team.api().alert("The site is down.", severity="critical")
    assert run_job(team, 1_000, 0) == set(NAMES)
