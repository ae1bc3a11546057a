"""The state of a running turn, which all runners share."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import TYPE_CHECKING

from peer.agents.connections.states import format_call
from peer.agents.definition.config import load_agent_config
from peer.agents.runner import launcher
from peer.agents.runner.identity import build_turn_variables
from peer.agents.runner.launcher import INPUTS_FOLDER
from peer.agents.runner.ticker import delegate_tick, load_ticker
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.limits import PAUSED_BY_USER
from peer.agents.turns.store import CANCELLED, TurnResult, TurnStore
from peer.home import lock
from peer.home.agent_facts import is_agent_home
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import TaskProcess
from peer.home.storage import state_keys
from peer.home.storage.paths import open_private
from peer.home.text import format_exact_duration
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import read_local_documents
from soma_protocol.errors import SomaError

if TYPE_CHECKING:
    from peer.agents.connections.gateway import Gateway
    from peer.agents.definition.paths import GrantedFolders
    from peer.agents.live.steering import Steering
    from peer.agents.live.steps import StepReporter

POLL_INTERVAL_S = 0.5
MAX_LOG_BYTES = 2_000_000
_CHECK_INTERVAL_MS = 1_000
_FIRST_TICK_MS = 2_000  # A longer turn announces that the agent is busy.
_FETCH_INTERVAL_MS = 5_000


class RunningTurn:
    """A turn whose runner is about to start or is running.

    Attributes:
        peer: The agent.
        host: The peer whose settings, logins and recorded environment the runner uses.
        config: The agent's configuration when the turn began.
        id: The turn's id.
        folder: The turn's private directory.
        inputs: The directory with the attachments of its messages.
        gateway: The gateway of its connections while it runs, or None if it has none.
        variables: The environment variables with which `peer` acts as the agent.
        is_restricted: Whether it answers a linked cluster, and so must get no tool.
        max_micro_usd: A limit on its cost and charge besides the agent's budget, or None.
        reopen_agent: Opens a simulated agent for the calling thread. It is None for a real one.
    """

    is_restricted = False
    max_micro_usd: int | None = None
    reopen_agent: Callable[[], LocalPeer] | None = None

    def __init__(
        self, peer: LocalPeer, host: LocalPeer, turn_id: int, ticker_module: str = ""
    ) -> None:
        assert peer.folder is not None
        self.peer = peer
        self.host = host
        self.config = load_agent_config(peer.home)
        self.id = turn_id
        self.folder = launcher.get_turn_folder(peer.folder, turn_id)
        self.inputs = os.path.join(self.folder, launcher.INPUTS_FOLDER)
        self.variables = build_turn_variables(peer.folder, peer.identity, turn_id)
        self.gateway: Gateway | None = None
        self._started_ms = self._checked_ms = peer.clock.monotonic_ms()
        self._next_fetch_ms = self._started_ms + _FIRST_TICK_MS
        self._ticker_module = ticker_module
        self._is_announced = False
        self._log_bytes = 0

    @contextmanager
    def prepare(self) -> Iterator[None]:
        """Make the calls of the turn's runner during a block. Raise `OSError` if that fails."""
        if not self.config.connections:
            yield
            return
        from peer.agents.connections.gateway import Gateway

        self.gateway = Gateway(self.peer, self.id, self.config.connections)
        with self.gateway.serve(self.folder, os.path.join(self.folder, INPUTS_FOLDER)):
            yield

    @cached_property
    def routine_engines(self) -> tuple[str, ...]:
        """The engines of the routine that it serves, which replace the agent's, or none."""
        from peer.agents.routines.engines import find_routine_engines

        turn = self.peer.home[TurnStore].find_turn(self.id)
        return find_routine_engines(self.peer, turn.request_id) if turn else ()

    @property
    def engines(self) -> tuple[str, ...]:
        """The engines to try, in order."""
        return self.routine_engines or self.config.engines

    @cached_property
    def granted_folders(self) -> GrantedFolders:
        """The state of the folders that are granted to the agent."""
        from peer.agents.definition.paths import select_granted_folders

        granted = select_granted_folders(self.host, self.peer.name, self.config)
        if self.config.repositories and self.config.has_sandbox and not self.is_restricted:
            from peer.agents.runner.repositories import add_repositories

            add_repositories(self.peer, self.config, self.id, granted)
        return granted

    @cached_property
    def steps(self) -> StepReporter:
        """The steps for the owner's chats. Their code is loaded after the runner has started."""
        from peer.agents.live.steps import StepReporter

        return StepReporter(self.peer, self.host, self.folder)

    @cached_property
    def steering(self) -> Steering:
        """The chat messages that join the turn of an engine."""
        from peer.agents.live.steering import Steering

        return Steering(self.peer, self.folder, self.inputs)

    def publish_steps(self, *, is_last: bool = False) -> None:
        """Report the new steps to any open chat. `is_last` says that the runner has ended."""
        while self.gateway and self.gateway.unreported_calls:
            call = self.gateway.unreported_calls.popleft()
            if call.method and not self.config.engines:  # An engine's call is a use of a tool.
                self.steps.add("call", format_call(call))
        self.steps.publish(is_last=is_last)

    def read_briefing(self) -> str:
        """Return the text of the briefing."""
        with open(os.path.join(self.folder, launcher.BRIEFING_FILE), encoding="utf-8") as file:
            return file.read()

    def write_log(self, line: str) -> None:
        """Append a line to the log that `peer agent log NAME TURN` shows, up to `MAX_LOG_BYTES`."""
        if self._log_bytes > MAX_LOG_BYTES:
            return
        data = f"{line}\n".encode(errors="replace")
        self._log_bytes += len(data)
        if self._log_bytes > MAX_LOG_BYTES:
            data = b"[the rest of this log is omitted]\n"
        path = os.path.join(self.folder, launcher.LOG_FILE)
        with suppress(OSError), open(open_private(path, os.O_WRONLY | os.O_APPEND), "ab") as file:
            file.write(data)

    def check_interrupt(self) -> TurnResult | None:
        """Return a result if a timeout, halt, pause or cancellation ends the turn, or None."""
        peer = self.peer
        now_ms = peer.clock.monotonic_ms()
        if now_ms - self._started_ms > self.config.timeout_ms:
            limit = format_exact_duration(self.config.timeout_ms)
            return TurnResult(error=f"it took longer than its --timeout of {limit}")
        if now_ms - self._checked_ms < _CHECK_INTERVAL_MS:
            return None
        self._checked_ms = now_ms
        if not is_agent_home(peer.home) or peer.home.state.get(state_keys.AGENT_PAUSED_AT):
            return TurnResult(error=PAUSED_BY_USER, is_stopped=True)
        if machine := peer.home.state.get(state_keys.HANDOVER_TO):
            return TurnResult(error=f"it was stopped to move to {machine}", is_stopped=True)
        if peer.home[TurnStore].is_cancelled(self.id):
            return TurnResult(error=CANCELLED, is_stopped=True)
        with suppress(SomaError):  # The turn continues during an outage of the shared folder.
            read_local_documents(peer)
            if now_ms >= self._next_fetch_ms:
                self._next_fetch_ms = now_ms + _FETCH_INTERVAL_MS
                for hooks in list_hooks(TurnHooks):
                    hooks.follow_turn(peer, self.host)
                self._contact_folder()
            if self._ticker_module and lock.is_held(peer.folder, launcher.WAITING_LOCK):
                self._tick_teammates()
        if not get_authorization(peer).may_act:
            return TurnResult(error="it was halted or removed", is_stopped=True)
        return None

    def _tick_teammates(self) -> None:
        """Let the agents that the turn waits for take their turns, also without the service."""
        deadline_ms = self.host.clock.monotonic_ms() + _FETCH_INTERVAL_MS
        load_ticker(self._ticker_module).tick_unattended_agents(
            self.host.with_deadline(deadline_ms)
        )

    def _contact_folder(self) -> None:
        from peer.bus.delivery.between_ticks import fetch_orders

        if self._is_announced or not self._ticker_module:
            fetch_orders(self.peer)
            return
        self._is_announced = True
        if not delegate_tick(self.peer):
            ticker = load_ticker(self._ticker_module)
            deadline_ms = self.peer.clock.monotonic_ms() + _FETCH_INTERVAL_MS
            ticker.tick_agent(self.peer.with_deadline(deadline_ms))

    def follow_output(
        self, process: TaskProcess, on_line: Callable[[str], None]
    ) -> TurnResult | None:
        """Pass a process's lines to a callback, and return a result if it must be stopped early."""
        for line in process.read_lines(POLL_INTERVAL_S):
            if line is not None:
                on_line(line)
            self.publish_steps()
            if (interruption := self.check_interrupt()) is not None:
                return interruption
        return None
