"""A user's laptop and server with one agent, whose ticks and turns run on a fake clock."""

from __future__ import annotations

from pathlib import Path

from peer import Peer
from peer.agents.replication.copies import AgentCopy, find_copy
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.home.clock import SystemClock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.service.tick.phases import run_tick
from tests.support.agent_machines import Machine
from tests.support.network import FakeClock


class Shop:
    """The peers `kay` on the laptop, and `host` and its `agent` clerk on the server."""

    def __init__(self, laptop: Machine) -> None:
        self.laptop = laptop
        self.server = laptop.invite("server", "--mine")
        self.server.add_agent("clerk")
        laptop("member", "admit", "clerk")
        self.directory = self.server.base / "clerk"
        self.outgoing = Path(laptop.share, "peers/clerk/copies/kay/clerk")
        self.clock = FakeClock()
        self.clock.wall = SystemClock().wall_ms()
        self.kay = self.open(laptop, "kay")
        self.host = self.open(self.server, "server")
        self.agent = self.open(self.server, "clerk")

    def open(self, machine: Machine, name: str) -> LocalPeer:
        """Open a peer of a machine."""
        return open_peer(*select_identity(str(machine.home), "peers", name, None), clock=self.clock)

    def tick(self, *peers: LocalPeer) -> None:
        """Tick some peers in order, by default enough for mail and its copy to be acknowledged."""
        for peer in peers or (self.host, self.agent, self.kay, self.agent, self.kay, self.agent):
            self.clock.advance(2_000)
            run_tick(peer)

    def ask(self, text: str, function: TurnFunction = lambda turn: "Done.") -> None:
        """Let the agent answer a question from its own machine, and publish the result."""
        Peer.from_local(self.host).send("clerk", text, kind="question")
        self.tick(self.agent)
        turn = run_turn_in_process(self.agent, function, Peer.from_local)
        assert turn is not None
        assert turn.outcome == "done", turn.error
        self.tick(self.agent, self.host)

    @property
    def copy(self) -> AgentCopy:
        """The laptop's copy of the agent."""
        copy = find_copy(self.kay, "clerk")
        assert copy is not None
        return copy

    def list_parts(self) -> list[Path]:
        """Return the files of the updates that wait for the laptop."""
        return [path for path in self.outgoing.iterdir() if path.name != "manifest"]

    def close(self) -> None:
        """Close the databases."""
        for peer in (self.kay, self.host, self.agent):
            peer.home.close()
