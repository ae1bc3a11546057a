"""Users claim their own tasks, and advertised tasks for which no squad member has a free slot."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.extensions.sessions.runtime.registry import register_session
from peer.extensions.tasks.dispatch import assign, claims
from peer.extensions.tasks.lifecycle import transitions
from peer.extensions.tasks.storage.options import TaskOptions
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission import submit
from peer.extensions.tasks.views import tasks
from peer.extensions.tasks.views.task_items import list_task_items
from peer.kernel.base.caller import Caller
from peer.kernel.base.config import settings
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.errors import UsageError
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS, Network
from tests.support.tasks import commands

SQUAD = TaskOptions(squad="dev")
TASK_TEXT = "echo the migration"  # This needs no agent.


class Squad(Network):
    """A network in which core coordinates tasks for the squad dev, whose members are both busy."""

    def __init__(self) -> None:
        super().__init__(("core", "librarian", "scout"))
        self.roles = dict.fromkeys(("librarian", "scout"), ("squad/dev", "squad/lab"))
        # Advertisements are accepted only from a peer in a common squad.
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


def list_remote_tasks(peer: LocalPeer) -> list[Task]:
    """Return the tasks of other peers that a peer can claim or has claimed."""
    return [
        task
        for task in homes.list_tasks(peer, "open", "running")
        if task.coordinator and (task.state == "open" or task.assignee in (None, peer.address))
    ]


def test_advertised_task_goes_to_exactly_one_of_two_claimants(squad: Squad) -> None:
    """TEAM-30, TEAM-31: the other claimant is told the winner."""
    task = squad.submit_task()
    squad.tick_everyone()
    scout = squad.peers["scout"]
    librarian = squad.peers["librarian"]
    (scout_copy,) = list_remote_tasks(scout)
    (librarian_copy,) = list_remote_tasks(librarian)
    assert scout_copy.text == TASK_TEXT
    claims.claim_task(scout, scout_copy.id)
    claims.claim_task(librarian, librarian_copy.id)
    assert squad.get_status(task) == ("open", "squad dev"), "only the coordinator assigns the task"
    squad.tick_everyone()
    state, winner = squad.get_status(task)
    assert state == "running"
    winning_peer, losing_peer = (scout, librarian) if winner == "scout" else (librarian, scout)
    (claimed,) = list_remote_tasks(winning_peer)
    assert (claimed.state, claimed.assignee) == ("running", winning_peer.address)
    assert list_remote_tasks(losing_peer) == []
    assert homes.get_task(losing_peer, task.id).assignee == winning_peer.address
    claims.submit_claimed_result(winning_peer, claimed.id, "It is in migrations/5.sql.")
    squad.tick_everyone()
    assert homes.get_task(squad.peers["core"], task.id).result == "It is in migrations/5.sql."


def test_advertisement_is_withdrawn_once_the_task_is_dispatched(squad: Squad) -> None:
    """TEAM-30."""
    task = squad.submit_task()
    squad.tick_everyone()
    squad.clear_queue("librarian")
    squad.tick("librarian")
    squad.tick("core")
    assign.dispatch_pending(squad.peers["core"])
    squad.tick_everyone()
    assert squad.get_status(task) == ("running", "librarian")
    assert list_remote_tasks(squad.peers["scout"]) == []
    (assigned,) = list_remote_tasks(squad.peers["librarian"])
    assert (assigned.state, assigned.assignee) == ("open", None), (
        "it was not claimed, so a worker runs it"
    )


@pytest.mark.integration
def test_claim_from_a_peer_that_left_the_squad_is_refused(squad: Squad) -> None:
    """TEAM-31."""
    task = squad.submit_task()
    squad.tick_everyone()
    claims.claim_task(squad.peers["scout"], list_remote_tasks(squad.peers["scout"])[0].id)
    del squad.roles["scout"]
    squad.sign_roster(squad.members())
    squad.tick_everyone()
    assert squad.get_status(task) == ("open", "squad dev")


@pytest.mark.integration
def test_abandoned_task_can_be_claimed_by_another_member(squad: Squad) -> None:
    """TEAM-32."""
    task = squad.submit_task()
    squad.tick_everyone()
    scout = squad.peers["scout"]
    librarian = squad.peers["librarian"]
    claims.claim_task(scout, list_remote_tasks(scout)[0].id)
    squad.tick_everyone()
    claims.abandon_claimed_task(scout, list_remote_tasks(scout)[0].id, "The archive is closed.")
    squad.tick("scout")
    squad.tick("core")
    assert homes.get_task(squad.peers["core"], task.id).reason == "The archive is closed."
    squad.clock.advance(2 * 60_000)
    submit.enqueue_due_tasks(squad.peers["core"])
    squad.tick_everyone()
    squad.tick_everyone()
    claims.claim_task(librarian, list_remote_tasks(librarian)[0].id)
    squad.tick_everyone()
    assert squad.get_status(task) == ("running", "librarian")
    notes = homes.list_task_notes(librarian, list_remote_tasks(librarian)[0])
    assert notes == [], "no note was added"


@pytest.mark.integration
@pytest.mark.parametrize("is_granted", [True, False])
def test_task_of_another_peer_is_returned_when_the_claiming_session_dies(
    squad: Squad, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_granted: bool
) -> None:
    """SESS-49: the session may die before or after the coordinator grants its claim."""
    monkeypatch.chdir(tmp_path)  # An in-memory home keeps its lock files in the working directory.
    task = squad.submit_task()
    squad.tick_everyone()
    core = squad.peers["core"]
    scout = squad.peers["scout"]
    lock = register_session(scout, "claude", str(tmp_path), "run")
    assert lock is not None
    scout.caller = Caller(lock.session_id)
    claims.claim_task(scout, list_remote_tasks(scout)[0].id)
    scout.caller = Caller()
    if is_granted:
        squad.tick_everyone()
        squad.tick_everyone()
        assert squad.get_status(task) == ("running", "scout")
    lock.release()
    squad.tick_everyone()
    squad.tick("core")
    submit.enqueue_due_tasks(core)
    assert squad.get_status(task) == ("open", "squad dev")
    released = homes.get_task(core, task.id)
    assert (released.attempt, released.failed_attempts) == (1, 0)
    squad.tick_everyone()
    librarian = squad.peers["librarian"]
    claims.claim_task(librarian, list_remote_tasks(librarian)[0].id)
    squad.tick_everyone()
    assert squad.get_status(task) == ("running", "librarian")


def test_task_notes_travel_both_ways_between_submitter_and_claiming_peer(squad: Squad) -> None:
    """TEAM-33."""
    task = squad.submit_task()
    squad.tick_everyone()
    core = squad.peers["core"]
    scout = squad.peers["scout"]
    claims.claim_task(scout, list_remote_tasks(scout)[0].id)
    squad.tick_everyone()
    (claimed,) = list_remote_tasks(scout)
    commands.add_note(scout, claimed.id, "I need a day.")
    commands.add_note(core, task.id, "There is time.")
    squad.tick_everyone()
    assert [note.text for note in homes.list_task_notes(scout, claimed)] == [
        "I need a day.",
        "There is time.",
    ]
    assert "I need a day." in [note.text for note in homes.list_task_notes(core, task)]
    assert squad.get_status(task) == ("running", "scout"), "a note does not end the attempt"


def test_task_with_expired_lease_is_reassigned_and_a_warning_is_shown_for_a_day(
    squad: Squad,
) -> None:
    """TEAM-34: exactly one other peer gets the task."""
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
    (item,) = list_task_items(core)
    assert item.text == (
        f"the lease of {first} on task {task.id[:8]} expired, and {other} is running it: "
        f"{TASK_TEXT}"
    )
    squad.clock.advance(2 * DAY_MS)
    assert list_task_items(core) == [], "the warning expires"


def test_manually_claimed_local_task_is_not_run_by_workers_and_never_times_out(
    squad: Squad,
) -> None:
    """TEAM-32: a task can also be claimed while it waits for a retry."""
    core = squad.peers["core"]
    task = submit.add_task(core, "sleep 1 second")
    assert claims.claim_task(core).id == task.id
    assert homes.claim_task(core, 0, core.clock.wall_ms()) is None
    squad.clock.advance(9 * DAY_MS)
    squad.tick("core")
    assert homes.list_running_tasks(core) == []
    assert squad.get_status(task) == ("running", "you")
    claims.abandon_claimed_task(core, task.id, "too long")
    assert squad.get_status(task)[0] == "waiting"
    claims.claim_task(core, task.id)
    assert claims.submit_claimed_result(core, task.id, "slept").state == "done"
    with pytest.raises(UsageError, match=r"\bdone\b"):
        claims.claim_task(core, task.id)
    with pytest.raises(UsageError, match="peer task claim"):
        claims.submit_claimed_result(core, submit.add_task(core, "noop").id, "x")


def test_task_lease_does_not_expire_while_the_assigning_peer_is_asleep(squad: Squad) -> None:
    """TEAM-34: the coordinator reads heartbeats and results before it expires any lease."""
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


@pytest.mark.extensions("code")
def test_task_with_a_check_is_not_listed_for_peers_to_claim(squad: Squad) -> None:
    """TEAM-30: a claimant can submit only text."""
    core = squad.peers["core"]
    core.settings = settings.build_settings({"work.sandbox": "off"})
    submit.add_task(core, "write it", options=TaskOptions(squad="dev", check="test -e 5.sql"))
    squad.tick_everyone()
    assert list_remote_tasks(squad.peers["scout"]) == []
