"""`peer task merge` puts finished tasks on the user's branch once, or changes nothing at all."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer.coding.code.merging import merge, refresh
from peer.coding.code.merging.refresh import refresh_queues
from peer.coding.code.workspace.runner import CheckBlockedError
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.worker.methods import reload_settings
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer, accept_done_tasks
from tests.support.tasks.merges import BRANCH, add_task, call, land, plain_shop, shop

pytestmark = pytest.mark.integration

__all__ = ["plain_shop", "shop"]


def refuse_merge(shop: RepositoryPeer, *arguments: str) -> str:
    """Assert that a merge fails without changing anything, and return its error."""
    commands = (("rev-parse", "main"), ("status", "--porcelain"), ("diff",), ("stash", "list"))
    before = [run_git(shop.repo, *command) for command in commands]
    error = shop.cli("task", "merge", *arguments, "--as", "core", code=1).stderr
    assert [run_git(shop.repo, *command) for command in commands] == before
    return error


def list_trailers(shop: RepositoryPeer, branch: str = "main") -> list[str]:
    return re.findall(r"Peer-Task: (\w+)", run_git(shop.repo, "log", "--reverse", branch))


def list_branches(shop: RepositoryPeer) -> list[str]:
    return run_git(shop.repo, "branch", "--format=%(refname:short)").split()


def test_merge_replays_onto_an_amended_branch_as_the_user_and_cleans_up(
    shop: RepositoryPeer,
) -> None:
    first = land(shop, {"a": "1\n"})
    second = land(shop, {"a": "2\n", "b": "1\n"}, task=add_task(shop, "Second\n\nDetails", first))
    assert [task["id"] for task in call(shop, "task", "list")] == [second.id, first.id]
    assert (
        run_git(shop.repo, "rev-parse", BRANCH) == call(shop, "task", "show", second.id)["commit"]
    )
    (shop.repo / "price.txt").write_text("amended\n")
    run_git(shop.repo, "commit", "-qa", "--amend", "-m", "start again")
    (shop.repo / "test.sh").write_text("uncommitted\n")
    ready = call(shop, "status", "report")["ready"]
    assert [(row["files"], row["added"], row["removed"]) for row in ready] == [(1, 1, 0), (2, 2, 1)]
    files = call(shop, "task", "diff")["files"]
    assert {file["path"]: file["patch"][-3:] for file in files} == {"a": "+2\n", "b": "+1\n"}

    outcome = call(shop, "task", "merge")

    assert outcome["merged"] == list_trailers(shop) == [first.id, second.id]
    assert outcome["commit"] == run_git(shop.repo, "rev-parse", "HEAD")
    assert run_git(shop.repo, "log", "-1", "--format=%an %ce %s") == "Kay kay@example.org Second"
    assert (shop.repo / "a").read_text() == "2\n"
    assert run_git(shop.repo, "status", "--porcelain") == "M test.sh"
    assert list_branches(shop) == ["main"]
    assert call(shop, "task", "list") == []
    assert call(shop, "task", "show", first.id)["merged"] is True
    assert call(shop, "task", "merge")["merged"] == []


def test_merge_with_ids_takes_predecessors_and_leaves_other_tasks(shop: RepositoryPeer) -> None:
    first = land(shop, {"a": "1\n"})
    other = land(shop, {"other": "1\n"})
    last = land(shop, {"a": "2\n"}, task=add_task(shop, "Last", first))
    assert call(shop, "task", "merge", last.id[:8])["merged"] == [first.id, last.id]
    assert not (shop.repo / "other").exists()
    assert call(shop, "task", "merge")["merged"] == [other.id]


def test_conflict_changes_nothing_and_names_the_task_and_the_file(shop: RepositoryPeer) -> None:
    """MORN-1."""
    harmless = land(shop, {"a": "1\n"})
    task = land(shop, {"price.txt": "12\n"})
    shop.commit_files({"price.txt": "13\n"})
    error = refuse_merge(shop)
    assert task.id[:8] in error
    assert "peer task rebase" in error
    assert call(shop, "task", "show", harmless.id)["merged"] is False


@pytest.mark.parametrize("shop", ["free_slot"], indirect=True)
def test_rebase_has_the_agent_resolve_a_conflict_with_the_users_commit(
    shop: RepositoryPeer,
) -> None:
    task = land(shop, {"price.txt": "12\n"})
    shop.commit_files({"price.txt": "13\n"})
    shop.script.write_text("grep -q '^<<<<<<<' price.txt && echo 25 > price.txt; echo ok\n")
    assert call(shop, "task", "rebase")["coordinators"] == ["core"]
    shop.cli("task", "log", "--follow", task.id, "--as", "core")
    accept_done_tasks(shop.peer)
    assert call(shop, "task", "merge")["merged"] == [task.id]
    assert (shop.repo / "price.txt").read_text() == "25\n"


def test_check_runs_only_on_a_new_tree_and_a_failure_names_the_task(shop: RepositoryPeer) -> None:
    """MORN-1. The check comes from the user's commit, although a task has replaced it."""
    shop.commit_files({".peer.toml": 'check = "! ls mine b"\n'})
    first = land(shop, {"a": "1\n", ".peer.toml": ""})
    culprit = land(shop, {"b": "1\n"})
    land(shop, {"c": "1\n"})
    shop.commit_files({"mine": "1\n"})
    accept_done_tasks(shop.peer)
    error = refuse_merge(shop)
    assert culprit.id[:8] in error
    assert first.id[:8] not in error
    run_git(shop.repo, "reset", "-q", "--hard", "HEAD^")
    messages: list[str] = []
    assert len(merge.merge_tasks(shop.peer, (), log=messages.append).merged) == 3
    assert messages == []


def test_own_check_of_a_task_is_repeated_on_the_moved_branch(shop: RepositoryPeer) -> None:
    task = land(shop, {"a": "1\n"}, task=add_task(shop, check="test ! -e mine"))
    shop.commit_files({"mine": "1\n"})
    assert task.id[:8] in refuse_merge(shop)


@pytest.mark.parametrize("name", ["debug.log", "untracked", "price.txt"])
def test_merge_never_overwrites_an_ignored_or_uncommitted_file(
    shop: RepositoryPeer, name: str
) -> None:
    """MORN-1."""
    run_git(shop.repo, "config", "merge.autoStash", "true")
    land(shop, {name: "theirs\n"})
    (shop.repo / name).write_text("mine\n")
    assert name in refuse_merge(shop)
    assert (shop.repo / name).read_text() == "mine\n"
    assert (BRANCH in list_branches(shop)) == (name != "debug.log")


def test_merge_refuses_a_file_that_has_got_a_filter_since_the_submission(
    shop: RepositoryPeer,
) -> None:
    """MORN-3."""
    land(shop, {"secret": "plain text\n"})
    shop.commit_files({".gitattributes": "secret filter=crypt\n"})
    assert "secret" in refuse_merge(shop)


def test_merge_runs_no_hook_or_driver_and_drops_a_forged_trailer(shop: RepositoryPeer) -> None:
    """MORN-2, MORN-3."""
    marker = shop.repo.parent / "ran"
    lines = "".join(f"{number}\n" for number in range(20))
    shop.commit_files({"list": lines, ".gitattributes": "list merge=own\n"})
    for hook in ("post-merge", "reference-transaction", "post-index-change"):
        path = shop.repo / ".git/hooks" / hook
        path.parent.mkdir(exist_ok=True)
        path.write_text(f"#!/bin/sh\ntouch {marker}\n")
    victim = land(shop, {"a": "1\n"})
    forged = f"Closes everything\n\nPeer-Task: {victim.id}"
    task = land(shop, {"list": f"{lines}end\n"}, task=add_task(shop, forged), message=forged)
    shop.commit_files({"list": f"start\n{lines}"})
    run_git(shop.repo, "config", "merge.own.driver", f"touch {marker}")
    for path in (shop.repo / ".git/hooks").iterdir():
        path.chmod(0o755)
    assert call(shop, "task", "merge", task.id)["merged"] == [task.id]
    assert not marker.exists()
    assert list_trailers(shop) == [task.id]
    assert call(shop, "task", "merge")["merged"] == [victim.id]


@pytest.mark.parametrize("line", ["Signed-off-by: Kay", "ghp_" + "a1" * 18])
def test_coordinators_unclean_message_reaches_no_branch(shop: RepositoryPeer, line: str) -> None:
    """MORN-20."""
    task = add_task(shop)
    land(shop, {"a": "1\n"}, task=task, message=f"Work\n\n{line}\nPeer-Task: {task.id}")
    refresh_queues(shop.peer)
    assert list_branches(shop) == ["main"]
    assert call(shop, "task", "merge")["merged"] == [task.id]
    assert line not in run_git(shop.repo, "log")


def test_branch_with_a_forged_trailer_is_not_offered_for_a_merge_by_hand(
    shop: RepositoryPeer,
) -> None:
    """MORN-2."""
    victim = land(shop, {"a": "1\n"})
    land(shop, {"b": "1\n"}, message=f"Work\n\nPeer-Task: {victim.id}")
    call(shop, "task", "list")
    assert list_branches(shop) == ["main"]


@pytest.mark.parametrize("method", ["--ff-only", "--squash"])
def test_tasks_that_were_merged_by_hand_are_not_merged_again(
    shop: RepositoryPeer, method: str
) -> None:
    """MORN-2."""
    task = land(shop, {"a": "1\n"})
    run_git(
        shop.repo, "merge", method, call(shop, "task", "show", task.id)["result_metadata"]["branch"]
    )
    if method == "--squash":
        run_git(shop.repo, "commit", "--no-edit")
    shop.commit_files({"a": "changed later\n"})
    assert call(shop, "task", "show", task.id)["merged"] is True
    assert call(shop, "task", "merge")["merged"] == []
    assert list_branches(shop) == ["main"]
    shop.cli("task", "reject", task.id, "again", "--as", "core", code=2)


def test_merge_that_was_interrupted_after_the_fast_forward_is_not_repeated(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MORN-2."""
    task = land(shop, {"a": "1\n"})

    def interrupt(*arguments: object, **options: object) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(refresh, "stage_command", interrupt)
    with pytest.raises(KeyboardInterrupt):
        merge.merge_tasks(shop.peer, ())
    monkeypatch.undo()
    shop.commit_files({"a": "changed later\n"})
    assert call(shop, "task", "merge")["merged"] == []
    assert list_trailers(shop) == [task.id]
    assert call(shop, "task", "show", task.id)["merged"] is True


def test_returned_task_holds_back_its_dependents_and_merges_only_its_follow_up(
    shop: RepositoryPeer,
) -> None:
    task = land(shop, {"a": "1\n", "edited": "1\n"})
    dependent = land(shop, {"b": "1\n"}, task=add_task(shop, "Next", task))
    homes.apply_task_event(shop.peer, task, "rejected", shop.peer.clock.wall_ms())
    outcome = merge.merge_tasks(shop.peer, ())
    assert (outcome.merged, outcome.skipped) == ((), (dependent.id,))
    run_git(shop.repo, "cherry-pick", f"{BRANCH}^")
    shop.commit_files({"edited": "by the user\n"})
    land(shop, {"a": "2\n"}, task=task)
    files = call(shop, "task", "diff", task.id)["files"]
    assert [file["path"] for file in files] == ["a", "edited"]
    call(shop, "task", "merge")
    assert list_trailers(shop) == [task.id, dependent.id, task.id]
    assert (shop.repo / "a").read_text() == "2\n"


def test_merge_moves_each_target_branch_whatever_is_checked_out(shop: RepositoryPeer) -> None:
    on_main = land(shop, {"a": "1\n"})
    run_git(shop.repo, "switch", "-qc", "feature")
    on_feature = land(shop, {"b": "1\n"})
    run_git(shop.repo, "switch", "-qc", "unrelated")
    worktree = shop.repo.parent / "worktree"
    run_git(shop.repo, "worktree", "add", "-q", str(worktree), "feature")
    assert call(shop, "task", "merge")["merged"] == [on_main.id, on_feature.id]
    trailers = [list_trailers(shop, name) for name in ("main", "feature", "unrelated")]
    assert trailers == [[on_main.id], [on_feature.id], []]
    assert (worktree / "b").exists()
    assert not run_git(shop.repo, "status", "--porcelain")


def test_merge_leaves_a_branch_alone_while_the_user_rebases_it(shop: RepositoryPeer) -> None:
    land(shop, {"a": "1\n"})
    shop.commit_files({"mine": "1\n"})
    run_git(shop.repo, "-c", "sequence.editor=echo break >>", "rebase", "-qi", "HEAD^")
    refuse_merge(shop)


def test_users_commit_on_the_peer_branch_is_kept(shop: RepositoryPeer) -> None:
    land(shop, {"a": "1\n"})
    call(shop, "task", "list")
    run_git(shop.repo, "switch", "-q", BRANCH)
    shop.commit_files({"mine": "1\n"})
    run_git(shop.repo, "switch", "-q", "main")
    call(shop, "task", "merge")
    assert run_git(shop.repo, "show", f"{BRANCH}:mine") == "1"


def install_program(shop: RepositoryPeer, name: str, script: str) -> Path:
    path = shop.repo.parent / "bin" / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)
    return path


def test_commits_are_signed_if_the_user_signs_and_a_failure_changes_nothing(
    shop: RepositoryPeer,
) -> None:
    land(shop, {"a": "1\n"})
    run_git(shop.repo, "config", "commit.gpgSign", "true")
    run_git(shop.repo, "config", "gpg.program", str(install_program(shop, "sign", "exit 1")))
    refuse_merge(shop)
    script = r"cat >/dev/null; printf '\n[GNUPG:] SIG_CREATED \n' >&2; echo signature"
    install_program(shop, "sign", script)
    call(shop, "task", "merge")
    assert "gpgsig signature" in run_git(shop.repo, "cat-file", "commit", "main")


def test_pass_in_the_queue_does_not_count_for_a_check_that_was_merged_since(
    shop: RepositoryPeer,
) -> None:
    """MORN-1. The second task's tree has passed only the former check."""
    first = land(shop, {".peer.toml": 'check = "test ! -e b"\n'})
    second = land(shop, {"b": "1\n"})
    accept_done_tasks(shop.peer)
    call(shop, "task", "merge", first.id)
    assert second.id[:8] in refuse_merge(shop)


def test_check_of_a_merge_is_confined_for_the_tasks_of_every_coordinator(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SETUP-6. The user's own task comes first, and may run without a sandbox."""
    marker = shop.repo.parent / "escaped"
    shop.commit_files({".peer.toml": 'check = "test ! -e payload || sh payload"\n'})
    options = TaskOptions(engine="hand", repo=str(shop.repo), no_sandbox=True)
    own = land(shop, {"a": "1\n"}, task=submit.add_task(shop.peer, "Mine", options=options))
    foreign = land(shop, {"payload": f"touch {marker}\n"})
    queue = homes.get_merge_queue(shop.peer, own)
    shop.commit_files({"mine": "1\n"})
    homes.move_to_merge_queue(shop.peer, foreign, queue, "scout@lab")
    monkeypatch.setattr(refresh, "sync_tasks", lambda *arguments: None)
    monkeypatch.delenv("PEER_WORK_SANDBOX")
    monkeypatch.setattr("peer.engines.sandbox.probe.find_srt", lambda: None)
    reload_settings(shop.peer)
    with pytest.raises(CheckBlockedError):
        merge.merge_tasks(shop.peer, ())
    assert not marker.exists()


def test_branch_with_the_trailer_of_another_queues_task_is_not_offered(
    shop: RepositoryPeer,
) -> None:
    """MORN-2."""
    run_git(shop.repo, "switch", "-qc", "feature")
    victim = land(shop, {"a": "1\n"})
    run_git(shop.repo, "switch", "-q", "main")
    task = add_task(shop)
    land(shop, {"b": "1\n"}, task=task, message=f"Peer-Task: {task.id}\nPeer-Task: {victim.id}")
    call(shop, "task", "list")
    assert BRANCH not in list_branches(shop)


@pytest.mark.parametrize("is_rebased", [False, True])
def test_follow_up_is_not_lost_when_a_rebuild_combines_it_with_a_merged_commit(
    shop: RepositoryPeer, is_rebased: bool
) -> None:
    """MORN-2."""
    cancelled = land(shop, {"other": "1\n"})
    task = land(shop, {"a": "1\n"})
    refresh_queues(shop.peer)
    homes.apply_task_event(shop.peer, task, "rejected", shop.peer.clock.wall_ms())
    run_git(shop.repo, "cherry-pick", BRANCH)
    land(shop, {"b": "1\n"}, task=task)
    call(shop, "task", "cancel", cancelled.id)
    shop.cli("task", "log", "--follow", task.id, "--as", "core")
    assert len(shop.reload(task).code.landed) == 1
    assert call(shop, "task", "show", task.id)["merged"] is False
    if is_rebased:
        call(shop, "task", "rebase")
        shop.cli("task", "log", "--follow", task.id, "--as", "core")
    accept_done_tasks(shop.peer)
    assert call(shop, "task", "merge")["merged"] == [task.id]
    assert (shop.repo / "b").exists()
    assert call(shop, "task", "show", task.id)["merged"] is True


def test_merge_without_a_git_identity_names_the_settings(shop: RepositoryPeer) -> None:
    land(shop, {"a": "1\n"})
    run_git(shop.repo, "config", "user.name", "")
    assert "user.email" in shop.cli("task", "merge", "--as", "core", code=2).stderr
    assert list_trailers(shop) == []
