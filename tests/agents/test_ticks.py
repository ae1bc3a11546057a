"""One tick of a host serves all of its agents, and skips most of the idle ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any
from unittest.mock import patch

import pytest

from peer.bus.delivery.write_heartbeat import publish_current_heartbeat
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.service.daemon.agents import HostedAgents
from peer.service.tick import runner
from peer.service.tick.agents import share_heartbeats, tick_agents
from peer.service.tick.hosts import tick_peer
from peer.service.tick.runner import IDLE_AGENTS_PER_TICK
from soma_registry.folder import FolderShare
from soma_registry.layout import heartbeat_path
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


@pytest.fixture
def hosted_team(make_team, monkeypatch) -> Team:
    monkeypatch.setattr("peer.agents.runner.launcher.start_turn", lambda *_: None)
    monkeypatch.setattr(runner, "_start_background_work", lambda tick: None)
    team: Team = make_team(**dict.fromkeys(NAMES, lambda turn: None))
    return team


def count_heartbeat_reads(team: Team, tick: Callable[[], object]) -> Counter[str]:
    """Return how often `tick` reads each peer's heartbeat, apart from checks for clones."""
    reads = Counter[str]()
    read_many = FolderShare.read_many

    def read_and_count(share: FolderShare, paths: Sequence[str], *arguments: Any) -> Any:
        reads.update(name for name in team.network.names if heartbeat_path(name) in paths)
        return read_many(share, paths, *arguments)

    with patch.object(FolderShare, "read_many", read_and_count):
        tick()
    return reads


@pytest.mark.costly
def test_job_reads_a_heartbeat_again_only_after_replacing_it(hosted_team: Team) -> None:
    team = hosted_team
    team["core"].next_tick_ms = 5 * 60_000
    run_job(team, 0)
    run_job(team, 0)
    before = {name: homes.get_value(team[name], state_keys.TICK) for name in NAMES}
    reads = count_heartbeat_reads(team, lambda: tick_peer(team["core"]))
    idle = [name for name in NAMES if homes.get_value(team[name], state_keys.TICK) == before[name]]
    assert [reads[name] for name in idle] == [1] * IDLE_AGENTS_PER_TICK
    assert max(reads.values()) <= 2
    assert team["core"].heartbeat_cache is None


@pytest.mark.costly
def test_service_reads_a_heartbeat_once_for_each_round_of_its_agents(hosted_team: Team) -> None:
    with closing(HostedAgents(hosted_team["core"], lambda: None)) as agents:
        for _ in range(2):
            assert count_heartbeat_reads(hosted_team, agents.tick_due)["core"] == 1
            agents.schedule_all()


@pytest.mark.costly
def test_agent_whose_tick_was_requested_reads_the_heartbeats_afresh(hosted_team: Team) -> None:
    team = hosted_team
    team.clock.advance(1_000)
    for name in NAMES:
        homes.set_value(team[name], state_keys.TICK_REQUESTED_AT, team.clock.wall_ms())
    with closing(HostedAgents(team["core"], lambda: None)) as agents:
        assert count_heartbeat_reads(team, agents.tick_due)["core"] == len(NAMES)


@pytest.mark.costly
def test_agents_see_the_heartbeat_that_a_sibling_wrote_in_the_same_round(hosted_team: Team) -> None:
    team = hosted_team
    reader, writer = team["agent0"], team["agent1"]
    with share_heartbeats(team["core"], [reader, writer]):
        team.network.tick("agent0")
        seq = publish_current_heartbeat(writer, halted=False)
        team.network.tick("agent0")
    assert homes.get_neighbours(reader)["agent1"].seq == seq
