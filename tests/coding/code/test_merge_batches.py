"""Results are checked in batches, and the evidence of each remains true (MERGE-16)."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from peer.bus.mail.updates import flush_outbox
from peer.coding.code.merging.errors import MergeError
from peer.coding.code.merging.merge import merge_tasks
from peer.coding.code.workspace import checks
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.lifecycle.baselines import TIMEOUT_STATUS
from peer.coding.tasks.lifecycle.evidence import derive_evidence, list_changed_tests
from peer.coding.tasks.storage.rows import Task
from peer.service.tick.phases import run_tick
from tests.support.homes import tasks as homes
from tests.support.tasks.batches import CountingProject, change_module
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad

pytestmark = pytest.mark.integration

__all__ = ["shop", "squad"]


@pytest.fixture
def project(shop: RepositoryPeer) -> CountingProject:
    return CountingProject(shop)


def list_verdicts(project: CountingProject, tasks: Sequence[Task]) -> list[str]:
    return [derive_evidence(task) or task.state for task in map(project.shop.reload, tasks)]


def test_results_with_tests_share_their_checks(project: CountingProject) -> None:
    shop = project.shop
    tasks = project.enqueue(*map(change_module, range(4)))
    assert project.count_queue_runs() == 3
    assert list_verdicts(project, tasks) == ["checked"] * 4
    assert shop.get_metadata(tasks[0])["check"]["batch_size"] == 4
    assert list_changed_tests(shop.reload(tasks[2])) == ("tests/test_2.sh",)
    assert len(merge_tasks(shop.peer, ()).merged) == 4
    assert project.count_runs() == 3


@pytest.mark.parametrize(("status", "runs"), [(1, 5), (TIMEOUT_STATUS, 4)])
def test_only_the_bad_result_goes_back(project: CountingProject, status: int, runs: int) -> None:
    project.shop.commit_files({"test.sh": f"test ! -e b || exit {status}\n"})
    tasks = project.enqueue(*({name: ""} for name in "abcd"))
    assert project.count_queue_runs() == runs
    assert list_verdicts(project, tasks) == ["checked", "open", "checked", "checked"]


@pytest.mark.parametrize(
    ("bad", "weakening"),
    [
        ({"module0": ""}, {"tests/test_0.sh": "true\n"}),
        ({"tests/test_new.sh": "false\n"}, {"test.sh": "sh tests/test_0.sh\n"}),
    ],
)
def test_weakened_tests_do_not_hide_the_failure_of_another_result(
    project: CountingProject, bad: dict[str, str], weakening: dict[str, str]
) -> None:
    tasks = project.enqueue(bad, weakening)
    project.count_queue_runs()
    assert list_verdicts(project, tasks) == ["open", "checked"]


def test_failure_of_the_base_tests_marks_only_its_result(project: CountingProject) -> None:
    tasks = project.enqueue({"module1": "", "tests/test_1.sh": "true\n"}, change_module(0))
    project.count_queue_runs()
    assert list_verdicts(project, tasks) == ["tests_changed", "checked"]


def test_pass_on_repeat_marks_the_whole_batch(project: CountingProject, tmp_path: Path) -> None:
    project.shop.commit_files({"test.sh": f"test ! -e a || ! mkdir {tmp_path}/once\n"})
    tasks = project.enqueue({"a": ""}, {"b": ""})
    assert project.count_queue_runs() == 2
    assert list_verdicts(project, tasks) == ["flaky", "flaky"]


def test_own_checks_do_not_repeat_the_repositorys_check(project: CountingProject) -> None:
    tasks = project.enqueue({"a": ""}, {"b": ""}, {"c": ""}, check=["ls a", "ls x", "ls c"])
    assert project.count_queue_runs() == 3  # The failure is confirmed alone, and repeated.
    assert list_verdicts(project, tasks) == ["checked", "open", "checked"]
    assert project.shop.get_metadata(tasks[0])["check"]["command"] == "ls a"


def test_conflict_with_a_result_that_does_not_land_costs_nothing(project: CountingProject) -> None:
    tasks = project.enqueue({"module0": ""}, {"module0": "new\n"})
    project.count_queue_runs()
    assert list(map(project.shop.list_outcomes, tasks)) == [["check_failed"], ["landed"]]


def test_results_for_review_share_a_batch_that_does_not_land(project: CountingProject) -> None:
    tasks = project.enqueue({"a": ""}, {"b": ""}, {"c": ""}, review=[True, False, True])
    assert project.count_queue_runs() == 2
    assert [project.shop.reload(task).state for task in tasks] == ["review", "done", "review"]
    assert "a" not in project.shop.read_branch_file(tasks[1], "").split()


def test_result_that_needs_a_missing_sandbox_holds_up_no_other(
    project: CountingProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    tasks = project.enqueue({"a": ""}, {"b": ""})
    confinement = "peer.coding.tasks.policy.confinement"
    monkeypatch.setattr(f"{confinement}.is_trusted", lambda _, task: task.id != tasks[0].id)
    monkeypatch.setattr(
        f"{confinement}.select_sandbox_mode", lambda *_, trusted: "off" if trusted else "no-shell"
    )
    project.count_queue_runs()
    assert list_verdicts(project, tasks) == ["merging", "checked"]


def test_part_of_a_batch_is_checked_when_it_is_merged_or_left_over(
    project: CountingProject,
) -> None:
    project.shop.commit_files({"test.sh": "test ! -e a || test -e b\n"})
    tasks = project.enqueue({"a": ""}, {"b": ""})
    project.count_queue_runs()
    with pytest.raises(MergeError):
        merge_tasks(project.shop.peer, [tasks[0].id])
    project.shop.command(tasks[1], "cancel")
    with pytest.raises(MergeError):
        merge_tasks(project.shop.peer, ())
    project.count_queue_runs()
    assert list_verdicts(project, tasks) == ["open", "cancelled"]


def test_batch_is_discarded_after_a_kill_or_a_cancellation(
    project: CountingProject, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = project.shop
    tasks = project.enqueue({"a": ""}, {"b": ""})
    record_landing = merge_state.record_landing
    run_checks = checks.run_checks

    def die_at_second(*arguments: Any) -> None:
        if shop.reload(tasks[0]).state == "done":
            raise KeyboardInterrupt
        record_landing(*arguments)

    def cancel_first(*arguments: Any, **options: Any) -> checks.CheckResult:
        result = run_checks(*arguments, **options)
        if shop.reload(tasks[0]).state == "merging":
            shop.command(tasks[0], "cancel")
        return result

    monkeypatch.setattr(merge_state, "record_landing", die_at_second)
    with pytest.raises(KeyboardInterrupt):
        shop.run_merge_queues()
    assert list_verdicts(project, tasks) == ["merging", "merging"]
    monkeypatch.setattr(checks, "run_checks", cancel_first)
    shop.run_merge_queues()
    assert list_verdicts(project, tasks) == ["cancelled", "checked"]
    assert "a" not in shop.read_branch_file(tasks[1], "").split()


def test_dependent_results_are_rebuilt_in_one_batch(project: CountingProject) -> None:
    shop = project.shop
    first = shop.add_task()
    tasks = [first, shop.add_task("continue", first)]
    shop.run_until_idle("echo line >> a; echo ok")
    shop.advance_branch({"users": "1"})
    assert project.count_queue_runs() == 2  # The first is the baseline.
    assert list_verdicts(project, tasks) == ["checked", "checked"]


def test_others_are_mergeable_at_once(project: CountingProject) -> None:
    """MERGE-17: in the race, the rebuild ends during the merge's check."""
    shop = project.shop
    first, second = project.enqueue({"a": ""}, {"b": ""})
    shop.run_merge_queues()
    for action in shop.try_each(["cancel", "reject", "race"]):
        shop.command(first, action.replace("race", "cancel"), "not needed")
        log = (lambda _: shop.run_merge_queues()) if action == "race" else (lambda _: None)
        outcome = merge_tasks(shop.peer, (), log=log)
        assert outcome.merged == (second.id,)
        assert [(shop.repo / name).exists() for name in "ab"] == [False, True]
        shop.run_merge_queues()
        assert not merge_tasks(shop.peer, ()).merged
        assert (shop.reload(second).state, shop.reload(second).is_merged) == ("done", True)


def test_others_are_mergeable_while_another_coordinator_rebuilds(squad: RemoteSquad) -> None:
    """MERGE-17."""
    shop = squad.shop
    shop.commit_files({".peer.toml": 'check = "true"\n'})
    first, second = (squad.submit(f"touch {name}") for name in "ab")
    squad.run_night(first, second)
    shop.command(first, "cancel")
    for peer in (squad.submitter, squad.coordinator) * 3:
        run_tick(peer)
        flush_outbox(peer, assign.dispatch_pending(peer))
    assert shop.reload(second).state == "merging"
    assert merge_tasks(shop.peer, ()).merged == (second.id,)
    assert [(shop.repo / name).exists() for name in "ab"] == [False, True]
    squad.run_night(second, awake=True)
    assert homes.get_task(squad.coordinator, second.id).code.merged
    assert not merge_tasks(shop.peer, ()).merged
