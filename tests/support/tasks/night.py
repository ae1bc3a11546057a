"""The laptop kay and its user's two servers, with notification targets, in one process."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from peer.channels.scan import is_scan_due
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.worker.loop import run_slot
from peer.home.config import settings
from peer.home.config.channel_settings import TELEGRAM
from peer.home.local_peer import LocalPeer
from peer.interfaces.chat.sync import sync_notifications
from tests.support.homes import tasks as homes
from tests.support.servers.json_server import serve_json
from tests.support.tasks import submit
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    make_governed_network,
    run_ready_tasks,
)

SERVERS = ("scout", "core")
ALL = ("kay", *SERVERS)
SECRET = "copper-key"


class Night:
    """The coordinator scout, the standby core, a webhook, and a bot that deletes like Telegram."""

    def __init__(self) -> None:
        self.network = make_governed_network()
        self.url = ""
        self.running = ""
        self.blocked = ""
        self.sent: list[tuple[str, str]] = []
        self.updates: list[dict[str, Any]] = []
        self.offset = 0
        self.consumers: set[str] = set()
        for name in ALL:
            self.configure(name)
            self[name].next_tick_ms = 60_000
        self.enrol("kay", "owner")

    def __getitem__(self, name: str) -> LocalPeer:
        return self.network.peers[name]

    def enrol(self, squad: str, *steward_roles: str) -> None:
        self.squad = squad
        roles = {"kay": steward_roles, "scout": (f"coordinator/{squad}",), "core": ()}
        self.network.roles = {name: (*roles[name], f"squad/{squad}") for name in ALL}
        self.network.sign_roster(self.network.members())
        self.run(*ALL, minutes=2)

    def configure(self, name: str, target: str = "") -> None:
        values: dict[str, dict[str, str]] = {
            "": {},
            "webhook": {"notify.urls": f"{self.url}/{SECRET}"},
            "bot": {"telegram.chat": "42", "telegram.url": self.url},
        }
        defaults = STUB_ENGINE_SETTINGS | {"work.sandbox": "off"}
        self[name].settings = settings.build_settings(defaults | values[target])

    def respond(self, body: dict[str, Any]) -> tuple[int, dict[str, Any]]:
        if self.running == self.blocked:
            return 503, {}
        if "text" in body:
            self.sent.append((self.running, body["text"]))
        elif body["offset"] > self.offset:
            self.offset = body["offset"]
            self.consumers.add(self.running)
        return 200, {"result": self.updates[self.offset :]}

    def run(self, *names: str, minutes: int = 3, work: bool = False) -> None:
        for _ in range(minutes):
            self.network.clock.advance(60_000)
            for name in names:
                self.running = name
                self.network.tick(name)
                if work:
                    run_ready_tasks(self[name])
                if is_scan_due(self[name]) or self[name].settings[TELEGRAM].chat:
                    sync_notifications(self[name])

    def submit(self, **options: Any) -> Task:
        task_options = TaskOptions(**options or {"squad": self.squad})
        task = submit.add_task(self["kay"], "paint", options=task_options)
        self.run(*SERVERS)
        return self.get("kay", task)

    def ask(self, question: str = "Which colour?") -> None:
        for name in SERVERS:
            self.running = name
            run_slot(self[name], 0, lambda *_: AttemptOutcome(question=question))
        self.run(*SERVERS)

    def reply(self, text: str) -> None:
        message = {"chat": {"id": 42}, "text": text}
        self.updates.append({"update_id": len(self.updates), "message": message})

    def get(self, name: str, task: Task) -> Task:
        return homes.get_task(self[name], task.id)

    def list_notes(self, name: str, task: Task) -> list[str]:
        return [note.text for note in homes.list_task_notes(self[name], self.get(name, task))]

    def list_senders(self, part: str = "") -> list[str]:
        return [name for name, text in self.sent if part in text]


@pytest.fixture
def night(monkeypatch: pytest.MonkeyPatch) -> Iterator[Night]:
    monkeypatch.setenv("TELEGRAM_TOKEN", f"123:{SECRET}")
    machines = Night()
    with serve_json(machines.respond) as (machines.url, _):
        yield machines
