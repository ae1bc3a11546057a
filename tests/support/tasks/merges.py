"""Create done tasks in a real repository without running an agent."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from peer.coding.tasks.git.command import Git
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.storage.worker_files import slot_lock_name
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.home import lock
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.cli import UNUSED_SLOT
from tests.support.tasks.git_repositories import RepositoryPeer
from tests.support.tasks.git_repositories import shop as plain_shop

__all__ = ["BRANCH", "add_task", "call", "land", "plain_shop", "shop"]

BRANCH = "peer/core/main"


@pytest.fixture
def shop(plain_shop: RepositoryPeer, request: pytest.FixtureRequest) -> Iterator[RepositoryPeer]:
    """Occupy the only slot, so that no worker that a command starts claims a task before `land`.

    A test that needs such a worker passes the parameter `free_slot`.
    """
    run_git(plain_shop.repo, "config", "user.name", "Kay")
    run_git(plain_shop.repo, "config", "user.email", "kay@example.org")
    slot = UNUSED_SLOT if getattr(request, "param", "") == "free_slot" else 0
    with lock.try_acquire(plain_shop.peer.folder, slot_lock_name(slot)) as is_locked:
        assert is_locked
        yield plain_shop


def land(
    shop: RepositoryPeer, files: dict[str, str], *, task: Task | None = None, message: str = ""
) -> Task:
    """Put a task's files on the integration branch without running an agent or a check."""
    task = task or add_task(shop)
    queue = homes.get_merge_queue(shop.peer, task)
    mirror = open_mirror(shop.peer, queue)
    git = Git.isolated(mirror.path, GIT_DIR=mirror.path, GIT_INDEX_FILE=f"{mirror.path}/test-index")
    git.run("read-tree", queue.state.tip)
    for name, text in files.items():
        blob = git.run("hash-object", "-w", "--stdin", stdin=text)
        git.run("update-index", "--add", "--cacheinfo", f"100644,{blob},{name}")
    message = message or f"{task.text}\n\nPeer-Task: {task.id}"
    commit = git.create_commit(git.run("write-tree"), [queue.state.tip], "scout@lab", message)
    now_ms = shop.peer.clock.wall_ms()
    with shop.peer.home.transaction():
        merge_state.record_task_baseline(shop.peer, queue, shop.reload(task))
        running = homes.claim_task(shop.peer, UNUSED_SLOT, now_ms)
        assert running is not None
        assert running.id == task.id
        homes.apply_task_event(shop.peer, running, "enqueued", now_ms, result="ok")
        metadata = ResultMetadata(check=CheckSummary(command="true", tree=git.resolve_tree(commit)))
        assert merge_state.record_landing(shop.peer, queue, shop.reload(task), commit, metadata)
    return shop.reload(task)


def add_task(shop: RepositoryPeer, text: str = "Fix it", *after: Task, check: str = "") -> Task:
    options = TaskOptions(engine="hand", repo=str(shop.repo), check=check)
    return submit.add_task(shop.peer, text, options=options, after=[task.id for task in after])


def call(shop: RepositoryPeer, *arguments: str) -> Any:
    return shop.cli(*arguments, "--as", "core", "--json").json
