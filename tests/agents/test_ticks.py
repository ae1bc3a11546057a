"""One tick of a host serves all of its agents, and skips most of the idle ones."""

from __future__ import annotations

from collections import Counter

import pytest

from peer.home.storage import state_keys
from peer.service.tick import runner
from peer.service.tick.agents import tick_unattended_agents, tick_with_agents
from peer.service.tick.runner import IDLE_AGENTS_PER_TICK
from soma_registry.layout import ticket_file_path
from tests.support import homes
from tests.support.turns import Team

NAMES = tuple(f"agent{number}" for number in range(2 * IDLE_AGENTS_PER_TICK))


def run_job(team: Team, step_ms: int, *, only_busy: bool = False) -> set[str]:
    """Run the host's scheduled job, and return the names of the agents that it has ticked."""
    before = {name: homes.get_value(team[name], state_keys.TICK) for name in NAMES}
    team.clock.advance(step_ms)
    (tick_unattended_agents if only_busy else tick_with_agents)(team["core"])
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
    # An invitation's admission stays in the folder, and is no reason for a tick.
    team["core"].raw_share.write(ticket_file_path("admission", "ticket", b"{}"), b"{}")
    assert run_job(team, 1_000, only_busy=True) == set()
    team.api().send("agent1", "Hello.")
    assert run_job(team, 1_000, only_busy=True) == {"agent1"}
    team.api().alert("The site is down.", severity="critical")
    assert run_job(team, 1_000, only_busy=True) == set(NAMES)
