"""A squad with a coordinator and two standbys, in one process."""

from __future__ import annotations

from typing import Any

from peer.core.config import settings
from peer.core.local_peer import LocalPeer
from peer.storage.tasks.options import TaskOptions
from peer.storage.tasks.rows import Task
from peer.tasks.submission import submit
from soma_protocol.governance.documents import Budget
from tests.support import homes
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    make_governed_network,
    run_ready_tasks,
)

STANDBYS = ("first", "second")
WORKERS = ("scout", *STANDBYS)


class Squad:
    """The submitter core, the coordinator scout, and two standbys. All tick every minute."""

    def __init__(self, budgets: tuple[Budget, ...] = ()) -> None:
        self.network = make_governed_network(budgets=budgets, extra_names="first second")
        for peer in self.network.peers.values():
            peer.settings = settings.build_settings(STUB_ENGINE_SETTINGS | {"work.sandbox": "off"})
            peer.next_tick_ms = 60_000
        self.network.roles = dict.fromkeys(("core", *STANDBYS), ("squad/dev",))
        self.network.roles["scout"] = ("squad/dev", "coordinator/dev")
        self.network.sign_roster(self.network.members())
        self.tick("core", *WORKERS, minutes=2)

    def __getitem__(self, name: str) -> LocalPeer:
        return self.network.peers[name]

    def tick(self, *names: str, minutes: int = 1) -> None:
        self.network.run_rounds(minutes, hours=1 / 60, only=names)

    def work(self, *names: str, minutes: int) -> list[str]:
        texts = []
        for _ in range(minutes):
            self.tick(*names)
            texts += [text for name in names for text in run_ready_tasks(self[name])]
        return texts

    def submit(self, text: str, *after: Task, **options: Any) -> Task:
        task_options = TaskOptions(**{"squad": "dev", **options})
        return submit.add_task(
            self["core"], text, options=task_options, after=[task.id for task in after]
        )

    def start(self) -> Task:
        task = self.submit("paint")
        self.tick(*WORKERS, minutes=2)
        return task

    def get(self, task: Task, name: str = "core") -> Task:
        return homes.get_task(self[name], task.id)

    def list_coordinators(self, task: Task) -> list[str]:
        return [
            name
            for name in ("core", *WORKERS)
            if any(
                row.id == task.id and row.is_coordinated_here
                for row in homes.list_tasks(self[name], *STATES)
            )
        ]


STATES: Any = ("waiting", "open", "running", "done", "failed", "cancelled")
