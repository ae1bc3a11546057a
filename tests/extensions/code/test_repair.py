"""A repair runs on a commit whose check fails, and the other tasks follow it."""

from __future__ import annotations

import pytest

from peer.extensions.tasks.lifecycle.baselines import classify_failure
from peer.extensions.tasks.progress.start import assess_start
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission.repair import submit_repair
from peer.extensions.tasks.views.task_items import list_task_items
from soma_protocol.errors import UsageError
from tests.support.tasks.git_repositories import RepositoryPeer, shop

__all__ = ["shop"]

pytestmark = [pytest.mark.integration, pytest.mark.posix]

FIX = "echo right > price.txt; echo ok"
COPY = "cp price.txt copy.txt; echo ok"


def pause_task(shop: RepositoryPeer, config: str = 'check = "sh test.sh"', check: str = "") -> Task:
    shop.commit_files({".peer.toml": config})
    task = shop.add_task("copy the price", check=check)
    shop.run_merge_queues()
    assert assess_start(shop.peer, [task.id]).stage == "baseline_failed"
    return shop.reload(task)


def test_tasks_follow_a_repair_through_a_rebase_and_stop_if_it_is_cancelled(
    shop: RepositoryPeer,
) -> None:
    """MERGE-7."""
    task = pause_task(shop)
    assert "--repair" in list_task_items(shop.peer)[0].remedy
    repair = submit_repair(shop.peer, task)
    assert submit_repair(shop.peer, task).id == repair.id
    shop.run_merge_queues()
    shop.run_agents(FIX)
    assert (shop.reload(task).state, shop.reload(task).attempt) == ("waiting", 0)
    shop.run_until_idle(COPY)
    shop.advance_branch({"other.txt": "new"})
    shop.run_merge_queues()
    assert shop.read_branch_file(task, "copy.txt") == "right"

    shop.command(repair, "cancel")
    shop.run_until_idle(COPY)
    assert shop.reload(task).state == "needs_input"
    assert len(shop.list_prompts()) == 2


def test_failed_repair_pauses_the_tasks_again_until_it_is_retried(shop: RepositoryPeer) -> None:
    task = pause_task(shop)
    repair = submit_repair(shop.peer, task)
    shop.run_until_idle("echo worse >> price.txt; echo ok")
    assert shop.reload(repair).state == "failed"
    assert (shop.reload(task).state, shop.reload(task).attempt) == ("needs_input", 0)
    shop.command(repair, "retry")
    shop.run_agents(FIX)
    shop.run_until_idle(COPY)
    assert shop.reload(task).state == "done"


def test_users_own_fix_cancels_a_repair_that_has_not_started(shop: RepositoryPeer) -> None:
    task = pause_task(shop)
    repair = submit_repair(shop.peer, task)
    shop.advance_branch({"price.txt": "right"})
    shop.run_merge_queues()
    assert shop.reload(repair).state == "cancelled"
    assert assess_start(shop.peer, [repair.id, task.id]).stage == "local"


@pytest.mark.parametrize(
    ("config", "check", "cause"),
    [
        ('setup = "false"', "", "setup"),
        ('check = "no-such-program"', "", "program"),
        ('check = "true"', "no-such-program", "task_check"),
    ],
)
def test_repair_is_refused_if_no_test_has_run(
    shop: RepositoryPeer, config: str, check: str, cause: str
) -> None:
    task = pause_task(shop, config, check)
    assert classify_failure(shop.peer, task) == cause
    assert "--repair" not in list_task_items(shop.peer)[0].remedy
    with pytest.raises(UsageError):
        submit_repair(shop.peer, task)


def test_repair_does_not_follow_the_paused_tasks_skill(shop: RepositoryPeer) -> None:
    skill = {".claude/skills/release/SKILL.md": "Raise the version."}
    shop.commit_files({".peer.toml": 'check = "sh test.sh"', **skill})
    task = shop.add_task("prepare a release", skill="release")
    shop.run_merge_queues()
    assert submit_repair(shop.peer, shop.reload(task)).options.skill == ""
