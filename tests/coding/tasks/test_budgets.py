"""Budgets and costs of remote tasks. Core submits, scout works, and any of three coordinates."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.budgets.limits import (
    find_exhausted_budget,
    list_charter_budgets,
    remaining_micro_usd,
)
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.commands import retry_plan
from peer.coding.tasks.transfer import records
from peer.coding.tasks.wire.task_messages import TaskEvent, TaskState, UsageRecord
from peer.coding.tasks.worker.loop import run_slot
from peer.home.local_peer import LocalPeer
from soma_protocol import canonical, limits
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Budget
from soma_protocol.records import replace
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.links import queue_forged_item
from tests.support.network import DAY_MS, Network
from tests.support.tasks import commands, submit
from tests.support.tasks.network import (
    get_outcome,
    make_squad_network,
    run_ready_tasks,
    submit_plan_file,
)

CHARTER_AMOUNT = 6_000
OTHERS = ("librarian", "scout")

remote_coordinator = pytest.mark.parametrize("coordinator", ["librarian", "scout"])
remote_worker = pytest.mark.parametrize("coordinator", ["core", "librarian"])


@pytest.fixture(autouse=True)
def _use_temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


@reuse_network
def make_team(coordinator: str, resource: str = "money", **overrides: str) -> Network:
    """Return the squad dev under a daily budget of a resource, or under none if that is empty."""
    charter = (
        (Budget(resource=resource, amount=CHARTER_AMOUNT, window_ms=DAY_MS),) if resource else ()
    )
    network = make_squad_network("core", *OTHERS, budgets=charter, **overrides)
    if coordinator != "core":
        network.roles[coordinator] = ("coordinator/dev", "squad/dev")
        network.sign_roster(network.members())
    exchange(network)
    return network


def exchange(network: Network, *names: str) -> None:
    """Tick all peers, or the named ones, until their messages have been answered."""
    network.run_rounds(4, hours=0.01, only=names)


def add_task(network: Network, **options: Any) -> Task:
    values: dict[str, Any] = {"squad": "dev", "on": "scout"} | options
    return submit.add_task(network.peers["core"], "fix it", options=TaskOptions(**values))


def send_task(network: Network, **options: Any) -> Task:
    task = add_task(network, **options)
    exchange(network)
    return task


def submit_plan(network: Network, header: str, *tables: str) -> list[Task]:
    source = header + "".join(
        f'\n[[task]]\nname = "t{index}"\ntext = "work"\n{table}'
        for index, table in enumerate(tables)
    )
    Path("plan.toml").write_text(source)
    return submit_plan_file(network.peers["core"], "plan.toml")


def list_attempts(peer: LocalPeer) -> list[Task]:
    """Return the tasks that are ready for the peer's own agents."""
    return [task for task in homes.list_received_tasks(peer) if task.assignee is None]


def spend(peer: LocalPeer, task: Task, amount: int) -> None:
    """Record a local run that used an amount of both tokens and money."""
    run_id = homes.start_run(peer, homes.get_task(peer, task.id), "mine", peer.clock.wall_ms())
    homes.set_run_usage(peer, run_id, amount, amount)


def run_agents(peer: LocalPeer, amount: int | None = None) -> None:
    """Run the ready tasks with agents that spend an amount and finish, or that never finish."""

    def run_agent(peer: LocalPeer, task: Task) -> AttemptOutcome:
        while (budget := find_exhausted_budget(peer, task)) is None:
            spend(peer, task, amount or 250)
            if amount:
                return AttemptOutcome(result="done")
        if budget.refills:
            return AttemptOutcome(error="wait", retry_at_ms=peer.clock.wall_ms() + DAY_MS)
        return AttemptOutcome(error=budget.exhausted_reason, is_permanent=True)

    run_slot(peer, 0, run_agent)


def get_remainder(peer: LocalPeer) -> int:
    return min(budget.remaining for budget in list_charter_budgets(peer))


def get_limit(peer: LocalPeer, task: Task) -> int:
    return remaining_micro_usd(peer, homes.get_task(peer, task.id))


@pytest.mark.integration
@remote_coordinator
def test_cost_counts_once_for_submitter_and_worker_but_not_for_the_coordinator(
    coordinator: str,
) -> None:
    """TEAM-24."""
    network = make_team(coordinator)
    core, librarian, scout = (network.peers[name] for name in ("core", *OTHERS))
    task = send_task(network, budget=2_000)
    assert get_limit(scout, task) == 2_000
    assert get_remainder(librarian) == CHARTER_AMOUNT
    run_agents(scout, 4_000)
    exchange(network)
    assert homes.sum_usage(core, homes.get_task(core, task.id)) == (4_000, 4_000)
    assert [get_remainder(peer) for peer in (core, scout, librarian)] == [2_000, 2_000, 6_000]
    assert homes.sum_usage(librarian) == (0, 0)
    assert 0 < get_limit(scout, send_task(network)) <= 2_000


@pytest.mark.integration
@remote_coordinator
def test_each_attempt_is_charged_once_even_if_cancelled(coordinator: str) -> None:
    """TEAM-24."""
    network = make_team(coordinator, "")
    core, scout = network.peers["core"], network.peers["scout"]
    task = send_task(network, budget=1_000, review=True)
    for amount, expected_limit in ((600, 400), (100, 300)):
        run_agents(scout, amount)
        exchange(network)
        commands.reject_result(core, task.id, "more")
        exchange(network)
        assert get_limit(scout, task) == expected_limit
    spend(scout, task, 50)
    commands.cancel_task(core, task.id)
    exchange(network)
    assert homes.sum_usage(core) == (750, 750)


@pytest.mark.integration
@remote_coordinator
def test_task_with_an_exhausted_budget_fails_on_its_coordinator(coordinator: str) -> None:
    """TEAM-24."""
    network = make_team(coordinator, "")
    task = send_task(network, budget=1_000, review=True)
    run_agents(network.peers["scout"], 1_000)
    exchange(network)
    commands.reject_result(network.peers["core"], task.id, "more")
    exchange(network)
    ready = [name for name in ("core", *OTHERS) if homes.has_open_task(network.peers[name])]
    assert ready == [coordinator]
    run_agents(network.peers[coordinator], 1)
    exchange(network)
    assert get_outcome(network, task)[0] == "failed"


@pytest.mark.integration
@remote_coordinator
def test_task_waits_while_the_charter_budget_is_exhausted(coordinator: str) -> None:
    """TEAM-24: even for a peer that has spent nothing."""
    network = make_team(coordinator)
    send_task(network)
    run_agents(network.peers["scout"], CHARTER_AMOUNT)
    exchange(network)
    task = send_task(network, on="librarian")
    assert get_outcome(network, task)[0] == "open"
    assert list_attempts(network.peers["librarian"]) == []
    network.run_rounds(5)
    exchange(network)
    assert run_ready_tasks(network.peers["librarian"]) == ["fix it"]


@pytest.mark.integration
@remote_coordinator
def test_task_that_exhausts_its_portion_is_reassigned_with_a_larger_one(coordinator: str) -> None:
    network = make_team(coordinator)
    scout = network.peers["scout"]
    [task] = submit_plan(network, 'squad = "dev"\non = "scout"\nbudget = 0.004', "")
    exchange(network)
    share = get_limit(scout, task)
    spend(scout, task, share)
    outcomes = iter([AttemptOutcome(error="used up", is_permanent=True)])

    def stop_after_one_attempt(peer: LocalPeer, task: Task) -> AttemptOutcome:
        return next(outcomes, AttemptOutcome(result=str(get_limit(peer, task))))

    for _ in range(2):
        run_slot(scout, 0, stop_after_one_attempt)
        exchange(network)
    assert get_outcome(network, task) == ("done", str(2 * share))
    assert homes.get_task(network.peers["core"], task.id).failed_attempts == 0


@pytest.mark.integration
def test_charter_of_the_coordinator_limits_only_its_own_agents() -> None:
    """TEAM-24."""
    network = make_team("librarian")
    for name, amount in (("librarian", CHARTER_AMOUNT), ("scout", CHARTER_AMOUNT - 300)):
        peer = network.peers[name]
        spend(peer, submit.add_task(peer, "noop"), amount)
    assert get_limit(network.peers["scout"], send_task(network)) == 300


@pytest.mark.integration
def test_submitter_that_works_on_its_own_task_pays_once() -> None:
    network = make_team("librarian")
    core = network.peers["core"]
    task = send_task(network, on="core", budget=CHARTER_AMOUNT)
    assert get_limit(core, task) == CHARTER_AMOUNT
    run_agents(core, 700)
    exchange(network)
    assert get_remainder(core) == CHARTER_AMOUNT - 700


@pytest.mark.integration
@remote_coordinator
def test_cost_of_subtasks_reaches_the_submitter(coordinator: str) -> None:
    """TEAM-24."""
    network = make_team(coordinator, work_trusted_squads="dev")
    scout = network.peers["scout"]
    task = send_task(network, budget=1_000)
    subtask = submit.add_task(scout, "help", parent=homes.get_task(scout, task.id))
    spend(scout, subtask, 300)
    assert get_limit(scout, subtask) == 700
    commands.cancel_task(scout, subtask.id)
    run_agents(scout, 200)
    exchange(network)
    assert homes.sum_usage(network.peers["core"]) == (500, 500)


@pytest.mark.integration
@remote_coordinator
def test_cost_of_a_review_counts_once(coordinator: str) -> None:
    """TEAM-24."""
    network = make_team(coordinator)
    core, librarian, scout = (network.peers[name] for name in ("core", *OTHERS))
    send_task(network, budget=2_000, reviewer=librarian.address)
    run_agents(scout, 500)
    exchange(network)
    [review] = list_attempts(librarian)
    assert 0 < get_limit(librarian, review) <= 1_500
    run_agents(librarian, 300)
    exchange(network)
    assert [homes.sum_usage(peer)[1] for peer in (core, scout, librarian)] == [800, 500, 300]
    assert get_remainder(core) == CHARTER_AMOUNT - 800


@pytest.mark.parametrize("target", [{"on": "scout"}, {"squad": "dev"}, {"reviewer": "scout"}])
def test_subtasks_cannot_multiply_a_budget_on_other_peers(target: dict[str, Any]) -> None:
    """TEAM-45: each of them would get all that is left of it."""
    core = make_team("librarian", "").peers["core"]
    options = TaskOptions(**target)
    submit.add_task(core, "help", options=options, parent=submit.add_task(core, "lead"))
    parent = submit.add_task(core, "lead", options=TaskOptions(budget=800))
    with pytest.raises(UsageError):
        submit.add_task(core, "help", options=options, parent=parent)


@pytest.mark.costly
def test_subtask_cannot_escape_a_budget_by_outliving_its_parents_attempt() -> None:
    """TEAM-45."""
    network = make_team("librarian", "", work_trusted_squads="dev")
    scout = network.peers["scout"]
    task = send_task(network, budget=1_000)
    subtask = submit.add_task(scout, "help", parent=homes.get_task(scout, task.id))
    commands.cancel_task(network.peers["core"], task.id)
    exchange(network)
    run_agents(scout, 5_000)
    assert (homes.get_task(scout, subtask.id).state, homes.sum_usage(scout)) == ("failed", (0, 0))


@pytest.mark.costly
def test_submitters_charter_does_not_limit_tasks_that_it_has_already_sent() -> None:
    """A documented limit: each worker may spend a whole budget of its own."""
    network = make_team("librarian")
    for name in OTHERS:
        add_task(network, on=name)
    for name in OTHERS:
        exchange(network)
        run_agents(network.peers[name], CHARTER_AMOUNT)
    exchange(network)
    assert get_remainder(network.peers["core"]) == -CHARTER_AMOUNT


@pytest.mark.integration
@remote_coordinator
def test_tasks_of_a_plan_are_never_promised_more_than_its_budget(coordinator: str) -> None:
    """TEAM-45."""
    network = make_team(coordinator, "")
    submit_plan(network, 'squad = "dev"\non = "scout"\nbudget = 1', *[""] * 12)
    exchange(network)
    scout = network.peers["scout"]
    portions = [get_limit(scout, task) for task in list_attempts(scout)]
    assert len(portions) > 1
    assert all(portions)
    assert sum(portions) <= 1_000_000


@pytest.mark.costly
def test_plan_with_a_budget_has_a_single_coordinator() -> None:
    tasks = submit_plan(make_team("core", ""), "budget = 1", 'on = "scout"', 'on = "librarian"')
    assert {task.coordinator for task in tasks} == {""}


@pytest.mark.integration
@remote_coordinator
def test_plan_fails_once_its_budget_is_spent_until_a_retry_raises_it(coordinator: str) -> None:
    network = make_team(coordinator)
    core, scout = network.peers["core"], network.peers["scout"]
    header = 'squad = "dev"\non = "scout"\nbudget = 0.001'
    _, second = submit_plan(network, header, "", 'after = ["t0"]')
    for name in ("scout", coordinator):
        exchange(network)
        run_agents(network.peers[name], 1_000)
    exchange(network)
    assert get_outcome(network, second)[0] == "failed"
    retry_plan(core, second.id, 0.004)
    exchange(network)
    assert 0 < get_limit(scout, second) <= 3_000
    run_agents(scout, 500)
    exchange(network)
    assert (get_outcome(network, second)[0], get_remainder(core)) == ("done", 4_500)


@pytest.mark.integration
def test_moved_plan_keeps_the_cost_of_its_finished_tasks() -> None:
    network = make_team("librarian", "")
    scout = network.peers["scout"]
    header = 'squad = "dev"\nbudget = 0.001'
    _, second = submit_plan(network, header, 'on = "scout"', 'on = "librarian"')
    exchange(network)
    run_agents(scout, 900)
    exchange(network)
    takeover.move_tasks(network.peers["core"], "librarian", "scout")
    network.run_rounds(6, hours=1 / 60)
    assert get_limit(network.peers["librarian"], second) == 100


@pytest.mark.integration
@remote_coordinator
@pytest.mark.parametrize("is_seen", [True, False])
def test_attempt_of_an_earlier_term_still_counts(coordinator: str, is_seen: bool) -> None:
    """TEAM-24, FAILOVER-5: also if the checkpoint lacks the attempt, or the coordinator is dead."""
    network = make_team(coordinator)
    core = network.peers["core"]
    task = add_task(network)
    exchange(network, *(() if is_seen else OTHERS))
    spend(network.peers["scout"], task, 300)
    takeover.move_tasks(core, coordinator, "core")
    commands.cancel_task(core, task.id)
    for awake in (("core", "scout"), ()):
        exchange(network, *awake)
        assert homes.sum_usage(core)[1] == 300
        assert get_remainder(core) == CHARTER_AMOUNT - 300


@pytest.mark.integration
@remote_worker
def test_huge_reported_costs_leave_usage_totals_encodable(coordinator: str) -> None:
    network = make_team(coordinator, "")
    largest = limits.int_abs_max
    for task in [send_task(network) for _ in range(2)]:
        body = TaskEvent(
            task=task.id, term=1, attempt=1, action="result", tokens=largest, micro_usd=largest
        )
        queue_forged_item(network.peers["scout"], coordinator, body)
    exchange(network)
    usage = homes.sum_usage(network.peers["core"])
    assert all(usage)
    assert canonical.encode(usage)


@pytest.mark.integration
def test_huge_numbers_from_a_coordinator_overflow_nothing() -> None:
    network = make_team("librarian")
    core, librarian = network.peers["core"], network.peers["librarian"]
    task = send_task(network)
    largest = limits.int_abs_max
    entries = tuple(
        UsageRecord(
            worker=f"w{index}@lab",
            attempt=index,
            tokens=largest,
            micro_usd=largest,
        )
        for index in range(50)
    )
    record = records.build_record(librarian, homes.get_task(librarian, task.id))
    forged = replace(record, revision=1_000, usage=entries)
    queue_forged_item(librarian, "core", TaskState(task=forged, epoch=homes.get_epoch(librarian)))
    exchange(network)
    assert 0 < homes.sum_usage(core)[1] < largest // 100_000
