"""Run one turn of a simulated agent's real engine, through the runner of real turns.

The engine's tools and calls run in threads of this process, each of which opens the agent's
database. Their peer has the simulated clock and folder but no directory, so it has no secret and
starts no process. Only the runner sees a directory, for the turn's files. The host has the real
clock, which timeouts, prices and subscriptions need.

During the turn, the agent lacks every grant that reaches a real service or file. It has them again
between turns, because they decide whose messages it hears.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial

from peer.agents.connections.calls import ConnectionClient
from peer.agents.connections.clients import open_client
from peer.agents.connections.gateway import Gateway
from peer.agents.definition.config import (
    AgentConfig,
    Connection,
    load_agent_config,
    save_agent_config,
)
from peer.agents.runner.context import RunningTurn
from peer.agents.runner.engine.run import run_engines
from peer.agents.runner.launcher import get_turn_folder, write_briefing
from peer.agents.runner.restricted import RestrictedRun
from peer.agents.turns.store import TurnRecord, TurnResult
from peer.engines.environment import use_user_environment
from peer.home.clock import SystemEntropy
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.database import Database
from peer.home.text import format_exact_duration
from peer.simulation.stand_ins import SimulatedServices
from soma_protocol.errors import SomaError
from soma_protocol.records import replace

# The field of each grant that an engine lacks in a simulation, by its key in `agent.toml`.
WITHHELD_GRANTS = {
    "hosts": "hosts",
    "ports": "ports",
    "packages": "packages",
    "web": "reads_web",
    "read": "read_folders",
    "write": "write_folders",
    "repos": "repositories",
}
# Claude Code and Codex add the real date to the prompt, and have no setting for it.
_CLOCK_NOTICE = "This machine's clock is wrong. Use only the date and time of this briefing."


class _SimulatedGateway(Gateway):
    """A gateway whose calls reach only stand-ins."""

    def __init__(self, turn: _SimulatedRun, services: SimulatedServices) -> None:
        super().__init__(turn.peer, turn.id, turn.config.connections)
        self._turn = turn
        self._services = services

    def open_thread_client(self, connection: Connection, stack: ExitStack) -> ConnectionClient:
        agent = self._turn.reopen_agent()
        stack.enter_context(closing(agent.home))
        return open_client(agent, connection, partial(self._services.open_transport, agent))


class _SimulatedRun(RunningTurn):
    """A running turn that only its timeout and its budget interrupt."""

    reopen_agent: Callable[[], LocalPeer]

    def __init__(
        self,
        agent: LocalPeer,
        host: LocalPeer,
        turn_id: int,
        services: SimulatedServices | None,
    ) -> None:
        # Seeded numbers would repeat between threads, and make the gateway's token predictable.
        agent = replace(agent, entropy=SystemEntropy(), cached_blobs=agent.blobs)
        super().__init__(replace(agent, folder=os.path.dirname(agent.home.db.path)), host, turn_id)
        self.reopen_agent = partial(_reopen_agent, agent)
        self._services = services
        self._deadline_ms = host.clock.monotonic_ms() + self.config.timeout_ms

    @contextmanager
    def prepare(self) -> Iterator[None]:
        with ExitStack() as stack:
            if self._services is not None:
                self.gateway = _SimulatedGateway(self, self._services)
                stack.enter_context(self.gateway.serve(self.folder, self.inputs))
            yield

    def read_briefing(self) -> str:
        return f"{super().read_briefing()}\n\n{_CLOCK_NOTICE}"

    def publish_steps(self, *, is_last: bool = False) -> None:
        """Report nothing, because a simulated owner opens no chat."""

    def check_interrupt(self) -> TurnResult | None:
        if self.host.clock.monotonic_ms() <= self._deadline_ms:
            return None
        limit = format_exact_duration(self.config.timeout_ms)
        return TurnResult(error=f"it took longer than its --timeout of {limit}")


class _SimulatedRestrictedRun(RestrictedRun, _SimulatedRun):
    """A simulated turn that answers a linked cluster."""


def _reopen_agent(agent: LocalPeer) -> LocalPeer:
    return replace(agent, home=Home(Database(agent.home.db.path)))


def withhold_grants(config: AgentConfig, *, is_unconfined: bool) -> AgentConfig:
    """Return a configuration without the `WITHHELD_GRANTS`, and with or without a sandbox."""
    default = AgentConfig(directory="")
    fields = {name: getattr(default, name) for name in WITHHELD_GRANTS.values()}
    return replace(config, is_unconfined=is_unconfined, **fields)


def run_engine_turn(
    agent: LocalPeer,
    host: LocalPeer,
    turn: TurnRecord,
    services: SimulatedServices | None,
    *,
    max_micro_usd: int | None,
    is_unconfined: bool,
) -> TurnResult:
    """Run the engine for a turn that has begun, and return the result with which to end it.

    Args:
        agent: The agent, whose database is a file in a directory of its own.
        host: The peer with the user's engine settings.
        turn: The turn.
        services: The stand-ins of its connections, if it has any.
        max_micro_usd: As in `RunningTurn`.
        is_unconfined: Whether the engine runs without the sandbox.
    """
    config = load_agent_config(agent.home)
    _store_config(agent, withhold_grants(config, is_unconfined=is_unconfined))
    try:
        folder = os.path.dirname(agent.home.db.path)
        write_briefing(agent, turn, get_turn_folder(folder, turn.id))
        run_class = _SimulatedRestrictedRun if turn.is_restricted else _SimulatedRun
        run = run_class(agent, host, turn.id, services)
        run.max_micro_usd = max_micro_usd
        with use_user_environment(host, ""), run.prepare():
            return run_engines(run)
    except (OSError, SomaError) as error:
        return TurnResult(error=f"cannot start: {error}", is_unavailable=True)
    finally:
        _store_config(agent, config)


def _store_config(agent: LocalPeer, config: AgentConfig) -> None:
    with agent.home.transaction(durable=False):
        save_agent_config(agent.home, config)
