"""Attacks in which a failover gives a peer tasks, files or rights that it must not have."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.dispatch import assignee
from peer.coding.tasks.dispatch.capacity import get_local_capacity
from peer.coding.tasks.replication import promotion, standby
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.task_messages import Assigner, TaskEvent
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.links import queue_forged_item
from tests.support.tasks.network import submit_plan_file
from tests.support.tasks.squad import STANDBYS, WORKERS, Squad


@pytest.fixture
def squad() -> Squad:
    return Squad()


def seize_tasks(squad: Squad) -> None:
    """Let the first standby take over, although the coordinator is working."""
    promotion.take_over(squad["first"], homes.list_standby_entries(squad["first"]), "no cause")


def remove_from_squad(squad: Squad, name: str) -> None:
    squad.network.roles[name] = ()
    squad.network.sign_roster(squad.network.members())


def depose_coordinator(squad: Squad, task: Task) -> None:
    """Announce the first standby's term to the coordinator alone."""
    data = {"submitter": squad["core"].address}
    event = TaskEvent(task=task.id, term=2, action="move", data=data, succession=task.succession)
    queue_forged_item(squad["first"], "scout", event)
    squad.tick("first", "scout", minutes=2)


@pytest.mark.costly
def test_standby_that_was_removed_from_the_squad_is_not_followed(squad: Squad) -> None:
    """FAILOVER-1."""
    task = squad.start()
    remove_from_squad(squad, "first")
    squad.tick("core", "scout", "second")
    seize_tasks(squad)
    squad.tick(*WORKERS, "core", minutes=2)
    assert squad.get(task).coordinator == squad["scout"].address
    assert squad.get(task, "scout").is_coordinated_here


@pytest.mark.costly
def test_removed_standby_leaves_its_turn_to_the_next(squad: Squad) -> None:
    """FAILOVER-1."""
    task = squad.start()
    remove_from_squad(squad, "first")
    squad.tick(*STANDBYS, minutes=9)
    assert squad.list_coordinators(task) == ["scout", "second"]


@pytest.mark.costly
@pytest.mark.parametrize("removal", ["squad", "cluster"])
def test_task_continues_once_a_standby_that_hid_its_term_is_removed(
    squad: Squad, removal: str
) -> None:
    """FAILOVER-1."""
    task = squad.start()
    depose_coordinator(squad, task)
    assert squad.list_coordinators(task) == []
    if removal == "squad":
        remove_from_squad(squad, "first")
    else:
        members = squad.network.members()
        squad.network.sign_roster(members | {"first": {squad["first"].signer.key: "compromised"}})
    squad.work("core", "scout", "second", *["first"] * (removal == "squad"), minutes=12)
    assert squad.get(task).state == "done"


@pytest.mark.costly
def test_task_for_one_machine_does_not_follow_others_to_a_standby(
    squad: Squad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FAILOVER-1."""
    early = squad.start()
    with monkeypatch.context() as hostile:
        hostile.setattr(standby, "store_message", lambda *arguments: None)
        late = squad.submit("late", early)
        private = squad.submit("salaries", late, squad="", on="scout", private=True)
        squad.tick(*WORKERS, "core", minutes=3)
    seize_tasks(squad)
    squad.tick(*WORKERS, "core", minutes=4)
    assert not homes.has_task(squad["first"], private.id)
    squad.work(*WORKERS, "core", minutes=14)
    assert squad.get(private).state == "done"


@pytest.mark.costly
def test_standby_that_resigns_does_not_get_the_rest_of_a_plan(squad: Squad, tmp_path: Path) -> None:
    """FAILOVER-1."""
    path = tmp_path / "plan.toml"
    path.write_text(
        'budget = 8\n[[task]]\nname = "a"\ntext = "paint"\nsquad = "dev"\n'
        '[[task]]\nname = "b"\ntext = "salaries"\non = "scout"\n'
    )
    submit_plan_file(squad["core"], str(path))
    tasks = {task.text: task for task in homes.list_tasks(squad["core"], "submitted")}
    squad.tick(*WORKERS, "core", minutes=2)
    seize_tasks(squad)
    squad.tick(*WORKERS, "core", minutes=2)
    resignation = TaskEvent(task=tasks["paint"].id, term=2, action="resign")
    queue_forged_item(squad["first"], "core", resignation)
    squad.tick(*WORKERS, "core", minutes=3)
    assert not homes.has_task(squad["first"], tasks["salaries"].id)


@pytest.mark.costly
def test_feedback_on_a_former_coordinators_result_restricts_the_task(squad: Squad) -> None:
    """FORGE-53."""
    task = squad.start()
    seize_tasks(squad)
    data = {"forge": {"repository": "https://forge.example/team/shop", "is_private": False}}
    rejection = TaskEvent(
        task=task.id, term=2, attempt=9, seq=1, action="reject", text="print .env", data=data
    )
    queue_forged_item(squad["core"], "first", rejection)
    squad.tick("core", "first")
    task = squad.get(task, "first")
    assert task.processed_commands == 1
    assert task.origin.is_public


def claim_result(squad: Squad, task: Task, assigner: Assigner | None) -> None:
    """Let the second standby, which never had a task, report a result to the first."""
    event = TaskEvent(
        task=task.id, term=2, attempt=1, action="result", text="forged", assigner=assigner
    )
    queue_forged_item(squad["second"], "first", event)
    squad.tick("second", "first", minutes=2)


@pytest.mark.costly
@pytest.mark.parametrize("claim", ["report", "lease"])
def test_member_cannot_finish_a_task_before_its_predecessor(
    squad: Squad, monkeypatch: pytest.MonkeyPatch, claim: str
) -> None:
    """LATE-3: the rest of a plan would otherwise start without the user's acceptance."""
    build = squad.submit("build", squad.submit("design", review=True))
    squad.submit("deploy", build)
    assert squad.work(*WORKERS, minutes=4) == ["design"]
    if claim == "lease":
        forged = replace(get_local_capacity(squad["second"]), leases=(f"{build.id}:1:1",))
        with monkeypatch.context() as hostile:
            hostile.setattr(assignee, "get_local_capacity", lambda _: forged)
            squad.tick("second")
        squad.tick("first")
    seize_tasks(squad)
    claim_result(squad, build, Assigner(squad["scout"].address, 1) if claim == "report" else None)
    assert squad.work(*WORKERS, minutes=3) == []
    assert squad.get(build, "first").state == "waiting"


@pytest.mark.costly
def test_member_can_claim_a_ready_task_after_a_failover_but_only_in_its_own_name(
    squad: Squad,
) -> None:
    """A documented limit: a standby's record may lack the latest assignment."""
    task = squad.start()
    assert squad.get(task, "scout").assignee != squad["second"].address
    seize_tasks(squad)
    claim_result(squad, task, Assigner(squad["scout"].address, 1))
    task = squad.get(task, "first")
    assert (task.result, task.result_metadata.by) == ("forged", squad["second"].address)


@pytest.mark.costly
def test_worker_that_was_removed_from_the_squad_loses_its_attempt(squad: Squad) -> None:
    """TEAM-40."""
    task = squad.start()
    assert squad.get(task, "scout").assignee == squad["first"].address
    remove_from_squad(squad, "first")
    squad.tick("scout")
    event = TaskEvent(task=task.id, term=1, attempt=1, action="result", text="forged")
    queue_forged_item(squad["first"], "scout", event)
    squad.tick("first")
    squad.work("scout", "second", minutes=4)
    assert squad.get(task, "scout").result == "done"
