"""Run a machine with agents for a week on a simulated clock.

The peers, ticks, causes, briefings and tools are the real ones. Only the runners are replaced: an
agent is a function in this process, and so is the worker that carries out its tasks.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path

from peer.api.turn import TurnFunction, run_turn_in_process
from peer.core.agent_config import HOST_FILE, AgentConfig, save_agent_config
from peer.core.clock import Clock
from peer.core.config.settings_editor import save_setting
from peer.core.local_peer import LocalPeer, open_peer
from peer.demo.fixture import DemoNetwork, OffsetClock
from peer.simulation.rng import SeededRng
from peer.stewards.admission import sign_member_changes
from peer.stewards.signing import get_roster_and_draft
from peer.storage.tasks.rows import Task
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.tick.phases import run_tick
from peer.turns.limits import pause_agent
from peer.worker.loop import run_slot
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.governance.documents import AGENT_ROLE_PREFIX
from soma_protocol.records import record, replace

DAYS = 7
HOST = "laptop"
_TICK_HOURS = 3  # A task takes this long, too.
_TASK_MICRO_USD = 200_000


@record
class SimulatedAgent:
    """An agent's function and role, and the content of its `HEARTBEAT.md`."""

    function: TurnFunction
    role: str = ""
    checklist: str = ""


@record
class _PinnedClock:
    """A clock that stays at the end of the week, so that a seed gives the same run each time."""

    end_ms: int

    def wall_ms(self) -> int:
        return self.end_ms

    def monotonic_ms(self) -> int:
        return (DAYS + 1) * DAY_MS

    def boot_id(self) -> str:
        return "week"


class Week:
    """A new network with one machine and its agents. Close it after use.

    Attributes:
        host: The user's peer.
        agents: The peers of the agents, by name.
    """

    def __init__(
        self, folder: str, seed: int, clock: Clock, agents: Mapping[str, SimulatedAgent]
    ) -> None:
        """Create the network, and add the agents with the default options.

        Args:
            folder: The directory for the home, the shared folder and the agents' directories.
            seed: Determines the keys and ids.
            clock: Gives the time at which the week ends. It is read once.
            agents: The agents by name.
        """
        os.makedirs(folder, exist_ok=True)
        self._scripts = agents
        self.network = DemoNetwork(
            os.path.join(folder, "home"),
            os.path.join(folder, "share"),
            OffsetClock(_PinnedClock(clock.wall_ms()), DAYS * DAY_MS),
            lambda name: SeededRng("entropy", seed, name),
            lambda name: None,
            names=(HOST, *agents),
        )
        self.host = self.network.peers[HOST]
        self.agents = {name: self._add_agent(name, Path(folder, "agents", name)) for name in agents}
        current, draft = get_roster_and_draft(
            self.network.signing, self.network.signing.load_catalog()
        )
        changes = {
            member.name: replace(member, roles=(AGENT_ROLE_PREFIX + HOST,))
            for member in draft.members
            if member.name in agents
        }
        sign_member_changes(self.network.signing, current, draft, changes)
        self._settle()

    def _add_agent(self, name: str, directory: Path) -> LocalPeer:
        if name not in self.network.peers:
            self.network.add_peer(name)
        script = self._scripts[name]
        directory.mkdir(parents=True)
        (directory / "HEARTBEAT.md").write_text(script.checklist, encoding="utf-8")
        peer = self.network.peers[name]
        folder = peer.folder or ""
        with closing(peer.home), peer.home.transaction():
            config = AgentConfig(directory=str(directory), role=script.role, function="simulated")
            save_agent_config(peer.home, config)
        Path(folder, HOST_FILE).write_text(Path(self.host.folder or "").name, encoding="utf-8")
        # The outcome must not depend on whether this machine has the embedding model.
        save_setting(folder, "memory.semantic", "no")
        agent = open_peer(folder, peer.identity, clock=peer.clock, entropy=peer.entropy)
        self.network.peers[name] = agent
        return agent

    def run_day(self, work: Callable[[str], AttemptOutcome] | None = None) -> None:
        """Let 24 hours pass. `work` carries out a task, given its text; without it tasks wait."""

        def run_task(host: LocalPeer, task: Task) -> AttemptOutcome:
            assert work is not None
            now_ms = host.clock.wall_ms()
            with host.home.transaction(durable=False):
                run_id = host.home.tasks.start_run(task, "scripted", "", None, now_ms)
                host.home.tasks.update_run(run_id, None, 0, _TASK_MICRO_USD)
                host.home.tasks.end_run(run_id, "", now_ms)
            return work(task.text)

        for _ in range(24 // _TICK_HOURS):
            self.network.clock.behind_ms -= _TICK_HOURS * HOUR_MS
            if work is not None:
                run_slot(self.host, 0, run_task)
            self._settle()

    def _settle(self) -> None:
        """Tick the agents and let them take their turns, until no turn has sent anything."""
        is_active = True
        while is_active:
            is_active = False
            for name, agent in self.agents.items():
                run_tick(agent)
                turn = run_turn_in_process(agent, self._scripts[name].function)
                if turn is not None and agent.home.turns.list_sent_row_ids(turn):
                    is_active = True
        run_tick(self.host)

    def count_turns(self) -> dict[str, int]:
        """Return the number of turns that each agent has taken."""
        return {name: len(agent.home.turns.list_turns()) for name, agent in self.agents.items()}

    def close(self) -> None:
        """Pause the agents, whose functions exist only in this process, and close the databases."""
        for agent in self.agents.values():
            pause_agent(agent)
        self.network.close()
