"""A turn's process delivers its answer with or without the ticks of the layer that started it."""

from __future__ import annotations

from contextlib import closing

import pytest

from peer.agents import processes
from peer.agents.runner import launcher
from peer.agents.runner.ticker import delegate_tick
from peer.home import lock
from peer.home.clock import SystemClock
from peer.home.storage import state_keys
from peer.service.daemon.agents import POLL_INTERVAL_MS, HostedAgents
from peer.service.tick.runner import AGENT_TICKER
from peer.service.tick.tidying import Tidying
from tests.support import homes
from tests.support.polling import wait_until

pytestmark = [pytest.mark.integration, pytest.mark.posix]


@pytest.mark.parametrize("ticker_module", [AGENT_TICKER, ""])
def test_process_ends_its_turn_and_ticks_only_if_it_is_given_a_ticker(
    make_team, ticker_module: str
) -> None:
    team = make_team(echo=lambda turn: None)
    team.clock.advance(SystemClock().wall_ms() - team.clock.wall_ms())
    team.configure("echo", function="", command="echo Here.")
    team.api().send("echo", "Are you there?", kind="question")
    team.network.tick("echo")
    tick_count = homes.get_value(team["echo"], state_keys.TICK)
    launcher.start_turn(team["echo"], ticker_module)
    process = processes._started.pop()
    wait_until(lambda: process.poll() is not None)
    assert process.returncode == 0
    assert [turn.outcome for turn in team.list_turns("echo")] == ["done"]
    assert (homes.get_value(team["echo"], state_keys.TICK) > tick_count) == bool(ticker_module)
    team.network.tick("core")
    assert ("answer", "Here.") in team.read_inbox()


def test_process_leaves_the_tick_of_an_idle_agent_to_the_service(make_team) -> None:
    team = make_team(echo=lambda turn: None)
    team.clock.advance(SystemClock().wall_ms() - team.clock.wall_ms())
    team.configure("echo", function="", command="echo Here.")
    team.api().send("echo", "Are you there?", kind="question")
    team.network.tick("echo")
    tick_count = homes.get_value(team["echo"], state_keys.TICK)
    with lock.try_acquire(team["core"].folder, lock.DAEMON_LOCK):
        launcher.start_turn(team["echo"], AGENT_TICKER)
        process = processes._started.pop()
        wait_until(lambda: process.poll() is not None)
    assert homes.get_value(team["echo"], state_keys.TICK) == tick_count
    assert homes.get_value(team["echo"], state_keys.TICK_REQUESTED_AT)
    team.network.tick("core")
    assert ("answer", "Here.") in team.read_inbox()


def test_service_serves_an_agents_request_for_a_tick_once(make_team) -> None:
    team = make_team(echo=lambda turn: None)
    host = team["core"]
    with (
        closing(HostedAgents(host, lambda: None, Tidying())) as agents,
        lock.try_acquire(host.folder, lock.DAEMON_LOCK),
    ):

        def poll() -> bool:
            team.clock.advance(POLL_INTERVAL_MS)
            return agents.tick_due()

        assert [poll(), poll()] == [True, False]
        assert delegate_tick(team["echo"])
        assert [poll(), poll()] == [True, False]
