"""A coordinator reassigns the task of a worker whose lease has expired."""

from __future__ import annotations

import pytest

from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.lifecycle.incidents import list_incidents
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.views import tasks
from peer.coding.tasks.views.task_items import list_task_items
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS, Network
from tests.support.tasks import commands, submit

SQUAD = TaskOptions(squad="dev")
TASK_TEXT = "echo the migration"  # This needs no agent.


class Squad(Network):
    """A network in which core coordinates tasks for the squad dev, whose members are both busy."""

    def __init__(self) -> None:
        super().__init__(("core", "librarian", "scout"))
        self.roles = dict.fromkeys(("librarian", "scout"), ("squad/dev", "squad/lab"))
        self.roles["core"] = ("squad/lab",)
        self.sign_roster(self.members())
        for name in ("librarian", "scout"):  # Fill all slots.
            for _ in range(2):
                submit.add_task(self.peers[name], "sleep 1 hour")
        self.tick_everyone()
        self.tick_everyone()

    def tick_everyone(self) -> None:
        for name in ("core", "librarian", "scout"):
            self.tick(name)

    def clear_queue(self, name: str) -> None:
        """Cancel a peer's open tasks, so that its slots are free."""
        for task in homes.list_tasks(self.peers[name], "open"):
            if not task.submitter:
                commands.cancel_task(self.peers[name], task.id)

    def submit_task(self) -> Task:
        return submit.add_task(self.peers["core"], TASK_TEXT, options=SQUAD)

    def get_status(self, task: Task) -> tuple[str, str]:
        """Return the state and the worker of one of core's tasks."""
        row = tasks.summarize_task(self.peers["core"], homes.get_task(self.peers["core"], task.id))
        return row.state, row.runner


@pytest.fixture
def squad() -> Squad:
    return Squad()


@pytest.mark.costly
def test_task_with_expired_lease_is_reassigned(
    squad: Squad,
) -> None:
    """TEAM-40: exactly one other peer gets the task."""
    for name in ("librarian", "scout"):
        squad.clear_queue(name)
    squad.tick_everyone()
    squad.tick("core")
    core = squad.peers["core"]
    task = squad.submit_task()
    (first,) = assign.dispatch_pending(core)
    squad.tick_everyone()
    first = core.short_name(first)
    (other,) = {"librarian", "scout"} - {first}
    for _ in range(5):  # For 25 hours, only the other peer sends heartbeats.
        squad.clock.advance(5 * 3_600_000)
        squad.tick(other)
        squad.tick("core")
    assert [(attempt.worker, attempt.outcome) for attempt in homes.list_attempts(core, task)] == [
        (core.full_address(first), "lease_expired"),
        (core.full_address(other), None),
    ]
    assert [event.kind for event in list_incidents(core, task)] == ["silence"]


@pytest.mark.costly
def test_task_lease_does_not_expire_while_the_assigning_peer_is_asleep(squad: Squad) -> None:
    """TEAM-40: the coordinator reads heartbeats and results before it expires any lease."""
    squad.clear_queue("scout")
    squad.tick_everyone()
    squad.tick("core")
    core = squad.peers["core"]
    scout = squad.peers["scout"]
    task = squad.submit_task()
    assign.dispatch_pending(core)
    squad.tick("core")
    squad.tick("scout")
    claimed = homes.claim_task(scout, 0, squad.clock.wall_ms())
    assert claimed is not None
    squad.tick("scout")
    for _ in range(9):
        squad.clock.advance(5 * 3_600_000)
        squad.tick("scout")
    squad.tick("core")
    assert squad.get_status(task) == ("running", "scout")
    transitions.finish_attempt(scout, claimed, "It is in migrations/5.sql.")
    squad.tick("scout")
    squad.clock.advance(2 * DAY_MS)
    squad.tick("core")
    assert squad.get_status(task) == ("done", "scout")
    assert list_task_items(core) == []
