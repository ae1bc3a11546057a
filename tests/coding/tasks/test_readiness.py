"""The decision whether the submitter's machine may sleep (START-1)."""

from __future__ import annotations

from typing import Any
from unittest.mock import patch

import pytest

from peer.coding.tasks.lifecycle import merge_state
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.repository import repositories
from peer.coding.tasks.repository.repositories import name_queue
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.submission.prepare import prepare_tasks
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import submit_tasks
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.coding.tasks.wire.task_records import MergeQueueState, RepositoryConfig
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS, Network
from tests.support.tasks.network import dispatch_task, make_squad_network
from tests.support.tasks.submit import add_task

FAILED = CheckSummary(status=1, output="1 failed")


@pytest.fixture
def network() -> Network:
    return make_squad_network("core", "scout")


def submit(network: Network, *after: Task, root: str = "a", **config: Any) -> Task:
    """Send a repository task from core to scout."""
    core = network.peers["core"]
    state = MergeQueueState(
        id=name_queue(core.address, network.peers["scout"].address, "a" * 26, "main"),
        repository="a" * 26,
        target="main",
        root=root * 40,
        tip=root * 40,
        config=RepositoryConfig(**config),
    )
    options = TaskOptions(on="scout", repo="/shop")
    request = NewTask("work", "agent", options, after=tuple(task.id for task in after))
    prepared = prepare_tasks(core, request, "internal")
    with patch.object(repositories, "prepare_submission", return_value=state):
        return submit_tasks(core, prepared).tasks[0]


def run_baseline(network: Network, failure: CheckSummary | None = None) -> None:
    network.run_rounds(2)
    scout = network.peers["scout"]
    while ready := merge_state.list_ready_tasks(scout):
        queue = homes.get_merge_queue(scout, ready[0])
        with scout.home.transaction():
            if merge_state.is_baseline_due(queue):
                merge_state.record_baseline(scout, queue, "failed" if failure else "", failure)
            else:
                merge_state.record_task_baseline(scout, queue, ready[0])
    network.run_rounds(2)


def assess(network: Network, *tasks: Task) -> tuple[str, bool]:
    status = assess_start(network.peers["core"], [task.id for task in tasks] or None)
    assert ("may sleep" in status.summary) == status.may_sleep
    return status.stage, status.may_sleep


@pytest.mark.costly
@pytest.mark.parametrize("check", ["make test", ""])
def test_sleep_needs_acceptance_commits_and_baseline_of_all_work(
    network: Network, check: str
) -> None:
    task = submit(network, check=check)
    assert assess(network, task) == ("accepting", False)
    network.run_rounds(2)
    assert assess(network, task) == ("baseline", False)
    run_baseline(network)
    assert assess(network, task) == assess(network) == ("ready", True)
    add_task(network.peers["core"], "noop", options=TaskOptions(on="scout"))
    assert assess(network, task) == ("accepting", False)
    network.run_rounds(2)
    assert assess(network, task) == ("ready", True)
    add_task(network.peers["core"], "noop")
    assert assess(network, task) == ("ready", False)


@pytest.mark.costly
@pytest.mark.parametrize(("failure", "stage"), [(None, "ready"), (FAILED, "baseline_failed")])
def test_baseline_of_a_new_commit_does_not_wait_for_a_running_predecessor(
    network: Network, failure: CheckSummary | None, stage: str
) -> None:
    first = submit(network, check="make")
    run_baseline(network)
    scout = network.peers["scout"]
    with scout.home.transaction():
        assert homes.claim_task(scout, 0, scout.clock.wall_ms())
    second = submit(network, first, root="b", check="make")
    run_baseline(network, failure)
    assert assess(network, second) == (stage, not failure)


@pytest.mark.costly
def test_red_baseline_never_permits_sleep(network: Network) -> None:
    core = network.peers["core"]
    first = submit(network, check="make")
    second = submit(network, first, check="make")
    run_baseline(network, FAILED)
    assert assess(network, second) == ("baseline_failed", False)
    paused = homes.get_task(core, first.id)
    submit_command(core, paused, "retry", data={"baseline": False})
    assert assess(network, second) == ("accepting", False)
    run_baseline(network)
    assert assess(network, second) == ("untried", False)


@pytest.mark.parametrize("options", [{"squad": "dev"}, {"on": "scout", "reviewer": "core"}])
def test_coordinator_and_reviewer_stay_awake(network: Network, options: dict[str, str]) -> None:
    task = dispatch_task(network, "work", **options)
    network.run_rounds(2)
    assert assess(network, task) == ("local", False)


def test_missing_approval_blocks_the_start() -> None:
    network = make_squad_network()
    task = dispatch_task(network, "work", on="scout")
    network.run_rounds(2)
    assert assess(network, task) == ("blocked", False)


@pytest.mark.costly
def test_missing_engine_blocks_the_start() -> None:
    network = make_squad_network("core", "scout", engines_mine="no-such-program")
    task = dispatch_task(network, "work", on="scout")
    network.run_rounds(2)
    assert assess(network, task) == ("blocked", False)


def test_refused_task_has_failed(network: Network) -> None:
    task = dispatch_task(network, "work", "unknown", on="scout")
    network.run_rounds(2)
    assert assess(network, task) == assess(network) == ("failed", False)


def test_silent_coordinator_is_offline(network: Network) -> None:
    task = submit(network)
    network.clock.advance(DAY_MS)
    assert assess(network, task) == ("unknown", False)
    network.tick("core")
    assert assess(network, task) == ("offline", False)
