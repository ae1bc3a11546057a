"""Tasks that start from the user's working tree, and their merge (MERGE-11, MORN-6, MORN-7)."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from peer.coding.code.merging.diff import read_task_diff, read_unmerged_diff
from peer.coding.code.merging.errors import MergeError
from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.merging.rebase import rebase_queues
from peer.coding.code.merging.results import fetch_result
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.plan_file import read_plan
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.submit import submit_tasks
from soma_protocol.errors import SecretError, UsageError
from tests.support.repositories import FINISH, finish_with_output, read_objects, run_git
from tests.support.tasks.git_repositories import RepositoryPeer, accept_done_tasks, shop
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]

CHECK = {".peer.toml": 'check = "sh test.sh"\n'}
TOKEN = "ghp_" + "a1B2" * 9
SUBMODULE = "git init -q lib; (cd lib; touch a; git add a; git commit -qm a); git add lib"


@pytest.fixture(autouse=True)
def _identity(monkeypatch: pytest.MonkeyPatch) -> None:
    for role in ("AUTHOR", "COMMITTER"):
        monkeypatch.setenv(f"GIT_{role}_NAME", "Kay")
        monkeypatch.setenv(f"GIT_{role}_EMAIL", "kay@example.org")


def edit(shop: RepositoryPeer, script: str) -> None:
    subprocess.run(["sh", "-ec", script], cwd=shop.repo, check=True)


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def finish_draft(shop: RepositoryPeer) -> Task:
    """Return a done task that has extended an untracked file and added another."""
    edit(shop, "seq 9 > draft.txt")
    task = shop.add_task(uncommitted=True)
    shop.run_until_idle("echo 10 >> draft.txt; echo new > agent.txt; echo ok")
    assert shop.reload(task).state == "done"
    accept_done_tasks(shop.peer)
    return shop.reload(task)


def test_review_sees_every_kind_of_change_and_ends_done_despite_failing_tests(
    shop: RepositoryPeer,
) -> None:
    shop.commit_files({**CHECK, "gone": "x", "folder/a": "x", "file": "x"})
    edit(
        shop,
        "echo s > staged; git add staged; rm -r gone folder file; ln -s /etc folder; mkdir file;"
        "echo x > file/b; printf '\\0\\377' > binary; chmod +x test.sh; echo x > debug.log",
    )
    before = read_files(shop.repo / ".git")
    task = shop.add_task(uncommitted=True)
    shop.run_until_idle(
        finish_with_output(
            "test -x test.sh -a -L folder -a -f file/b -a -f binary -a ! -e gone -a ! -e debug.log"
            ' && cat $(printf %s "$1" | grep -o "/[^ ]*uncommitted-change.diff")'
        )
    )
    task = shop.reload(task)
    assert (task.state, task.attempt, task.code.landed) == ("done", 1, ())
    assert "+++ b/staged" in (task.result or "")
    assert not merge_tasks(shop.peer, []).merged
    assert read_files(shop.repo / ".git") == before


@pytest.mark.parametrize(("script", "check"), [("touch new", ""), ("true", "sh test.sh")])
def test_changed_files_and_the_tasks_own_check_are_still_checked(
    shop: RepositoryPeer, script: str, check: str
) -> None:
    shop.commit_files(CHECK)
    task = shop.add_task(uncommitted=True, check=check)
    shop.run_agents(f"{script}; {FINISH}")
    shop.run_merge_queues()
    assert shop.list_outcomes(task) == ["check_failed"]


@pytest.mark.parametrize(
    ("script", "error", "name"),
    [
        (f"echo {TOKEN} >> price.txt", SecretError, "price.txt"),
        ("echo PASSWORD=hunter2 > .env", SecretError, ".env"),
        ("echo '*.key filter=crypt' > .gitattributes; touch a.key", UsageError, "a.key"),
        (SUBMODULE, UsageError, "lib"),
        (f"{SUBMODULE}; git commit -qm lib; echo x > lib/a", UsageError, "lib"),
        ("git rev-parse HEAD > .git/MERGE_HEAD", UsageError, "merge"),
        ("git config core.worktree ../..", UsageError, "working tree"),
    ],
)
def test_unsafe_changes_are_refused_by_name_and_not_stored(
    shop: RepositoryPeer, script: str, error: type[Exception], name: str
) -> None:
    edit(shop, script)
    with pytest.raises(error, match=name):
        shop.add_task(uncommitted=True)
    assert not shop.list_mirrors()


def test_ordinary_task_is_separate_and_the_snapshots_refs_are_deleted(shop: RepositoryPeer) -> None:
    shop.commit_files({"fixture": TOKEN})
    edit(shop, "echo ' draft' >> fixture")
    ordinary = shop.add_task()
    task = shop.add_task(uncommitted=True)
    with pytest.raises(UsageError):
        shop.add_task("next", task)
    shop.run_until_idle(f"grep draft fixture || touch new; {FINISH}")
    assert shop.read_branch_file(ordinary, "fixture") == TOKEN
    root = shop.get_queue(task).state.root
    shop.delete_finished_tasks()
    assert not run_git(shop.get_mirror(ordinary), "for-each-ref", "--contains", root)


def test_plan_shares_one_snapshot_and_is_new_only_after_an_edit(shop: RepositoryPeer) -> None:
    path = shop.repo / "plan.toml"
    path.write_text('task = [{name = "a", text = "A"}, {name = "b", text = "B", after = ["a"]}]')
    plan = read_plan(str(path), TaskOptions(repo=str(shop.repo), uncommitted=True))
    for script, is_new in (("true", True), ("true", False), ("touch more", True)):
        edit(shop, script)
        prepared = prepare_tasks(shop.peer, plan, "internal")
        assert ("  untracked: plan.toml" in prepared.describe_snapshots(shop.peer)) == is_new
        submitted = submit_tasks(shop.peer, prepared)
        assert submitted.is_new == is_new
        assert len({task.code.queue for task in submitted.tasks}) == 1


def test_merge_changes_only_files_while_the_work_is_uncommitted(shop: RepositoryPeer) -> None:
    from peer.coding.forge.pull_requests.publish import publish_tasks  # noqa: PLC0415

    task = finish_draft(shop)
    scripts = ["true", "git add .; sed -i 1d draft.txt", "git switch -qc b"]
    for script in shop.try_each(scripts):
        edit(shop, script)
        draft = (shop.repo / "draft.txt").read_text()
        before = read_files(shop.repo / ".git")
        for diff in (read_task_diff(shop.peer, task), read_unmerged_diff(shop.peer, [task])):
            assert {file.path: file.added for file in diff.files} == {
                "agent.txt": 1,
                "draft.txt": 1,
            }
        with pytest.raises(MergeError):
            publish_tasks(shop.peer, [])
        with pytest.raises(UsageError):
            fetch_result(shop.peer, task.id, None, None)
        outcome = merge_tasks(shop.peer, [])
        assert (outcome.working_trees, outcome.commit) == ((str(shop.repo),), None)
        assert (shop.repo / "draft.txt").read_text() == f"{draft}10\n"
        assert read_files(shop.repo / ".git") == before
        assert shop.reload(task).is_merged


def test_merge_adds_one_commit_once_the_work_is_committed(shop: RepositoryPeer) -> None:
    finish_draft(shop)
    scripts = ["true", "sed -i 1d draft.txt", "git switch -qc b"]
    for script in shop.try_each(scripts):
        edit(shop, f"{script}; git add .; git commit -qm mine")
        merge_tasks(shop.peer, [])
        assert run_git(shop.repo, "log", "--format=%s") == "fix the price\nmine\nstart"
        assert not run_git(shop.repo, "status", "--porcelain")
        assert b"Snapshot" not in read_objects(shop.repo)


def test_merge_changes_nothing_if_it_cannot_change_everything(shop: RepositoryPeer) -> None:
    finish_draft(shop)
    scripts = [
        "git stash -qu",
        "echo 11 >> draft.txt",
        "echo agent.txt >> .gitignore; touch agent.txt",
    ]
    for script in shop.try_each(scripts):
        edit(shop, script)
        before = read_files(shop.repo)
        with pytest.raises(MergeError):
            merge_tasks(shop.peer, [])
        assert read_files(shop.repo) == before


def test_merge_of_both_kinds_reports_a_check_that_later_edits_broke(shop: RepositoryPeer) -> None:
    shop.commit_files({**CHECK, "price.txt": "right\n"})
    finish_draft(shop)
    shop.add_task()
    shop.run_until_idle("touch ordinary; echo ok")
    edit(shop, "echo wrong > price.txt")
    outcome = merge_tasks(shop.peer, [])
    assert (len(outcome.merged), outcome.is_failing) == (2, True)
    assert run_git(shop.repo, "diff", "--name-only", "HEAD^", "HEAD") == "ordinary"
    assert (shop.repo / "agent.txt").exists()


def test_other_machines_review_change_and_rebase_uncommitted_work(squad: RemoteSquad) -> None:
    shop = squad.shop
    shop.commit_files(CHECK)
    edit(shop, "echo draft > draft.txt")
    review = squad.submit(
        finish_with_output("cat ../inputs/uncommitted-change.diff"), uncommitted=True
    )
    task = squad.submit("echo right > price.txt", uncommitted=True)
    squad.run_night(review, task)
    assert "+draft" in (shop.reload(review).result or "")
    edit(shop, "echo mine > price.txt")
    with pytest.raises(MergeError):
        merge_tasks(shop.peer, [])
    assert not rebase_queues(shop.peer)
    assert rebase_queues(shop.peer, task.id)
    squad.run_night(task)
    assert merge_tasks(shop.peer, []).merged == (task.id,)
    assert (shop.repo / "price.txt").read_text() == "right\n"
    assert b"draft" not in read_objects(shop.repo)


def test_merge_keeps_a_file_that_a_nested_repository_ignores(shop: RepositoryPeer) -> None:
    edit(shop, "seq 9 > draft.txt")
    shop.add_task(uncommitted=True)
    shop.run_until_idle("mkdir lib; echo new > lib/data; echo ok")
    edit(shop, "git init -q lib; echo data > lib/.gitignore; echo mine > lib/data")
    with pytest.raises(MergeError):
        merge_tasks(shop.peer, [])
    assert (shop.repo / "lib/data").read_text() == "mine\n"


def test_merge_keeps_an_ignored_file_that_appears_during_the_checks(shop: RepositoryPeer) -> None:
    shop.commit_files({".peer.toml": 'check = "true"\n'})
    finish_draft(shop)
    edit(shop, "echo agent.txt >> .gitignore")
    accept_done_tasks(shop.peer)
    with pytest.raises(MergeError):
        merge_tasks(shop.peer, [], log=lambda line: edit(shop, "echo mine > agent.txt"))
    assert (shop.repo / "agent.txt").read_text() == "mine\n"
