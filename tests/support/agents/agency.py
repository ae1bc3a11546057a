"""One user's agents on three machines, whose ticks and turns run in this process."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer import Peer, Turn
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.home.clock import SystemClock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.service.tick.phases import run_tick
from tests.support.agent_machines import Machine
from tests.support.network import FakeClock

TICK_INTERVAL_MS = 5 * 60_000
_AGENTS = {"kay": ("scout",), "server": ("boss", "ops"), "studio": ("writer",)}


class Agency:
    """The steward's laptop kay with scout, a server with boss and ops, and a studio with writer.

    Attributes:
        functions: The function that takes each agent's turns. By default it answers "Done.".
        prompts: The briefing of each turn that an agent has taken, by its name.
        off: The machines that do not run.
    """

    def __init__(self, laptop: Machine) -> None:
        self.machines = {"kay": laptop}
        self.machines |= {name: laptop.invite(name, "--mine") for name in ("server", "studio")}
        for machine, names in _AGENTS.items():
            for name in names:
                self.machines[machine].add_agent(name)
                if machine != "kay":
                    laptop("member", "admit", name)
        self.clock = FakeClock()
        self.clock.wall = SystemClock().wall_ms()
        self.peers = {
            name: self._open(machine, name)
            for machine, names in _AGENTS.items()
            for name in (machine, *names)
        }
        self.functions: dict[str, TurnFunction] = {}
        self.prompts: dict[str, list[str]] = {name: [] for name in self.peers}
        self.off: set[str] = set()
        self.run(2)

    def _open(self, machine: str, name: str) -> LocalPeer:
        home = str(self.machines[machine].home)
        peer = open_peer(*select_identity(home, "peers", name, None), clock=self.clock)
        peer.next_tick_ms = TICK_INTERVAL_MS
        return peer

    def api(self, name: str = "kay") -> Peer:
        """Return the Python API of a machine."""
        return Peer.from_local(self.peers[name])

    def remove_agent(self, name: str) -> None:
        """Remove an agent from its machine."""
        self.peers.pop(name).home.close()
        [machine] = (machine for machine, names in _AGENTS.items() if name in names)
        self.machines[machine]("agent", "remove", name, "--yes")

    def run(self, rounds: int = 1, step_ms: int = 10_000) -> None:
        """Tick each peer that is on and let each agent take a turn, `rounds` times."""
        for _ in range(rounds):
            self.clock.advance(step_ms)
            for machine in (machine for machine in _AGENTS if machine not in self.off):
                run_tick(self.peers[machine])
                for name in filter(self.peers.__contains__, _AGENTS[machine]):
                    agent = self.peers[name]
                    run_tick(agent)
                    if run_turn_in_process(agent, partial(self._take_turn, name), Peer.from_local):
                        run_tick(agent)

    def run_until(self, condition: Callable[[], object], step_ms: int = 10_000) -> None:
        """Run rounds until a condition holds, which it must within forty."""
        for _ in range(40):
            if condition():
                return
            self.run(1, step_ms)
        last = "\n".join(each[-1] for each in self.prompts.values() if each)
        raise AssertionError(f"the condition does not hold; the last prompts follow\n{last}")

    def _take_turn(self, name: str, turn: Turn) -> str | None:
        self.prompts[name].append(turn.prompt)
        return self.functions[name](turn) if name in self.functions else "Done."

    def close(self) -> None:
        """Close the databases."""
        for peer in self.peers.values():
            peer.home.close()
