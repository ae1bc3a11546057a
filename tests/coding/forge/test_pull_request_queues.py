"""The merge queue of a pull request, and the rounds in which its tasks are corrected."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.merging.rebase import rebase_queues
from peer.coding.code.merging.refresh import refresh_queues
from peer.coding.code.merging.results import fetch_result
from peer.coding.forge.polling.feedback import end_tasks
from peer.coding.forge.pull_requests.publish import publish_tasks
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from soma_protocol.errors import HumanNeededError, UsageError
from tests.support.homes import forge as homes
from tests.support.repositories import run_git
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import squad

__all__ = ["shop", "squad"]

pytestmark = pytest.mark.integration

_FIX = "echo right | tee price.txt"


class Remote:
    """The remote of the user's repository, to which a colleague pushes."""

    def __init__(self, shop: RepositoryPeer, path: Path) -> None:
        self._shop = shop
        self.path = path
        shop.commit_files({".peer.toml": 'check = "test ! -e broken"\n'})
        run_git(path.parent, "clone", "-q", str(shop.repo), path.name)
        run_git(path, "checkout", "-q", "--detach")
        run_git(shop.repo, "remote", "add", "origin", str(path))
        run_git(shop.repo, "config", "user.name", "User")
        run_git(shop.repo, "config", "user.email", "user@example.com")

    def commit(self, branch: str, name: str, text: str) -> str:
        run_git(self.path, "checkout", "-q", branch)
        (self.path / name).write_text(text + "\n")
        run_git(self.path, "add", ".")
        run_git(self.path, "commit", "-qm", "change by hand")
        run_git(self.path, "checkout", "-q", "--detach")
        return run_git(self.path, "rev-parse", branch)

    def publish(self, task: Task) -> str:
        publish_tasks(self._shop.peer, [task.id])
        return run_git(self.path, "branch", "--list", "--format=%(refname:short)", "peer/*")

    def read(self, branch: str, *names: str) -> list[str]:
        return [run_git(self.path, "show", f"{branch}:{name}") for name in names]

    def contains(self, branch: str, *commits: str) -> bool:
        return not run_git(self.path, "rev-list", *commits, f"^{branch}")


@pytest.fixture
def remote(shop: RepositoryPeer, tmp_path: Path) -> Remote:
    return Remote(shop, tmp_path / "remote")


def _finish_task(shop: RepositoryPeer, *, pull_request: bool = True) -> Task:
    task = shop.add_task(pull_request=pull_request)
    shop.run_until_idle(_FIX)
    return task


def test_each_submission_starts_alone_at_the_remote(shop: RepositoryPeer, remote: Remote) -> None:
    """FORGE-25."""
    base = remote.commit("main", "news", "pushed")
    shop.commit_files({".peer.toml": 'check = "false"\n'})
    tasks = [_finish_task(shop), _finish_task(shop)]
    assert [shop.reload(task).code.parent for task in tasks] == [base, base]
    assert not merge_tasks(shop.peer, []).merged
    with pytest.raises(UsageError):
        merge_tasks(shop.peer, [tasks[0].id])
    with pytest.raises(UsageError):
        shop.add_task("continue", tasks[0])
    assert run_git(shop.repo, "branch", "--list", "peer/*") == ""


@pytest.mark.parametrize("options", [{"repo": ""}, {"uncommitted": True}, {"every": "0 0 * * *"}])
def test_contradicting_options_are_refused(
    shop: RepositoryPeer, remote: Remote, options: dict[str, Any]
) -> None:
    with pytest.raises(UsageError):
        shop.add_task(pull_request=True, **options)


def test_agent_cannot_request_a_pull_request(shop: RepositoryPeer) -> None:
    options = TaskOptions(repo=str(shop.repo), pull_request=True)
    with pytest.raises(HumanNeededError):
        prepare_tasks(shop.peer, NewTask("fix it", options=options), "agent")


def test_rebase_fetches_the_fix_of_a_failed_baseline(shop: RepositoryPeer, remote: Remote) -> None:
    remote.commit("main", "broken", "")
    task = _finish_task(shop)
    assert shop.reload(task).state == "needs_input"
    base = remote.commit("main", ".peer.toml", 'check = "true"')
    rebase_queues(shop.peer)
    shop.run_until_idle(_FIX)
    assert shop.reload(task).code.parent == base


def test_pushed_configuration_does_not_apply(shop: RepositoryPeer, remote: Remote) -> None:
    """FORGE-28."""
    task = _finish_task(shop)
    config = shop.get_queue(task).state.config
    remote.commit(remote.publish(task), ".peer.toml", 'check = "true"')
    submit_command(shop.peer, homes.get_task(shop.peer, task.id), "reject", "continue")
    assert shop.get_queue(task).state.config == config


def test_merge_on_the_forge_is_final(shop: RepositoryPeer, remote: Remote) -> None:
    """FORGE-26, FORGE-29."""
    task = _finish_task(shop, pull_request=False)
    remote.publish(task)
    for is_returned in shop.try_each([False, True]):
        if is_returned:
            submit_command(shop.peer, homes.get_task(shop.peer, task.id), "reject", "once more")
        end_tasks(shop.peer, [task], is_merged=True)
        refresh_queues(shop.peer)
        end_tasks(shop.peer, [task], is_merged=False)
        assert (shop.reload(task).state, shop.reload(task).is_merged) == ("done", True)
        shop.delete_finished_tasks()
        assert not homes.list_tasks(shop.peer, "done")


def test_local_history_does_not_decide_about_an_open_pull_request(
    shop: RepositoryPeer, remote: Remote
) -> None:
    """FORGE-29."""
    task = _finish_task(shop, pull_request=False)
    branch = remote.publish(task)
    homes.mark_pull_request_open(shop.peer, branch)
    run_git(shop.repo, "pull", "-q", "--ff-only", "origin", branch)
    refresh_queues(shop.peer)
    assert not shop.reload(task).is_merged


def test_closing_cancels_the_task_and_keeps_its_work(shop: RepositoryPeer, remote: Remote) -> None:
    task = _finish_task(shop)
    for _ in range(2):
        end_tasks(shop.peer, [task], is_merged=False)
    assert shop.reload(task).state == "cancelled"
    assert shop.reload(task).code.saved


def test_fetch_reveals_the_merge_on_an_unknown_host(shop: RepositoryPeer, remote: Remote) -> None:
    task = _finish_task(shop)
    run_git(remote.path, "branch", "--force", "main", remote.publish(task))
    refresh_queues(shop.peer)
    assert not shop.reload(task).is_merged
    run_git(shop.repo, "fetch", "-q", "origin")
    refresh_queues(shop.peer)
    assert shop.reload(task).is_merged


def test_warnings_describe_the_remotes_configuration(shop: RepositoryPeer, remote: Remote) -> None:
    shop.commit_files({".peer.toml": "invalid"})
    remote.commit("main", ".peer.toml", 'copy = ["absent.log"]')
    options = TaskOptions(repo=str(shop.repo), engine="hand", pull_request=True)
    prepared = prepare_tasks(shop.peer, NewTask("fix it", options=options), "interactive")
    assert any("absent.log" in warning for warning in prepared.warnings)


def test_correction_that_missed_the_merge_can_be_fetched(
    shop: RepositoryPeer, remote: Remote
) -> None:
    task = _finish_task(shop)
    remote.publish(task)
    submit_command(shop.peer, homes.get_task(shop.peer, task.id), "reject", "add more")
    shop.run_until_idle("echo more | tee extra")
    end_tasks(shop.peer, [task], is_merged=True)
    shop.run_until_idle(_FIX)
    fetch_result(shop.peer, task.id, None, "late")
    assert run_git(shop.repo, "show", "late:extra") == "more"
