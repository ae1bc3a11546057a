"""A team of agents whose cluster is linked to another."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import Any

from peer import Peer, Turn
from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.bus.mail.send import send_items
from peer.home.text import Row
from soma_protocol.messages import Body, Endorsement, Insight
from tests.support.links import add_bridge
from tests.support.network import Network

READERS = ("ada", "ben")
FACT = "The Kalomi valve sticks below 4 degrees."
QUESTION = "Why does the Kalomi valve stick?"


class LinkedTeam:
    """The cluster `lab` with the user `core` and two agents, linked to the cluster `plant`."""

    def __init__(self, *authors: str) -> None:
        self.lab = Network(("core", *READERS), cluster="lab", seed=1)
        self.plant = Network(authors, cluster="plant", seed=2)
        self.lab.roles = dict.fromkeys(READERS, ("agent/core",))
        self.plant.clock = self.lab.clock
        add_bridge(self.lab, self.plant)
        self.prompt = ""
        self._published: list[str] = []
        for name in READERS:
            self.configure(name, linked_insights=True)
        self.sync()

    def configure(self, name: str, **options: Any) -> None:
        home = self.lab.peers[name].home
        with home.transaction():
            save_agent_config(home, AgentConfig(directory=os.path.dirname(__file__), **options))

    def sync(self) -> None:
        self.lab.clock.advance(1_000)
        for _ in range(2):
            self.plant.tick("to-lab")
            for name in ("to-plant", "core", *READERS):
                self.lab.tick(name)

    def publish(self, author: str, *bodies: str | Body, **options: Any) -> str:
        """Publish insights in `plant`, and return the id of the first."""
        items = [Insight(text=body) if isinstance(body, str) else body for body in bodies]
        self.plant.tick(author)
        sent = send_items(self.plant.peers[author], ["all"], items, **options)
        self.plant.tick(author)
        self.sync()
        self._published += sent.ids
        return sent.ids[0]

    def take_turn(self, name: str, text: str, function: TurnFunction) -> None:
        self.lab.send("core", name, text)
        self.lab.tick(name)
        turn = run_turn_in_process(self.lab.peers[name], function, Peer.from_local)
        assert turn is not None
        assert (turn.outcome, turn.error) == ("done", ""), turn.error
        self.sync()

    def brief(self, name: str = "ada", text: str = "Hello", verdict: Any = None) -> Sequence[Row]:
        """Return the linked insights of an agent's turn, which gives each of them a verdict."""
        rows: list[Row] = []

        def record(turn: Turn) -> None:
            self.prompt = turn.prompt
            rows.extend(row for row in turn.briefing.insights if "@" in row["from"])
            for row in rows if verdict else ():
                turn.rate(row["id"], verdict)

        self.take_turn(name, text, record)
        return rows

    def rate_published(self, verdict: Any, name: str = "ada") -> None:
        """Let an agent give one verdict to everything that `plant` has published."""

        def rate(turn: Turn) -> None:
            for insight_id in self._published:
                turn.rate(insight_id, verdict)

        self.take_turn(name, "Hello", rate)

    def search(self, name: str = "ada") -> list[Row]:
        hits: list[Row] = []
        self.take_turn(name, "Hello", lambda turn: hits.extend(turn.search("Kalomi valve")))
        return [hit for hit in hits if hit["kind"] == "insight"]

    def endorse(self, insight_id: str) -> None:
        send_items(self.lab.peers["core"], ["all"], [Endorsement()], re=insight_id)
        self.lab.tick("core")
        self.sync()
