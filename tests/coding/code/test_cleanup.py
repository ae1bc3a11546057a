"""A finished task keeps its work, but neither its checkout nor its packages."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

import pytest

from peer.coding.code.workspace.cleanup import release_workspaces
from peer.coding.tasks.dispatch import launcher
from peer.coding.tasks.storage.worker_files import ATTEMPT_LOCK
from peer.coding.tasks.task_paths import get_task_dir
from peer.engines import environment as user_environment
from peer.home import lock
from peer.service.tick.runner import run_monitored_tick
from tests.support.repositories import FINISH
from tests.support.tasks.git_repositories import RepositoryPeer, run_script, shop
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]

PACKAGES = {
    ".gitignore": "deps\n*.log\n",
    ".peer.toml": "setup = 'mkdir -p deps; head -c 1200000 /dev/urandom >deps/package'",
}
IS_WORKER_NEEDED = launcher._is_worker_needed  # The fixture `squad` replaces it.
CHANGE = "test -s deps/package && echo line >>lines && echo ok"


def count_bytes(directory: Path) -> int:
    return sum(path.lstat().st_size for path in directory.rglob("*"))


@pytest.mark.parametrize(
    ("state", "command", "lines"),
    [("done", "reject", 2), ("failed", "retry", 4), ("cancelled", "retry", 2)],
)
def test_finished_task_loses_its_packages_and_can_continue(
    shop: RepositoryPeer, state: str, command: str, lines: int
) -> None:
    """DISK-1."""
    shop.commit_files(PACKAGES)
    task = shop.add_task(check="test $(wc -l <lines) = 4" if state == "failed" else "")
    shop.run_merge_queues()
    shop.run_agents(CHANGE)
    if state == "cancelled":
        shop.command(task, "cancel")
    shop.run_worker(CHANGE)
    assert shop.reload(task).state == state
    assert count_bytes(shop.get_task_dir(task)) < 100_000
    assert not list(Path(shop.peer.folder or "").rglob("deps"))
    shop.command(task, command, "once more")
    shop.run_until_idle(CHANGE)
    assert shop.read_branch_file(task, "lines").split() == ["line"] * lines


def test_task_without_a_change_keeps_only_small_files_of_its_agent(shop: RepositoryPeer) -> None:
    shop.commit_files(PACKAGES)
    task = shop.add_task()
    shop.run_until_idle(
        f"echo facts >report.log; cp deps/package large.log; ln -s {shop.script} link.log;"
        " mkdir ../state-small ../state-large; cp deps/package ../state-large;"
        f" touch ../state-small/session; {FINISH}"
    )
    folder = shop.get_task_dir(task)
    assert {path.name: path.read_text() for path in folder.glob("omitted/*")} == {
        "report.log": "facts\n"
    }
    assert (folder / "state-small/session").exists()
    assert count_bytes(folder) < 100_000


def test_queued_result_gives_up_its_packages_and_still_lands(shop: RepositoryPeer) -> None:
    shop.commit_files({".peer.toml": "setup = 'true'"})
    tasks = [shop.add_task() for _ in range(3)]
    shop.run_merge_queues()
    shop.run_agents("echo $$ >file-$$; echo ok")
    assert [(shop.get_task_dir(task) / "repo").exists() for task in tasks] == [True, False, True]
    shop.run_merge_queues()
    assert all(shop.reload(task).code.landed for task in tasks)


def test_cancelled_task_keeps_a_checkout_with_unsaved_work(shop: RepositoryPeer) -> None:
    """DISK-1."""
    task = shop.add_task()
    directory = run_script(shop, task, "echo half >price.txt")
    shop.command(task, "cancel")
    release_workspaces(shop.peer)
    assert (directory / "price.txt").read_text() == "half\n"


def test_remote_worker_deletes_a_landed_workspace_once_it_is_unlocked(squad: RemoteSquad) -> None:
    task = squad.submit("echo right >price.txt")
    squad.run_night(task)
    worker = squad.worker
    folder = Path(get_task_dir(worker, task.id))
    with lock.try_acquire(str(folder), ATTEMPT_LOCK):
        squad.step(worker)
        release_workspaces(worker)
    assert (folder / "repo").exists()
    with (
        patch.object(user_environment, "start_background_process") as start,
        patch.object(launcher, "_is_worker_needed", IS_WORKER_NEEDED),
        patch.object(launcher, "_started_workers", []),
    ):
        run_monitored_tick(worker)
        assert start.call_count == 1
        release_workspaces(worker)
        run_monitored_tick(worker)
        assert start.call_count == 1
    assert not list(folder.glob("repo*"))


def test_every_machine_deletes_the_files_of_a_merged_task(squad: RemoteSquad) -> None:
    """DISK-1."""
    squad.shop.commit_files(PACKAGES)
    large = "head -c 300000 /dev/zero"
    script = f"{large} >debug.log; mkdir -p ../state-hand; {large} >../state-hand/session; {CHANGE}"
    task = squad.submit(script, check="test -e lines")
    squad.run_night(task)
    squad.step(squad.worker)
    release_workspaces(squad.worker)
    squad.shop.cli("task", "merge", task.id, "--as", "core")
    for peer in (squad.submitter, squad.coordinator, squad.worker):
        squad.step(peer)
        assert count_bytes(Path(get_task_dir(peer, task.id))) < 200_000
