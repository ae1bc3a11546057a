"""The merge state follows the user's history, branches and directories."""

from __future__ import annotations

import shlex
import shutil
import subprocess
from typing import Any

import pytest

from peer.coding.code.merging.errors import MergeError, StrandedError
from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.merging.rebase import rebase_queues
from peer.coding.code.merging.refresh import refresh_queues
from peer.coding.code.operations.task import read_diff
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.repository.copies import load_copies
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.views.tasks import summarize_task
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.action_items import list_action_items
from soma_protocol.errors import UsageError
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer, accept_done_tasks
from tests.support.tasks.merges import BRANCH, add_task, call, land, plain_shop, shop
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["plain_shop", "shop", "squad"]

SQUASH = f"git merge --squash {BRANCH}; git commit -m Title"
PICK = f"git cherry-pick {BRANCH}~2"
REVERT = "git revert --no-edit HEAD"
EDIT = "echo edited > price.txt; git commit -am Edit"
PRUNE = "git reflog expire --expire=now --all; git gc --prune=now"
LINES = "".join(f"{number}\n" for number in range(20))


def run_script(shop: RepositoryPeer, script: str) -> None:
    subprocess.run(["sh", "-ec", script], cwd=shop.repo, check=True)


def read_states(shop: RepositoryPeer, *tasks: Task) -> str:
    refresh_queues(shop.peer)
    rows = [summarize_task(shop.peer, shop.reload(task)).to_json() for task in tasks]
    names = ("merged", "stranded")
    return " ".join("+".join(filter(row.get, names)) or "offered" for row in rows)


def land_in_clone(shop: RepositoryPeer) -> Task:
    run_script(shop, "git clone -c user.name=Kay -c user.email=kay@example.org . ../other")
    options = TaskOptions(engine="hand", repo=str(shop.repo.parent / "other"))
    return land(shop, {"b": "1\n"}, task=submit.add_task(shop.peer, "Other", options=options))


HISTORIES = {
    "squash-edit": (f"{SQUASH}; {EDIT}", "merged merged merged"),
    "squash-revert": (f"{SQUASH}; {REVERT}; {EDIT}", "merged merged merged"),
    "reword": (f"{PICK}; git commit --amend -m Other", "merged offered offered"),
    "amend": (f"{PICK}; echo 7 > price.txt; git commit -a --amend -C @", "merged offered offered"),
    "by-hand": (
        "echo new > new; git add new; git commit -m A",
        "offered offered merged",
    ),
    "trailer-only": (f"git commit --allow-empty -C {BRANCH}", "offered offered offered"),
    "one-file": (
        f"{PICK}; git checkout @^ list; git commit --amend -C @",
        "offered offered offered",
    ),
    "one-hunk": (
        f"{PICK}; git show @:list | grep -v end > list; git commit -a --amend -C @",
        "offered offered offered",
    ),
    "same-lines": (EDIT, "offered offered offered"),
}


def test_state_follows_the_content_of_the_history(shop: RepositoryPeer) -> None:
    """MORN-2."""
    shop.commit_files({"list": LINES})
    first = land(shop, {"price.txt": "12\n", "list": f"start\n{LINES}end\n"})
    tasks = [first, land(shop, {"price.txt": "13\n"}), land(shop, {"new": "new\n"})]
    refresh_queues(shop.peer)
    for script, expected in shop.try_each(HISTORIES.values()):
        run_script(shop, script)
        assert read_states(shop, *tasks) == expected


def test_tasks_that_undo_each_other_are_not_merged_early(
    shop: RepositoryPeer,
) -> None:
    """MORN-2."""
    shop.commit_files({"a": "1\n"})
    tasks = [land(shop, {"a": f"{value}\n"}) for value in (2, 1, 2)]
    merge_tasks(shop.peer, [tasks[0].id])
    assert read_states(shop, *tasks) == "merged offered offered"
    merge_tasks(shop.peer, [tasks[1].id])
    assert read_states(shop, *tasks) == "merged merged offered"


@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_reset_offers_tasks_again_in_their_order(shop: RepositoryPeer, is_rebuilt: bool) -> None:
    """MORN-2."""
    first = land(shop, {"a": "1\n"})
    if is_rebuilt:
        refresh_queues(shop.peer)
        run_git(shop.repo, "merge", BRANCH)
        assert read_states(shop, first) == "merged"
    second = land(shop, {"a": "2\n"}, task=add_task(shop, "Next", first))
    merge_tasks(shop.peer, ())
    run_script(shop, f"git reset --hard @~2; {PRUNE}")
    assert call(shop, "task", "show", first.id)["merged"] is False
    assert merge_tasks(shop.peer, [second.id]).merged == (first.id, second.id)
    assert (shop.repo / "a").read_text() == "2\n"


def test_dropped_task_can_be_rebuilt_or_cancelled_after_its_queue_moved_on(
    shop: RepositoryPeer,
) -> None:
    kept, cancelled = land(shop, {"a": "1\n"}), land(shop, {"b": "1\n"})
    merge_tasks(shop.peer, ())
    later = land(shop, {"c": "1\n"})
    run_script(shop, "git reset --hard @~2")
    assert read_states(shop, kept, cancelled) == "offered offered"
    submit_command(shop.peer, cancelled, "cancel")
    assert shop.get_queue(later).state.tip == later.code.landed[0]
    rebase_queues(shop.peer)
    shop.run_until_idle("exit 1")
    accept_done_tasks(shop.peer)
    assert merge_tasks(shop.peer, ()).merged == (kept.id, later.id)
    assert not (shop.repo / "b").exists()


def test_archived_task_still_follows_the_history(shop: RepositoryPeer) -> None:
    """MORN-2."""
    tasks = []
    for name in "abc":
        tasks.append(land(shop, {name: "1\n"}))
        merge_tasks(shop.peer, ())
    cases = [
        (f"{REVERT}~2", "merged merged merged"),
        ("git rebase --onto @~2 @~1", "merged offered merged"),
        (f"git reset --hard @~2; {PRUNE}", "merged offered offered"),
    ]
    for script, expected in shop.try_each(cases):
        run_script(shop, script)
        assert read_states(shop, *tasks) == expected


def test_rebuild_keeps_the_rest_of_a_partial_pick(shop: RepositoryPeer) -> None:
    """MORN-2."""
    task = land(shop, {"a": "1\n", "b": "1\n"})
    refresh_queues(shop.peer)
    run_script(shop, f"git checkout {BRANCH} a; git commit -C {BRANCH}")
    rebase_queues(shop.peer)
    shop.run_until_idle("exit 1")
    assert read_states(shop, task) == "offered"


@pytest.mark.slow
def test_reset_reaches_a_remote_coordinator(squad: RemoteSquad) -> None:
    """MORN-2."""
    task = squad.submit("echo 1 > a")
    squad.run_night(task)
    accept_done_tasks(squad.submitter)
    merge_tasks(squad.submitter, ())
    for script, is_merged in (("true", True), (f"git reset --hard @^; {PRUNE}", False)):
        run_script(squad.shop, script)
        refresh_queues(squad.submitter)
        assert homes.get_task(squad.submitter, task.id).is_merged == is_merged
        squad.step(squad.submitter, squad.coordinator, squad.submitter)
        assert homes.get_task(squad.coordinator, task.id).code.merged == is_merged
    open_mirror(squad.submitter, squad.shop.get_queue(task)).git.run("gc", "--prune=now")
    assert merge_tasks(squad.submitter, ()).merged == (task.id,)


def test_merged_task_follows_the_fate_of_its_branch(shop: RepositoryPeer) -> None:
    """MORN-2."""
    run_script(shop, "git switch -c topic")
    task = land(shop, {"a": "1\n"})
    merge_tasks(shop.peer, ())
    cases = [
        (f"{EDIT}; git rebase main topic", "merged"),
        ("git checkout --orphan a topic; git commit -m A; git branch -M topic", "merged"),
        ("git branch -D topic", "merged"),
        ("git branch -f topic", "offered"),
    ]
    for script, expected in shop.try_each(cases):
        run_script(shop, f"git switch main; {script}; {PRUNE}")
        assert read_states(shop, task) == expected


@pytest.mark.parametrize("command", ["mv", "git clone"])
def test_moved_repository_is_found_and_its_successor_is_left_alone(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    """MORN-31."""
    task = land(shop, {"a": "1\n"})
    moved = shop.repo.parent / "moved"
    name = shlex.quote(shop.repo.name)
    run_script(shop, f"cd ..; {command} {name} moved; rm -rf {name}; git init -b main {name}")
    shop.commit_files({"unrelated": "1\n"})
    assert add_task(shop).code.queue != task.code.queue
    monkeypatch.chdir(shop.repo)
    with pytest.raises(StrandedError):
        merge_tasks(shop.peer, ())
    run_git(moved, "config", "user.name", "Kay")
    run_git(moved, "config", "user.email", "kay@example.org")
    monkeypatch.chdir(moved)
    assert merge_tasks(shop.peer, ()).merged == (task.id,)
    assert (moved / "a").exists()
    options = TaskOptions(engine="hand", repo=str(moved))
    assert submit.add_task(shop.peer, "Next", options=options).code.queue == task.code.queue


def test_fix_of_a_stranded_task_merges_only_its_change(shop: RepositoryPeer) -> None:
    """MORN-31."""
    run_script(shop, "git switch -c topic")
    shop.commit_files({"draft": "1\n"})
    task = land(shop, {"a": "1\n"})
    run_script(shop, "git switch main; git branch -D topic")
    report = call(shop, "status", "report")
    assert report["ready"] == report["not_ready"] == []
    (item,) = [item for item in report["action_items"] if item["kind"] == "stranded_tasks"]
    assert call(shop, *shlex.split(item["remedy"].split("`")[1])[1:])["merged"] == [task.id]
    assert not (shop.repo / "draft").exists()
    assert "stranded_tasks" not in [item.kind for item in list_action_items(shop.peer)]
    run_script(shop, "git reset --hard @^")
    assert read_states(shop, task) == "offered"


def test_into_uses_the_check_of_that_branch_and_one_repository(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = land(shop, {"a": "1\n"})
    other = land_in_clone(shop)
    run_script(shop, "git branch release; git -C ../other branch release; git switch -c strict")
    shop.commit_files({".peer.toml": 'check = "test ! -e a"\n'})
    monkeypatch.chdir(shop.repo)
    for name in ("missing", "strict~1", BRANCH):
        with pytest.raises(UsageError):
            merge_tasks(shop.peer, (), into=name)
    with pytest.raises(MergeError):
        merge_tasks(shop.peer, (), into="strict")
    assert merge_tasks(shop.peer, (), into="release").merged == (task.id,)
    assert read_states(shop, task, other) == "merged offered"


def test_diff_and_merge_keep_to_the_current_repository(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    from peer.coding.forge.pull_requests.selection import select_pull_requests  # noqa: PLC0415

    task = land(shop, {"a": "1\n"})
    other = land_in_clone(shop)
    monkeypatch.chdir(shop.repo)
    environment = shop.cli.environment
    monkeypatch.setattr(shop.cli, "base", shop.repo)
    [selection], _ = select_pull_requests(shop.peer, ())
    assert [member.id for member in selection.tasks] == [task.id]
    for command, key, ids in (
        ("diff", "tasks", [task.id]),
        ("merge", "merged", [task.id]),
        ("merge", "merged", []),
    ):
        result = shop.cli.run(["task", command, "--as", "core", "--json"], env=environment)
        assert result.json[key] == ids
        assert shop.get_queue(other).path in result.stderr
    assert read_states(shop, task, other) == "merged offered"


def test_diff_in_another_repository_leaves_a_review_in_force(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MORN-4."""
    land(shop, {"a": "1\n"})
    other = land_in_clone(shop)
    api = Peer("", shop.peer.identity, local=shop.peer)
    for directory in (shop.repo, shop.get_queue(other).path):
        monkeypatch.chdir(directory)
        read_diff(api.local)
    assert merge_tasks(shop.peer, ()).merged == (other.id,)
    land(shop, {"unseen": "1\n"})
    monkeypatch.chdir(shop.repo)
    with pytest.raises(MergeError):
        merge_tasks(shop.peer, ())


def test_dependent_brings_a_predecessor_that_went_to_another_branch(shop: RepositoryPeer) -> None:
    first = land(shop, {"a": "1\n"})
    second = land(shop, {"b": "1\n"}, task=add_task(shop, "Next", first))
    run_script(shop, "git branch release")
    merge_tasks(shop.peer, [first.id], into="release")
    assert merge_tasks(shop.peer, ()).merged == (first.id, second.id)


def test_rebase_into_has_the_agent_resolve_a_conflict_with_that_branch(
    shop: RepositoryPeer,
) -> None:
    task = land(shop, {"price.txt": "12\n"})
    run_script(shop, f"git switch -c release; {EDIT}; git switch main")
    assert call(shop, "task", "diff", task.id, "--into", "release")["tasks"] == [task.id]
    with pytest.raises(MergeError, match="--into release"):
        merge_tasks(shop.peer, [task.id], into="release")
    rebase_queues(shop.peer, task.id, into="release")
    shop.run_until_idle("grep -q edited price.txt && echo 25 > price.txt; echo ok")
    call(shop, "task", "diff")
    accept_done_tasks(shop.peer)
    merge_tasks(shop.peer, ())
    assert run_git(shop.repo, "show", "release:price.txt") == "25"


@pytest.mark.parametrize("damage", ["branch", "repository", "mirror", "conflict"])
def test_broken_queue_blocks_no_other(shop: RepositoryPeer, damage: str) -> None:
    """MORN-31."""
    broken = land_in_clone(shop)
    task = land(shop, {"a": "1\n"})
    call(shop, "task", "diff")
    other = shop.repo.parent / "other"
    if damage == "branch":
        run_script(shop, "cd ../other; git switch -c next; git branch -D main")
    elif damage == "conflict":
        run_script(shop, "cd ../other; echo 2 > b; git add b")
        run_git(other, "commit", "-m", "Conflict")
    else:
        mirror = open_mirror(shop.peer, shop.get_queue(broken))
        shutil.rmtree(mirror.objects if damage == "mirror" else other)
    assert task.id in [row["id"] for row in call(shop, "status", "report")["ready"]]
    code = 2 if damage in ("branch", "repository") else 1
    if damage == "repository":
        diff = shop.cli("task", "diff", "--json", "--as", "core", code=code).json
        assert diff["tasks"] == [task.id]
        assert shop.cli("task", "rebase", "--json", "--as", "core", code=code).json["failures"]
    outcome = shop.cli("task", "merge", "--json", "--as", "core", code=code).json
    assert outcome["merged"] == [task.id]
    assert [failure["tasks"] for failure in outcome["failures"]] == [[broken.id]]


def test_deleted_branch_blocks_no_other_branch_of_its_repository(shop: RepositoryPeer) -> None:
    """MORN-31."""
    run_script(shop, "git switch -c topic")
    stranded = land(shop, {"b": "1\n"})
    run_script(shop, "git switch main")
    task = land(shop, {"a": "1\n"})
    run_script(shop, "git branch -D topic")
    outcome = merge_tasks(shop.peer, ())
    assert outcome.merged == (task.id,)
    assert [failure.tasks for failure in outcome.failures] == [(stranded.id,)]


def test_refresh_only_lists_the_refs_while_none_has_moved(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    land(shop, {"a": "1\n"})
    for _ in range(2):  # The first call creates the `peer/` branch.
        refresh_queues(shop.peer)
    commands: list[str] = []
    run_binary = Git.run_binary

    def record_command(git: Git, *arguments: str, **options: Any) -> bytes:
        commands.append(arguments[0])
        return run_binary(git, *arguments, **options)

    monkeypatch.setattr(Git, "run_binary", record_command)
    refresh_queues(shop.peer)
    assert commands == ["show-ref"]


@pytest.mark.parametrize("option", ["--filter=blob:none"])
def test_state_follows_a_clone_without_the_full_history(shop: RepositoryPeer, option: str) -> None:
    run_script(shop, f"{EDIT}; git config uploadpack.allowFilter true")
    identity = "-c user.name=Kay -c user.email=kay@example.org"
    run_script(shop, f"git clone --no-local {option} {identity} . ../other")
    options = TaskOptions(engine="hand", repo=str(shop.repo.parent / "other"))
    task = land(shop, {"a": "1\n"}, task=submit.add_task(shop.peer, "Fix", options=options))
    merge_tasks(shop.peer, ())
    run_script(shop, f"cd ../other; {REVERT}")
    assert read_states(shop, task) == "merged"
    run_script(shop, "cd ../other; git reset --hard @~2")
    assert read_states(shop, task) == "offered"


def test_task_that_undoes_an_unmerged_one_is_not_merged_without_it(shop: RepositoryPeer) -> None:
    """MORN-2."""
    shop.commit_files({"a": "safe\n"})
    tasks = [land(shop, {"a": "debug\n", "b": "1\n"}), land(shop, {"a": "safe\n", "c": "1\n"})]
    with pytest.raises(MergeError):
        merge_tasks(shop.peer, [tasks[1].id])
    merge_tasks(shop.peer, ())
    assert (shop.repo / "a").read_text() == "safe\n"


def test_retention_keeps_a_task_that_a_reset_has_dropped(shop: RepositoryPeer) -> None:
    """MORN-2."""
    task = land(shop, {"a": "1\n"})
    merge_tasks(shop.peer, ())
    run_script(shop, f"git reset --hard @^; {PRUNE}")
    for is_readable in shop.try_each([True, False]):
        place = shop.repo.rename(shop.repo if is_readable else shop.repo.parent / "unmounted")
        shop.delete_finished_tasks()
        place.rename(shop.repo)
        assert merge_tasks(shop.peer, ()).merged == (task.id,)


def test_files_are_not_copied_from_the_successor_of_a_repository(shop: RepositoryPeer) -> None:
    """MORN-31."""
    shop.commit_files({".gitignore": ".env\n", ".peer.toml": 'copy = [".env"]\n'})
    task = add_task(shop)
    shop.repo.rename(shop.repo.parent / "moved")
    run_git(shop.repo.parent, "init", "-b", "main", shop.repo.name)
    shop.commit_files({".gitignore": ".env\n"})
    (shop.repo / ".env").write_text("of another project")
    with pytest.raises(UsageError):
        load_copies(shop.peer, shop.get_queue(task), task)
