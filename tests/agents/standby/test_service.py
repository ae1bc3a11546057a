"""The service takes over and steps down without waiting for its next scheduled tick."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

import pytest

from peer.agents.connections.states import SENDER_LOCK
from peer.agents.identities import lock_agents
from peer.agents.runner.launcher import has_due_process
from peer.home import lock
from peer.service.daemon.loop import DaemonLoop
from peer.service.daemon.watcher import NullNotifier
from tests.support.agent_machines import Machine
from tests.support.moves import list_served
from tests.support.standbys import Office, has_agent

pytestmark = pytest.mark.integration
STEP_MS = 10_000


class Steps:
    """A waiter that shifts the clock, and takes the next step of a test after each `STEP_MS`."""

    def __init__(self, office: Office, steps: list[Callable[[], object]]) -> None:
        self.steps = steps
        self._office = office
        self._waited_ms = 0

    def wait(self, ms: int) -> None:
        self._office.offset_ms += ms
        self._waited_ms += ms
        if self._waited_ms >= STEP_MS:
            self._waited_ms = 0
            self.steps.pop(0)()

    def wake(self) -> None:
        """Do nothing, because no other thread is waiting."""


def serve(office: Office, machine: Machine, *steps: Callable[[], object]) -> None:
    """Run a machine's service, whose schedule has no tick soon, until some time after the steps."""
    machine("config", "set", "schedule.cron", "300d")
    waiter = Steps(office, [*steps, lambda: None])
    with machine.open(machine.base.name) as peer:
        DaemonLoop(
            peer,
            waiter,
            NullNotifier(),
            scan_interval_ms=1_000,
            should_stop=lambda: not waiter.steps,
            emit=lambda *_, **__: None,
        ).run()


def take_over(office: Office) -> None:
    office.ask("One.")
    office.pass_ticks(3, office.laptop, office.mini)
    assert has_agent(office.mini)


def test_host_steps_down_as_soon_as_the_term_arrives(prepared):
    """STANDBY-6."""
    take_over(prepared)
    [term] = prepared.laptop.share.glob("charter/term.*")
    hidden = term.rename(prepared.laptop.base / term.name)

    def deliver_term() -> None:
        assert has_agent(prepared.server)
        hidden.rename(term)

    serve(prepared, prepared.server, deliver_term)
    assert not has_agent(prepared.server)


def test_host_steps_down_as_soon_as_a_running_call_has_ended(prepared):
    """STANDBY-6."""
    take_over(prepared)
    [folder] = prepared.server.home.glob("peers/books.*")
    with ExitStack() as call:
        assert call.enter_context(lock.try_acquire(str(folder), SENDER_LOCK))

        def end_call() -> None:
            assert has_agent(prepared.server)
            call.close()

        serve(prepared, prepared.server, end_call)
    assert not has_agent(prepared.server)


def test_message_for_the_agent_of_a_dead_host_starts_the_takeover(prepared, monkeypatch):
    """STANDBY-3."""
    prepared.pass_ticks(4, prepared.laptop, prepared.mini)
    started = []
    monkeypatch.setattr(
        "peer.agents.runner.launcher.start_turn",
        lambda agent, _: started.append(has_due_process(agent)),
    )

    def ask() -> None:
        assert not has_agent(prepared.mini)
        prepared.ask("One.")

    serve(prepared, prepared.mini, ask, lambda: prepared.laptop("tick"))
    assert any(started)
    assert list_served(prepared.mini) == ["One."]


def test_tick_does_not_wait_for_a_command_that_changes_the_agents(prepared, monkeypatch):
    """STANDBY-6: the command may itself be waiting for an agent's lock that the service holds."""
    take_over(prepared)
    monkeypatch.setattr("peer.home.lock._MAX_ATTEMPTS", 2)
    with prepared.server.open("server") as host, lock_agents(host):
        assert "holds the lock" not in prepared.server("tick", "--json").stdout
    assert has_agent(prepared.server)
    prepared.server("tick")
    assert not has_agent(prepared.server)
