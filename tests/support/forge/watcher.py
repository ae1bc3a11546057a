"""A peer that watches a repository on a fake forge."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from peer.coding.forge.polling import commands, repositories
from peer.coding.forge.polling.poll import poll_forges
from peer.coding.forge.schedule import POLL_INTERVAL_MS
from peer.coding.forge.views import summarize_forges
from peer.coding.tasks.repository import repositories as mirrors
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import prepare
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import submit_tasks
from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.interfaces.views.action_items import list_action_items
from tests.support.forge.fake import MAINTAINER, FakeForge
from tests.support.homes import tasks as homes
from tests.support.network import make_network

LABEL = "peer"


class Watcher:
    """A peer that watches a fake forge. Everything that needs git or an engine is replaced."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.network = make_network("core", "scout").copy(homes.CrashingDatabase)
        self.peer = self.network.peers["core"]
        self.forge = FakeForge()
        clone = SimpleNamespace(require_identity=lambda: None)
        patch.setattr(repositories, "locate_forge", lambda *_: self.forge.location)
        patch.setattr(repositories, "open_forge", lambda *_, **__: self.forge)
        patch.setattr(repositories, "_clone", lambda *_: "/clone")
        patch.setattr(repositories, "UserRepository", lambda path: clone)
        patch.setattr(commands, "_is_clone_of", lambda *_: False)
        patch.setattr(mirrors, "prepare_submission", prepare_queue)
        patch.setattr(prepare, "_predict_tasks", lambda *_: None)
        self.watch()

    def watch(self, *trusted: str, label: str = LABEL, **options: Any) -> None:
        url = self.forge.location.url
        commands.watch_repository(
            self.peer, url, label, TaskOptions(**options), trusted=trusted, daily_budget=5_000_000
        )

    def label(self, body: str = "It is wrong.", *, author: str = MAINTAINER) -> int:
        number = self.forge.open_issue("Fix the price", body, by=author)
        self.forge.add_label(number, LABEL)
        return number

    def relabel(self, number: int) -> None:
        self.forge.remove_label(number, LABEL)
        self.forge.add_label(number, LABEL)

    def submit(self, number: int) -> Task:
        prepared = commands.prepare_named_issue(
            self.peer, self.forge.issues[number].url, NewTask("")
        )
        return submit_tasks(self.peer, prepared).tasks[0]

    def poll(self, times: int = 1) -> list[str]:
        """Poll once a minute, and return the requests of the last poll."""
        for _ in range(times):
            self.network.clock.advance(POLL_INTERVAL_MS)
            self.forge.calls.clear()
            poll_forges(self.peer)
        return list(self.forge.calls)

    @property
    def tasks(self) -> list[Task]:
        tasks = homes.list_tasks(self.peer, "open", "waiting", "merging", "cancelled")
        return sorted(tasks, key=lambda task: task.row_id)

    @property
    def cancelled(self) -> list[bool]:
        return [task.state == "cancelled" for task in self.tasks]

    @property
    def status(self) -> Any:
        return summarize_forges(self.peer)["repositories"][0]

    @property
    def severities(self) -> list[str]:
        return [item.severity for item in list_action_items(self.peer) if item.kind == "forge"]


def prepare_queue(*_: object, pull_request: str, branch: str) -> MergeQueueState:
    return MergeQueueState(
        id=pull_request,
        repository="a" * 26,
        target=branch or "checked-out",
        root="0" * 40,
        tip="0" * 40,
        pull_request=pull_request,
    )
