"""Five agents on three machines of one user, with a fake clock and turns in this process."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Teammate, Turn
from peer.agents.definition.config import load_agent_config, save_agent_config
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.home.clock import SystemClock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.service.tick.phases import run_tick
from soma_protocol.records import replace
from tests.support.agent_machines import create_laptop
from tests.support.network import FakeClock
from tests.support.turns import AcceptingService

AGENTS = {
    "boss": ("kay", "Plans our goals, hands out the steps and reports progress to the owner"),
    "writer": ("kay", "Writes and edits landing pages, blog posts and newsletters for clients"),
    "coder": ("mini", "Builds client websites in Python and JavaScript, and fixes their bugs"),
    "research": ("mini", "Researches markets, competitors, prices and search keywords"),
    "ops": ("server", "Deploys the sites, and looks after servers, domains and backups"),
}
_TICK_MS = 130_000


class FiveAgents:
    """The machines kay, mini and server, and their `AGENTS`. The agent boss is the lead.

    Attributes:
        machines: The commands of each machine.
        peers: The machines and the agents.
        stopped: The machines that no longer tick.
        turns: The turns of each agent so far.
    """

    def __init__(self, base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
        self.laptop = create_laptop(base, monkeypatch)
        self.machines = {"kay": self.laptop}
        self.machines |= {name: self.laptop.invite(name, "--mine") for name in ("mini", "server")}
        for name, (host, role) in AGENTS.items():
            self.machines[host].add_agent(name, "--role", role, *["--lead"] * (name == "boss"))
            if host != "kay":
                self.laptop("member", "admit", name)
        self.clock = FakeClock()
        self.clock.wall = SystemClock().wall_ms()
        for method in ("wall_ms", "monotonic_ms", "boot_id"):
            read = getattr(self.clock, method)
            monkeypatch.setattr(SystemClock, method, lambda _, read=read: read())
        self.hosts = {name: name for name in self.machines} | {n: AGENTS[n][0] for n in AGENTS}
        self.peers = {name: self._open(name) for name in self.hosts}
        self.stopped: set[str] = set()
        self.turns: dict[str, list[Turn]] = defaultdict(list)
        self.sync(2)

    def _open(self, name: str) -> LocalPeer:
        home = str(self.machines[self.hosts[name]].home)
        return open_peer(*select_identity(home, "peers", name, None), clock=self.clock)

    def api(self, name: str = "kay") -> Peer:
        """Return the Python API of a peer, as its user would have it."""
        return Peer.from_local(self.peers[name])

    def configure(self, name: str, **options: Any) -> None:
        """Change some options of an agent."""
        home = self.peers[name].home
        with home.transaction():
            save_agent_config(home, replace(load_agent_config(home), **options))

    def tick(self, *names: str) -> None:
        """Tick some peers in order, unless their machine has stopped."""
        for name in names:
            if self.hosts[name] not in self.stopped:
                self.clock.advance(100)
                self.peers[name].next_tick_ms = _TICK_MS
                run_tick(self.peers[name])

    def sync(self, rounds: int = 1, step_ms: int = 10_000) -> None:
        """Advance the clock, and tick the agents and then the machines, some times over."""
        for _ in range(rounds):
            self.clock.advance(step_ms)
            self.tick(*AGENTS, *self.machines)

    def take_turn(self, name: str, function: TurnFunction = lambda _: "Done.") -> Turn | None:
        """Tick an agent, let it take a turn if one is due, and tick it again."""

        def record(turn: Turn) -> str | None:
            self.turns[name].append(turn)
            return function(turn)

        self.tick(name)
        ended = run_turn_in_process(
            self.peers[name], record, Peer.from_local, lambda _: AcceptingService()
        )
        assert ended is None or not ended.error, ended.error
        self.tick(name)
        return self.turns[name][-1] if ended else None

    def ask(self, name: str, text: str, function: TurnFunction = lambda _: "Done.") -> Turn:
        """Let an agent take a turn for the owner's question."""
        self.api().send(name, text, kind="question")
        turn = self.take_turn(name, function)
        assert turn is not None
        return turn

    def close(self) -> None:
        """Close the databases."""
        for peer in self.peers.values():
            peer.home.close()


def index_team(turn: Turn) -> dict[str, Teammate]:
    """Return the teammates in a turn's briefing by name."""
    return {row.name: row for row in turn.briefing.team}


@pytest.fixture
def five(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FiveAgents]:
    with closing(FiveAgents(tmp_path, monkeypatch)) as team:
        yield team
