"""Results land on an integration branch only after their checks have passed."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from peer import Peer
from peer.coding.code.merging import merge
from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.code.workspace.cleanup import release_workspaces
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.lifecycle.transitions import interrupt_attempt
from peer.coding.tasks.operations.task import get_task
from peer.coding.tasks.storage.rows import NO_METADATA, Task
from peer.coding.tasks.submission import submit
from peer.coding.tasks.task_paths import get_task_dir
from peer.service.tick.phases import run_tick
from tests.support.homes import tasks as homes
from tests.support.repositories import FINISH, run_git
from tests.support.tasks.git_repositories import RepositoryPeer, accept_done_tasks, shop
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]

BRANCH = "peer/core/main"
# A task's text is the first line of its prompt. This agent runs it as a shell command.
OBEY = 'eval "$(printf "%s\\n" "$1" | head -n 1)"; ' + FINISH
RESOLVE = "grep -v '^[<=>]' price.txt > merged; mv merged price.txt; echo ok"


def commit_config(shop: RepositoryPeer, **commands: str) -> None:
    lines = [f"{name} = {json.dumps(command)}\n" for name, command in commands.items()]
    shop.commit_files({".peer.toml": "".join(lines)})


def list_states(shop: RepositoryPeer, *tasks: Task) -> list[str]:
    return [shop.reload(task).state for task in tasks]


def list_branch_tasks(shop: RepositoryPeer) -> list[str]:
    """Return the task of each unmerged commit in the user's repository, oldest first."""
    trailer = "--format=%(trailers:key=Peer-Task,valueonly)"
    return run_git(shop.repo, "log", "--reverse", trailer, f"main..{BRANCH}").split()


def run_in_parallel(shop: RepositoryPeer, *texts: str) -> list[Task]:
    """Run tasks that all start on the same commit, then give each result one turn in the queue."""
    tasks = [shop.add_task(text) for text in texts]
    shop.run_round(OBEY)
    return tasks


def test_dependent_task_starts_with_the_commits_of_its_predecessors(shop: RepositoryPeer) -> None:
    """MERGE-1: without a merge by the user."""
    left = shop.add_task("touch left")
    right = shop.add_task("touch right")
    last = shop.add_task("cat left right > both || exit 1", left, right)
    shop.run_until_idle(OBEY)
    assert list_branch_tasks(shop) == [left.id, right.id, last.id]
    assert shop.get_metadata(last)["changed"] == ["both"]
    assert shop.reload(last).code.authors == (shop.peer.address,)


def test_task_that_builds_on_an_agents_task_is_confined_although_the_sandbox_is_off(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-46."""
    problem = SimpleNamespace(has_worked_before=False)
    monkeypatch.setattr(
        "peer.coding.tasks.policy.confinement.find_sandbox_problem", lambda _: problem
    )
    planted = shop.add_task(by_agent=True)
    homes.apply_task_event(shop.peer, planted, "cancelled", 0)
    tip = shop.get_queue(planted).state.tip
    homes.update_task_code(shop.peer, planted, landed=(tip,), first_revision=1, last_revision=1)
    task = shop.add_task("touch a")
    shop.run_until_idle(OBEY)
    assert shop.reload(task).state == "failed"
    assert not shop.prompts.exists()


def test_conflict_returns_to_the_same_directory_with_markers_and_ignored_files(
    shop: RepositoryPeer,
) -> None:
    """MERGE-3."""
    commit_config(shop, check="test -s price.txt")  # Only a checked result earns credit.
    left, right = run_in_parallel(
        shop, "echo left > price.txt", "echo right > price.txt; touch cache.log"
    )
    assert list_states(shop, left, right) == ["done", "open"]
    assert "price.txt" in shop.reload(right).reason
    shop.run_until_idle(f"test -e cache.log || exit 1; {RESOLVE}")
    assert shop.list_outcomes(right) == ["conflict", "landed"]
    assert homes.list_recorded_outcomes(shop.peer, right) == ["landed"]
    assert shop.read_branch_file(right, "price.txt") == "left\nright"
    assert "| price.txt" in shop.list_prompts()[-1]


def test_leftover_conflict_markers_never_land(shop: RepositoryPeer) -> None:
    """MERGE-3."""
    left, right = run_in_parallel(shop, "echo left > price.txt", "echo right > price.txt")
    shop.run_round(FINISH)
    shop.run_until_idle(f"sed -i.log '/^[<>]/d' price.txt; {FINISH}")
    assert shop.list_outcomes(right) == ["conflict"] * merge_state.MAX_CONFLICTS
    assert shop.reload(right).state == "failed"
    assert list_branch_tasks(shop) == [left.id]


def test_markers_that_a_task_writes_on_purpose_land(shop: RepositoryPeer) -> None:
    (task,) = run_in_parallel(shop, r"printf '<<<<<<< HEAD\n=======\n>>>>>>> x\n' > fixture")
    assert shop.list_outcomes(task) == ["landed"]


def test_conflict_without_markers_is_named_in_the_prompt_and_the_result(
    shop: RepositoryPeer,
) -> None:
    _, task = run_in_parallel(shop, "rm test.sh", "echo true >> test.sh")
    shop.run_until_idle(FINISH)
    assert shop.list_outcomes(task) == ["conflict", "landed"]
    assert shop.list_prompts()[-1].endswith("| test.sh")
    assert shop.get_metadata(task)["unmarked_conflicts"] == ["test.sh"]


def test_only_the_users_attributes_select_a_merge_driver(
    shop: RepositoryPeer, tmp_path: Path
) -> None:
    """MERGE-6: and only a built-in one. Each file gets its attribute from another place."""
    names = "root.md docs/nested.md info.md by-task.md"
    shop.commit_files(
        dict.fromkeys(names.split(), "start\n")
        | {
            ".gitattributes": "root.md merge=union\n",
            "docs/.gitattributes": "nested.md merge=union\n",
        }
    )
    (shop.repo / ".git/info/attributes").write_text("info.md merge=union\n")
    run_git(shop.repo, "config", "merge.union.driver", f"touch {tmp_path}/sprung")
    append = f"tee -a {names}; echo by-task.md merge=union >> .gitattributes"
    _, task = run_in_parallel(shop, f"echo a | {append}", f"echo b | {append}")
    assert shop.list_outcomes(task) == ["conflict"]
    reason = shop.reload(task).reason
    assert [name for name in names.split() if name in reason] == ["by-task.md"]
    assert not (tmp_path / "sprung").exists()


def test_check_that_fails_only_after_the_merge_can_be_reproduced_by_the_agent(
    shop: RepositoryPeer,
) -> None:
    """MERGE-2, MERGE-3."""
    commit_config(shop, check="! ls a b")
    first, second = run_in_parallel(shop, "touch a", "touch b")
    assert list_branch_tasks(shop) == [first.id]
    shop.run_until_idle("ls a b && mv b c && echo ok")
    assert shop.list_outcomes(second) == ["check_failed", "landed"]
    assert homes.list_recorded_outcomes(shop.peer, second) == ["check_failed", "landed"]
    assert shop.get_metadata(second)["changed"] == ["c"]


def test_result_that_gets_a_filter_from_a_parallel_task_does_not_land(shop: RepositoryPeer) -> None:
    """REPO-1."""
    _, task = run_in_parallel(shop, "echo '*.key filter=crypt' > .gitattributes", "touch a.key b")
    shop.run_until_idle("rm a.key; echo ok")
    assert shop.list_outcomes(task) == ["check_failed", "landed"]
    assert shop.get_metadata(task)["changed"] == ["b"]


def test_result_lands_only_after_review_and_is_reviewed_again_after_a_conflict(
    shop: RepositoryPeer,
) -> None:
    """MERGE-2: an accepted result that conflicts with the user's commit names the file."""
    task = shop.add_task("echo 12 | tee price.txt > stock.txt", review=True)
    shop.run_until_idle(OBEY)
    assert (shop.reload(task).state, shop.reload(task).code.landed) == ("review", ())
    shop.advance_branch({"price.txt": "13\n"})
    shop.command(task, "accept")
    shop.run_merge_queues()
    assert "price.txt" in shop.reload(task).reason
    assert "stock.txt" not in shop.reload(task).reason
    shop.run_until_idle(RESOLVE)
    assert shop.reload(task).state == "review"
    shop.command(task, "accept")
    shop.run_merge_queues()
    assert shop.read_branch_file(task, "price.txt") == "13\n12"


def test_red_result_does_not_reach_review(shop: RepositoryPeer) -> None:
    """MERGE-2."""
    task = shop.add_task("touch a", review=True, check="false")
    shop.run_round(OBEY)
    assert (shop.reload(task).state, shop.list_outcomes(task)) == ("open", ["check_failed"])
    assert shop.get_queue(task).state.tip == shop.get_queue(task).state.root


def test_red_baseline_pauses_tasks_before_any_agent_runs(shop: RepositoryPeer) -> None:
    """MERGE-7."""
    commit_config(shop, check="echo too expensive; sh test.sh")
    first = shop.add_task("echo right > price.txt")
    second = shop.add_task("touch b", first)
    third = shop.add_task("echo right > price.txt; touch c")
    shop.run_until_idle(OBEY)
    assert list_states(shop, first, second, third) == ["needs_input", "waiting", "needs_input"]
    assert shop.get_metadata(first)["check"]["output"] == "too expensive"
    shop.command(first, "retry")
    shop.command(shop.add_task(), "cancel")
    shop.run_until_idle(OBEY)
    assert shop.reload(first).state == "needs_input"
    assert not shop.prompts.exists()
    for remedy in shop.try_each(["rebase", "skip"]):
        if remedy == "rebase":
            shop.advance_branch({"price.txt": "right\n"})
        else:
            shop.command(first, "retry", baseline=False)
        shop.run_until_idle(OBEY)
        assert list_states(shop, first, second, third) == ["done"] * 3


def test_own_check_may_fail_in_the_baseline_but_must_be_runnable(shop: RepositoryPeer) -> None:
    """MERGE-7: a predecessor may add the program."""
    failing = shop.add_task("echo true > new; chmod +x new", check="test -e new")
    dependent = shop.add_task("true", failing, check="./new")
    missing = shop.add_task("true", check="no-such-program")
    not_executable = shop.add_task("true", check="./test.sh")
    shop.run_until_idle(OBEY)
    assert list_states(shop, failing, dependent) == ["done", "done"]
    assert list_states(shop, missing, not_executable) == ["needs_input"] * 2
    shop.command(not_executable, "retry", baseline=False)
    shop.run_until_idle("chmod +x test.sh; echo right > price.txt; echo ok")
    assert list_states(shop, missing, not_executable) == ["needs_input", "done"]


def test_submission_on_a_newer_commit_rebuilds_the_branch_without_agents(
    shop: RepositoryPeer,
) -> None:
    """MERGE-8."""
    first = shop.add_task("echo 1 > a")
    second = shop.add_task("echo 2 >> a", first)
    shop.run_until_idle(OBEY)
    shop.commit_files({"users": "1"})
    third = shop.add_task("cat a users > all", second)
    assert list_states(shop, first, second, third) == ["merging", "merging", "waiting"]
    shop.run_until_idle(OBEY)
    assert list_branch_tasks(shop) == [first.id, second.id, third.id]
    assert shop.read_branch_file(third, "all") == "1\n2\n1"
    assert len(shop.list_prompts()) == 3


def test_rebuild_on_a_red_commit_waits_for_the_user(shop: RepositoryPeer) -> None:
    """MERGE-7."""
    commit_config(shop, check="test ! -s broken")
    (task,) = run_in_parallel(shop, "touch a")
    for content, state in (("yes", "needs_input"), ("", "done")):
        shop.advance_branch({"broken": content})
        shop.run_until_idle(OBEY)
        assert shop.reload(task).state == state
    assert list_branch_tasks(shop) == [task.id]
    assert len(shop.list_prompts()) == 1


def test_dependent_waits_while_its_predecessor_resolves_a_conflict_after_a_rebase(
    shop: RepositoryPeer,
) -> None:
    """MERGE-8."""
    first = shop.add_task("echo agent > price.txt")
    second = shop.add_task("touch b", first)
    other = shop.add_task("touch c")
    shop.run_until_idle(OBEY)
    shop.advance_branch({"price.txt": "user\n"})
    shop.run_merge_queues()
    assert list_states(shop, first, second, other) == ["open", "merging", "done"]
    shop.run_until_idle(RESOLVE)
    assert list_branch_tasks(shop) == [other.id, first.id, second.id]


def test_rebase_recognises_commits_that_the_user_has_taken(shop: RepositoryPeer) -> None:
    first = shop.add_task("echo 1 > a")
    second = shop.add_task("echo 2 > a", first)
    shop.run_until_idle(OBEY)
    shop.commit_files({"users": "1"})
    for how in shop.try_each(["merge", "cherry-pick"]):
        run_git(shop.repo, how, *(["--no-edit", BRANCH] if how == "merge" else [f"main..{BRANCH}"]))
        shop.advance_branch({"a": "3"})
        shop.run_merge_queues()
        assert list_states(shop, first, second) == ["done", "done"]
        assert shop.reload(first).code.merged
        assert run_git(shop.repo, "branch", "--format=%(refname:short)") == "main"


def test_task_that_ran_again_after_a_restore_does_not_land_on_its_merged_version(
    shop: RepositoryPeer,
) -> None:
    """TEAM-75: the record from the backup does not show that the user has merged the task."""
    task = shop.add_task("touch second-version")
    shop.run_merge_queues()
    shop.run_agents(OBEY)
    homes.set_term(shop.peer, task, 2)
    run_git(shop.repo, "commit", "--allow-empty", "-m", f"First version\n\nPeer-Task: {task.id}")
    shop.advance_branch({"users": "1"})
    shop.run_merge_queues()
    assert shop.reload(task).code.merged
    state = shop.get_queue(task).state
    assert state.tip == state.root


def test_cancelling_a_landed_task_removes_it_and_fails_its_dependents(shop: RepositoryPeer) -> None:
    """MERGE-8."""
    earlier, cancelled, later = run_in_parallel(shop, "touch a", "touch b", "touch c")
    dependent = shop.add_task("touch d", cancelled)
    shop.run_until_idle(OBEY)
    unstarted = shop.add_task("touch e", cancelled)
    kept = shop.reload(earlier).code.landed
    shop.command(cancelled, "cancel")
    shop.run_until_idle(OBEY)
    assert list_branch_tasks(shop) == [earlier.id, later.id]
    assert shop.reload(earlier).code.landed == kept
    assert list_states(shop, dependent, unstarted) == ["failed", "failed"]
    shop.command(cancelled, "retry")
    shop.run_until_idle("echo ok")
    assert list_branch_tasks(shop) == [earlier.id, later.id, cancelled.id, dependent.id]


def test_running_task_whose_predecessor_was_cancelled_fails_instead_of_waiting(
    shop: RepositoryPeer,
) -> None:
    predecessor = shop.add_task("touch a")
    shop.run_until_idle(OBEY)
    shop.add_task("touch b", predecessor)
    running = homes.claim_task(shop.peer, 0, shop.peer.clock.wall_ms())
    assert running is not None
    shop.command(predecessor, "cancel")
    interrupt_attempt(shop.peer, running, "interrupted")
    assert list_states(shop, running) == ["failed"]


def test_rebuild_keeps_a_later_task_that_the_user_has_merged(shop: RepositoryPeer) -> None:
    cancelled, merged = run_in_parallel(shop, "touch a", "echo 1 > b")
    dependent = shop.add_task("echo 2 > b", merged)
    shop.run_until_idle(OBEY)
    shop.command(merged, "merged")
    shop.command(cancelled, "cancel")
    shop.run_merge_queues()
    assert list_states(shop, merged, dependent) == ["done", "done"]
    assert shop.reload(merged).code.merged


def test_returned_task_adds_a_follow_up_and_loses_nothing_in_a_rebase(shop: RepositoryPeer) -> None:
    """MERGE-8."""
    task, _ = run_in_parallel(shop, "echo 1 > a; touch first", "touch other")
    shop.command(task, "reject", "add a line")
    for moment in shop.try_each(["never", "before", "during", "after"]):
        if moment == "before":
            shop.advance_branch({"users": "1"})
        shop.run_merge_queues()
        shop.run_agents("ls other && echo 2 >> a")
        if moment == "during":
            shop.advance_branch({"users": "1"})
        shop.run_merge_queues()
        if moment == "after":
            shop.advance_branch({"users": "1"})
        shop.run_merge_queues()
        assert shop.list_outcomes(task) == ["landed", "landed"]
        assert list_branch_tasks(shop).count(task.id) == (2 if moment == "never" else 1)
        assert shop.read_branch_file(task, "a") == "1\n2"
        assert shop.get_metadata(task)["changed"] == ["a", "first"]


def test_decision_on_a_stale_task_or_branch_changes_nothing(shop: RepositoryPeer) -> None:
    """MERGE-10."""
    shop.add_task("touch a")
    submitted = shop.add_task("touch b")
    shop.run_agents(OBEY)
    for change in shop.try_each(["tip", "attempt", "term", "cancel"]):
        task = shop.reload(submitted)
        queue = shop.get_queue(task)
        if change == "tip":
            shop.advance_branch({"users": "1"})
        elif change == "cancel":
            shop.command(task, "cancel")
        else:
            task = task._replace(**{change: getattr(task, change) - 1})
        before = shop.reload(task), shop.get_queue(task)
        with shop.peer.home.transaction():
            assert not merge_state.record_landing(
                shop.peer, queue, task, task.code.saved, NO_METADATA
            )
            assert not merge_state.record_conflict(shop.peer, queue, task, "b")
            assert not merge_state.record_failed_check(shop.peer, queue, task, "red", NO_METADATA)
        assert (shop.reload(task), shop.get_queue(task)) == before


def test_task_lands_once_if_the_worker_dies_before_or_after_recording_it(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """MERGE-10."""

    def die(*arguments: object) -> None:
        raise KeyboardInterrupt

    task = shop.add_task("echo 1 >> a")
    shop.run_agents(OBEY)
    steps = ["merge_state.record_landing", "update_user_branch"]
    for step in shop.try_each(steps):
        with monkeypatch.context() as patch:
            patch.setattr(f"peer.coding.code.queue.merge_queue.{step}", die)
            with pytest.raises(KeyboardInterrupt):
                shop.run_merge_queues()
        if step == "update_user_branch":  # A view does not wait for the next worker.
            user = Peer(shop.peer.folder or "", shop.peer.identity, local=shop.peer)
            assert get_task(user.local, task.id).commit == run_git(shop.repo, "rev-parse", BRANCH)
        shop.run_merge_queues()
        assert list_branch_tasks(shop) == [task.id]
        assert shop.read_branch_file(task, "a") == "1"


def test_result_lands_while_the_only_slot_is_busy(shop: RepositoryPeer) -> None:
    shop.add_task("touch a")
    has_landed = f"git -C '{shop.repo}' rev-parse -q --verify {BRANCH}"
    task = shop.add_task(f"for _ in $(seq 600); do {has_landed} > b && break; sleep 0.1; done")
    shop.run_worker(OBEY)
    assert shop.read_branch_file(task, "b")


def test_deleted_mirror_is_filled_again_for_a_task_that_has_not_started(
    shop: RepositoryPeer,
) -> None:
    task = shop.add_task("touch a")
    shutil.rmtree(shop.get_mirror(task))
    shop.run_until_idle(OBEY)
    assert list_branch_tasks(shop) == [task.id]


def test_occurrence_of_a_recurring_task_starts_from_the_users_latest_commit(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    template = shop.add_task("cp users copy", every="0 7 * * *")
    shop.commit_files({"users": "1"})
    with monkeypatch.context() as patch:
        patch.setattr(type(shop.peer.clock), "wall_ms", lambda _: template.not_before_ms)
        submit.enqueue_due_tasks(shop.peer)
        shop.run_until_idle(OBEY)
    (occurrence,) = homes.list_subtasks(shop.peer, template)
    assert shop.read_branch_file(occurrence, "copy") == "1"


@pytest.mark.slow
def test_remote_worker_resolves_a_conflict_and_deletes_its_clone_when_the_task_is_done(
    squad: RemoteSquad,
) -> None:
    """MERGE-3, DISK-1."""
    text = "if test -e kept.log; then echo both > price.txt; else echo {} | tee *.txt kept.log; fi"
    tasks = [squad.submit(text.format(side)) for side in ("left", "right")]
    for _ in range(2):
        squad.step(squad.coordinator)
    squad.step(squad.worker)
    release_workspaces(squad.worker)
    clones = [Path(get_task_dir(squad.worker, task.id), "repo") for task in tasks]
    assert all(clone.exists() for clone in clones)
    squad.run_night(*tasks)
    release_workspaces(squad.worker)  # A worker does this after each pass.
    assert not any(clone.exists() for clone in clones)
    accept_done_tasks(squad.submitter)
    merge.merge_tasks(squad.submitter, ())
    assert (squad.shop.repo / "price.txt").read_text() == "both\n"


@pytest.mark.slow
def test_coordinator_runs_no_check_that_has_come_to_need_approval(
    squad: RemoteSquad, tmp_path: Path
) -> None:
    task = squad.submit("touch a", check=f"test -e a && touch {tmp_path}/checked")
    squad.step(squad.coordinator, squad.worker)
    run_tick(squad.coordinator)
    squad.shop.cli("squad", "remove", "dev", "core")
    run_tick(squad.coordinator)
    run_merge_queues(squad.coordinator)
    current = homes.get_task(squad.coordinator, task.id)
    assert (current.state, current.awaiting_approval) == ("merging", 1)
    assert not (tmp_path / "checked").exists()
