"""A laptop and a server with an agent, whose user has set a webhook on the laptop."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.agents.turn import TurnFunction, run_turn_in_process
from peer.channels.scan import is_scan_due
from peer.home.agent_facts import is_agent_home
from peer.home.clock import SystemClock
from peer.home.config.settings import load_settings
from peer.home.local_peer import LocalPeer
from peer.interfaces.chat.sync import sync_notifications
from tests.support.agent_machines import Machine, create_laptop
from tests.support.copies import Shop
from tests.support.servers.json_server import Response, serve_json


class NotifiedShop(Shop):
    """A shop that records the `sent` texts with their machines, unless a `failure` is set."""

    def __init__(self, laptop: Machine) -> None:
        super().__init__(laptop)
        self.url = ""
        self.running = ""
        self.blocked = ""
        self.failure: Response | None = None
        self.sent: list[tuple[str, str]] = []

    def respond(self, body: dict[str, Any]) -> Response:
        if self.failure or self.running == self.blocked:
            return self.failure or (404, {})
        self.sent.append((self.running, body.get("text") or body["message"]))
        return 200, {}

    def configure(self, name: str, value: str) -> None:
        """Change a setting on the laptop."""
        self.laptop("config", "set", name, value)
        self.kay.settings = load_settings(self.kay.folder or "", {})

    def run(self, *peers: LocalPeer, minutes: int = 0) -> None:
        """Tick some peers, by default all, once or every two minutes, and let the machines scan."""
        for _ in range(minutes // 2 or 1):
            self.clock.advance(120_000 if minutes else 0)
            for peer in peers or (self.host, self.agent, self.kay):
                peer.next_tick_ms = 130_000
                self.tick(peer)
                self.scan(peer)

    def scan(self, peer: LocalPeer) -> None:
        self.running = peer.name
        if not is_agent_home(peer.home) and is_scan_due(peer):
            sync_notifications(peer)

    def answer(self, function: TurnFunction, asker: LocalPeer | None = None) -> None:
        """Let the agent serve a question, by default the laptop's, and let the server scan."""
        Peer.from_local(asker or self.kay).send("clerk", "How are we?", kind="question")
        self.tick(self.agent)
        turn = run_turn_in_process(self.agent, function, Peer.from_local)
        assert turn is not None
        assert turn.outcome == "done", turn.error
        self.scan(self.host)

    def report(self, text: str) -> str:
        """Send an unasked note from the agent to the laptop, let the server scan, return its ID."""
        self.clock.advance(1)
        sent = Peer.from_local(self.agent).send("kay", text)
        self.scan(self.host)
        return sent.ids[0]

    def list_senders(self, part: str = "") -> list[str]:
        return [name for name, text in self.sent if part in text]


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[NotifiedShop]:
    monkeypatch.setattr("tests.support.peer_cli.is_unit_test_running", lambda: True)
    monkeypatch.setattr("peer.service.tick.channels._start_module", lambda *_: None)
    machines = NotifiedShop(create_laptop(tmp_path, monkeypatch))
    monkeypatch.setattr(SystemClock, "wall_ms", lambda _: machines.clock.wall)
    with closing(machines), serve_json(machines.respond) as (machines.url, _):
        machines.tick()
        machines.configure("notify.urls", machines.url)
        machines.run()
        yield machines
