"""A cancellation stops a task's agent at once, and keeps its files."""

from functools import partial
from unittest.mock import patch
from zipfile import ZipFile

import pytest

from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.loop import recover_orphaned_tasks
from peer.service.tick.phases import run_tick
from tests.support.homes import tasks as homes
from tests.support.repositories import FINISH, run_git
from tests.support.tasks.git_repositories import shop
from tests.support.tasks.transfers import squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]


@pytest.fixture(autouse=True)
def _work_in_process(monkeypatch):
    monkeypatch.setattr("peer.coding.tasks.dispatch.launcher._is_worker_needed", lambda _: False)


def type_task(shop, verb, task, *options):
    """Run a command in this process, where it starts no worker."""
    with patch("tests.support.peer_cli.is_unit_test_running", return_value=True):
        return shop.cli.run(["task", verb, task.id, *map(str, options), "--as", "core"])


def interrupt_agent(shop, monkeypatch, action, work="echo half > draft"):
    """Return an agent's script that does some work, and then waits while `action` is called."""
    marker = shop.repo.parent / "working"
    check_interrupt = Attempt.check_interrupt

    def act_once_working(attempt):
        if marker.exists():
            marker.unlink()
            action()
        return check_interrupt(attempt)

    monkeypatch.setattr(Attempt, "check_interrupt", act_once_working)
    return f"{work}; touch {marker}; sleep 60; echo late > draft"


def fetch_draft(shop, task):
    if task.options.repo:
        assert "+half" in type_task(shop, "diff", task).stdout
        assert type_task(shop, "fetch", task, "--branch", "kept").exit_code == 0
        return run_git(shop.repo, "show", "kept:draft").strip()
    assert type_task(shop, "fetch", task, "--into", shop.repo).exit_code == 0
    return (shop.repo / "draft").read_text().strip()


@pytest.mark.parametrize("options", [{}, {"repo": ""}])
def test_cancelled_task_can_be_fetched_and_continues_after_a_retry(shop, monkeypatch, options):
    """TEAM-90."""
    task = shop.add_task(**options)
    dependent = shop.add_task("then this", task, **options)
    shop.run_until_idle(interrupt_agent(shop, monkeypatch, lambda: type_task(shop, "cancel", task)))
    assert fetch_draft(shop, task) == "half"
    assert (shop.reload(task).code.landed, shop.reload(dependent).state) == ((), "failed")
    assert len(shop.list_prompts()) == 1
    type_task(shop, "retry", task)
    shop.run_round(f"grep half draft || exit 1; {FINISH}")
    assert shop.reload(task).state == "done"


@pytest.mark.parametrize("is_recovered_first", [False, True])
def test_files_of_a_killed_worker_are_saved_and_later_pruned(shop, is_recovered_first):
    task = shop.add_task()
    with (
        patch("peer.coding.tasks.worker.work._save_work", side_effect=SystemExit),
        pytest.raises(SystemExit),
    ):
        shop.run_round("echo half > draft; exit 1")
    if is_recovered_first:
        recover_orphaned_tasks(shop.peer)
    type_task(shop, "cancel", task)
    assert "cancelled; core has not saved its work yet" in type_task(shop, "show", task).stdout
    recover_orphaned_tasks(shop.peer)
    shop.run_agents("echo late > draft")
    assert fetch_draft(shop, task) == "half"
    shop.delete_finished_tasks()
    assert (shop.get_task_dir(task).exists(), shop.list_mirrors()) == (False, [])


def test_files_without_a_repository_are_screened_and_keep_their_folders(shop, monkeypatch):
    task = shop.add_task(repo="")
    secret = shop.cli.get_peer_dir("core") / "key"
    work = f"ln -s {secret} a-link; cp {secret} a-secret; touch $(seq -f f%g 10 25)"
    work += "; mkdir b c; echo one > b/note; echo two > c/note"
    cancel = partial(type_task, shop, "cancel", task)
    shop.run_agents(interrupt_agent(shop, monkeypatch, cancel, work))
    assert "a-link, a-secret stayed in the workspace" in type_task(shop, "show", task).stdout
    assert type_task(shop, "fetch", task, "--into", shop.repo).exit_code == 0
    with ZipFile(shop.repo / "workspace.zip") as archive:
        assert archive.namelist() == [*(f"f{each}" for each in range(10, 26)), "b/note", "c/note"]
        assert archive.read("c/note") == b"two\n"


def test_refused_change_is_reported_and_not_saved(shop, monkeypatch):
    shop.commit_files({".gitattributes": "*.vault filter=crypt\n"})
    task = shop.add_task()
    cancel = partial(type_task, shop, "cancel", task)
    shop.run_round(interrupt_agent(shop, monkeypatch, cancel, "echo plain > key.vault"))
    assert shop.reload(task).code.saved is None
    assert "its work was not saved" in type_task(shop, "show", task).stdout


@pytest.mark.parametrize("options", [{}, {"repo": ""}, {"on": "scout"}])
def test_remote_worker_delivers_its_files_after_the_cancellation(squad, monkeypatch, options):
    """TEAM-90."""
    shop = squad.shop

    def cancel():
        run_tick(shop.peer)
        type_task(shop, "cancel", task)
        run_tick(squad.coordinator)
        assert homes.get_task(squad.coordinator, task.id).state == "cancelled"
        run_tick(squad.worker)

    task = squad.submit(interrupt_agent(shop, monkeypatch, cancel), **options)
    squad.run_night(task, state="cancelled")
    squad.step(squad.coordinator, shop.peer)
    assert fetch_draft(shop, task) == "half"
    assert not homes.get_task(squad.coordinator, task.id).is_saving


def test_commits_that_the_coordinator_refuses_are_reported(squad, monkeypatch):
    shop = squad.shop

    def cancel():
        run_tick(shop.peer)
        type_task(shop, "cancel", task)
        run_tick(squad.coordinator)
        run_tick(squad.worker)

    task = squad.submit(interrupt_agent(shop, monkeypatch, cancel))
    refusal = ChangeRefusedError("draft is read-only")
    with patch("peer.coding.tasks.transfer.artifacts.import_result", side_effect=refusal):
        squad.run_night(task, state="cancelled")
        squad.step(squad.coordinator, squad.coordinator, shop.peer)
    assert "draft is read-only" in " ".join(type_task(shop, "show", task).stdout.split())


def test_worker_that_was_off_delivers_the_files_of_a_waiting_task_later(squad, monkeypatch):
    """TEAM-90."""
    shop = squad.shop
    task = squad.submit("echo half > draft; exit 1", repo="")
    monkeypatch.setattr("peer.coding.tasks.wire.tasks.RETRY_BACKOFF_MS", (60_000,))
    squad.step(squad.coordinator, squad.worker, squad.coordinator, shop.peer)
    type_task(shop, "cancel", task)
    squad.step(squad.coordinator, shop.peer)
    assert shop.reload(task).state == "cancelled"
    homes.update_task(shop.peer, task, since_ms=shop.reload(task).since_ms - 3_600_000)
    with patch("peer.coding.tasks.syncing.sleep_ms") as sleep:
        early = type_task(shop, "fetch", task)
    assert sleep.call_count <= 1, "an hour later, the command does not wait"
    assert (early.exit_code, "librarian has not delivered" in early.stderr) == (4, True)
    squad.step(squad.worker, squad.coordinator, shop.peer)
    assert fetch_draft(shop, task) == "half"
