"""A squad with a coordinator and two standbys, in one process."""

from __future__ import annotations

from typing import Any

from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.home.config import settings
from peer.home.local_peer import LocalPeer
from soma_protocol.governance.documents import Budget
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks import submit
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    make_governed_network,
    run_ready_tasks,
)

STANDBYS = ("first", "second")
WORKERS = ("scout", *STANDBYS)


@reuse_network
def _make_network(budgets: tuple[Budget, ...]) -> Network:
    network = make_governed_network(budgets=budgets, extra_names="first second")
    for peer in network.peers.values():
        peer.settings = settings.build_settings(STUB_ENGINE_SETTINGS | {"work.sandbox": "off"})
        peer.next_tick_ms = 60_000
    network.roles = dict.fromkeys(("core", *STANDBYS), ("squad/dev",))
    network.roles["scout"] = ("squad/dev", "coordinator/dev")
    network.sign_roster(network.members())
    network.run_rounds(2, hours=1 / 60, only=("core", *WORKERS))
    return network


class Squad:
    """The submitter core, the coordinator scout, and two standbys. All tick every minute."""

    def __init__(self, budgets: tuple[Budget, ...] = ()) -> None:
        self.network = _make_network(budgets)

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
