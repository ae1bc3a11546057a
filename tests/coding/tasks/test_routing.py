"""Tests for the record of a worker's results, and for the routing of squad tasks by it."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable

import pytest

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.dispatch.routing import choose_member
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.worker.loop import run_slot
from peer.home.local_peer import LocalPeer
from peer.interfaces.operations.member.reputation import describe_reputation
from peer.knowledge.questions.track_record import compute_records, rank_by_record
from tests.support.homes import tasks as homes
from tests.support.network import Network
from tests.support.tasks import submit
from tests.support.tasks.network import dispatch_task, make_squad_network

MEMBERS = [f"{name}@lab" for name in ("ann", "ben", "cy", "dee", "eve")]
DONE = AttemptOutcome(result="done")
GAVE_UP = AttemptOutcome(result="beyond me", metadata=ResultMetadata(gave_up=True))
TEXTS = {
    "sql": "Speed up the slow database query number {}",
    "css": "Fix the layout of the page number {} on phones",
    "docs": "Write the user guide for release number {}",
}


def run_workers(network: Network, decide: Callable[[str], AttemptOutcome], rounds: int = 1) -> None:
    for _ in range(rounds):
        for name in ("librarian", "scout"):
            run_slot(network.peers[name], 0, lambda peer, task: decide(peer.name))
        network.run_rounds(2, hours=0.5)


def list_attempts(peer: LocalPeer, task: Task) -> list[tuple[str, str | None]]:
    attempts = homes.list_attempts(peer, homes.get_task(peer, task.id))
    return [(peer.short_name(entry.worker or peer.address), entry.outcome) for entry in attempts]


def list_results(peer: LocalPeer, name: str) -> list[bool]:
    return [entry.good for entry in describe_reputation(peer, name).evidence]


def simulate_choices(
    seed: int, topics: Iterable[str], *, has_labels: bool = True, weak: float = 0.2
) -> list[tuple[str, bool]]:
    """Return each choice among five members, and whether it reached the topic's specialist."""
    core = make_squad_network("scout").peers["core"]
    template = submit.add_task(core, "template")
    rng = random.Random(seed)
    specialists = dict(zip(TEXTS, rng.sample(MEMBERS, len(TEXTS)), strict=True))
    choices = []
    for number, topic in enumerate(topics):
        labels = ("goal", topic) if has_labels else ()
        options = TaskOptions(labels=labels)
        text = TEXTS[topic].format(number)
        task = template._replace(id=f"{seed}-{number}", text=text, options=options)
        worker = rank_by_record(core, MEMBERS, labels, text, seed=task.id)[0].address
        is_specialist = worker == specialists[topic]
        is_accepted = rng.random() < (0.95 if is_specialist else weak)
        homes.record_result(core, task, worker, "done" if is_accepted else "check_failed")
        choices.append((worker, is_specialist))
    return choices


@pytest.mark.integration
@pytest.mark.parametrize("has_labels", [True, False])
def test_most_first_assignments_reach_the_specialist(has_labels: bool) -> None:
    hits = [
        is_specialist
        for seed in range(8)
        for _, is_specialist in simulate_choices(seed, [*TEXTS] * 15, has_labels=has_labels)
    ]
    assert sum(hits) / len(hits) > (0.78 if has_labels else 0.72)


def test_every_member_gets_a_chance_beside_a_flawless_leader() -> None:
    choices = simulate_choices(0, ["sql"] * 80, weak=1.0)
    assert {worker for worker, _ in choices} == set(MEMBERS)


@pytest.mark.integration
def test_task_goes_to_the_member_that_did_not_give_up() -> None:
    """REP-10."""
    network = make_squad_network("core", "librarian", "scout")
    core = network.peers["core"]
    first = dispatch_task(network, "tune the index", squad="dev", labels=("sql",))
    run_workers(network, lambda name: DONE if name == "scout" else GAVE_UP, rounds=2)
    assert list_attempts(core, first) == [("librarian", "gave_up"), ("scout", "done")]
    homes.delete_tasks(core, [homes.get_task(core, first.id)])
    assert (list_results(core, "librarian"), list_results(core, "scout")) == ([False], [True])
    records = sorted(compute_records(core, ["sql"]).values(), key=lambda row: -row.score)
    experts = [(core.short_name(row.address), round(row.good), round(row.bad)) for row in records]
    assert experts == [("scout", 1, 0), ("librarian", 0, 1)]
    second = dispatch_task(network, "add a column", squad="dev", labels=("sql",))
    assert list_attempts(core, second) == [("scout", None)]


@pytest.mark.integration
@pytest.mark.parametrize(
    "outcome", [AttemptOutcome(error="outage"), AttemptOutcome(error="limit", retry_at_ms=1)]
)
def test_outages_and_rate_limits_do_not_count_against_a_worker(outcome: AttemptOutcome) -> None:
    """REP-10."""
    network = make_squad_network("core", "librarian", "scout")
    task = dispatch_task(network, "tune the index", squad="dev")
    run_workers(network, lambda name: outcome)
    assert list_attempts(network.peers["core"], task)[0][1] in ("error", "declined")
    assert list_results(network.peers["core"], "librarian") == []


@pytest.mark.integration
def test_submitter_counts_the_verdicts_on_a_task_that_another_peer_coordinates() -> None:
    """REP-10."""
    network = make_squad_network("core", "librarian", "scout")
    core = network.peers["core"]
    task = dispatch_task(network, "tune the index", on="scout", review=True)
    for action, text, results in (("reject", "slow", [False]), ("accept", "", [False, True])):
        run_workers(network, lambda name: DONE)
        submit_command(core, homes.get_task(core, task.id), action, text)
        network.run_rounds(2, hours=0.5)
        assert sorted(list_results(core, "scout")) == results


@pytest.mark.integration
def test_results_of_an_earlier_holder_of_a_name_do_not_count() -> None:
    """REP-4."""
    network = make_squad_network("core", "librarian", "scout")
    dispatch_task(network, "tune the index", on="scout")
    run_workers(network, lambda name: GAVE_UP)
    assert list_results(network.peers["core"], "scout") == [False]
    network.reuse_name("scout")
    network.run_rounds(2)
    assert list_results(network.peers["core"], "scout") == []


def test_local_task_fails_at_once_when_its_agent_gives_up() -> None:
    core = make_squad_network("scout").peers["core"]
    task = submit.add_task(core, "prove it")
    run_slot(core, 0, lambda peer, task: GAVE_UP)
    failed = homes.get_task(core, task.id)
    assert (failed.state, failed.result, failed.reason) == ("failed", None, "beyond me")


@pytest.mark.integration
def test_coordinator_may_assign_a_planned_task_to_its_submitter() -> None:
    """TEAM-23."""
    network = make_squad_network("core", "scout")
    core, scout = network.peers["core"], network.peers["scout"]
    network.roles["scout"] = ("squad/dev", "coordinator/dev")
    network.sign_roster(network.members())
    network.run_rounds(2)
    options = TaskOptions(squad="dev", on_submitter=True)
    task = submit.add_task(core, "tune the index", options=options)
    assign.dispatch_pending(core)
    network.run_rounds(2, hours=0.5)
    assert homes.get_task(core, task.id).coordinator == scout.address
    assert run_slot(core, 0, lambda peer, task: DONE) == 1
    network.run_rounds(2, hours=0.5)
    assert list_attempts(core, task) == [("core", "done")]


@pytest.mark.parametrize(("own_results", "worker"), [(1, "scout"), (3, "core")])
def test_single_result_does_not_put_the_coordinator_ahead_of_an_untried_member(
    own_results: int, worker: str
) -> None:
    core = make_squad_network("core", "scout").peers["core"]
    options = TaskOptions(labels=("sql",))
    for number in range(own_results):
        finished = submit.add_task(core, f"tune index {number}", options=options)
        homes.record_result(core, finished, core.address, "done")
    task = submit.add_task(core, "tune the next index", options=options)
    assert choose_member(core, task, {"core": 1, "scout": 1}) == worker
