"""Tasks that people take: their own, and those that nobody of a squad is free for."""

from __future__ import annotations

import pytest

from peer.core import settings
from peer.core.context import Context
from peer.storage.task_options import TaskOptions
from peer.storage.tasks import Task
from peer.tasks import claims, dispatch, queue
from peer.views import tasks
from soma_protocol.errors import UsageError
from tests.support import homes
from tests.support.network import DAY_MS, Network

SQUAD = TaskOptions(squad="dev")
WISH = "echo the migration"  # which needs no agent


class Squad(Network):
    """core keeps tasks; librarian and scout are the squad dev, and do not work by themselves."""

    def __init__(self) -> None:
        super().__init__(("core", "librarian", "scout"))
        self.roles = dict.fromkeys(("librarian", "scout"), ("squad/dev", "squad/lab"))
        self.roles["core"] = ("squad/lab",)  # else it has nothing to show them
        self.sign_roster(self.members())
        for name in ("librarian", "scout"):  # no slot is free
            for _ in range(2):
                queue.add_task(self.peers[name], "sleep 1 hour")
        self.turn()
        self.turn()

    def turn(self) -> None:
        for name in ("core", "librarian", "scout"):
            self.tick(name)

    def free(self, name: str) -> None:
        """A peer has nothing more to do."""
        for one in homes.list_tasks(self.peers[name], "open"):
            queue.cancel_task(self.peers[name], one.id)

    def ask(self) -> Task:
        return queue.add_task(self.peers["core"], WISH, options=SQUAD)

    def now(self, task: Task) -> tuple[str, str]:
        """State of a task of core, and who has it."""
        row = tasks.summarize_task(self.peers["core"], homes.get_task(self.peers["core"], task.id))
        return row["state"], row["who"]


@pytest.fixture
def squad() -> Squad:
    return Squad()


def shown(peer: Context) -> list[Task]:
    """What others keep, and this peer can take or has taken."""
    return [one for one in homes.list_tasks(peer, "open", "running") if one.options.keeper]


def test_a_squad_sees_what_nobody_is_free_for_and_one_of_two_gets_it(squad: Squad) -> None:
    """TEAM-30, TEAM-31: the other one is told who has it."""
    task = squad.ask()
    squad.turn()
    scout = squad.peers["scout"]
    librarian = squad.peers["librarian"]
    (one,) = shown(scout)
    (other,) = shown(librarian)
    assert one.text == WISH
    claims.claim_task(scout, one.id)
    claims.claim_task(librarian, other.id)
    assert squad.now(task) == ("open", "squad dev"), "nobody but its keeper decides"
    squad.turn()
    state, winner = squad.now(task)
    assert state == "running"
    has, lacks = (scout, librarian) if winner == "scout" else (librarian, scout)
    (mine,) = shown(has)
    assert (mine.state, mine.assignee) == ("running", has.address)
    assert shown(lacks) == []
    lost = homes.list_tasks(lacks, "cancelled")[0]
    assert lost.reason == f"{winner} does it"
    claims.submit_claimed_result(has, mine.id, "It is in migrations/5.sql.")
    squad.turn()
    assert homes.get_task(squad.peers["core"], task.id).result == "It is in migrations/5.sql."


def test_what_was_shown_and_is_done_by_a_worker_is_no_longer_to_be_had(squad: Squad) -> None:
    """TEAM-30."""
    task = squad.ask()
    squad.turn()
    squad.free("librarian")
    squad.tick("librarian")
    squad.tick("core")
    dispatch.dispatch_pending(squad.peers["core"])
    squad.turn()
    assert squad.now(task) == ("running", "librarian")
    assert shown(squad.peers["scout"]) == []
    (given,) = shown(squad.peers["librarian"])
    assert (given.state, given.assignee) == ("open", None), "for a worker, as nobody asked for it"


def test_only_its_squad_can_claim_a_task(squad: Squad) -> None:
    """TEAM-31: whoever left it in between gets nothing."""
    task = squad.ask()
    squad.turn()
    claims.claim_task(squad.peers["scout"], shown(squad.peers["scout"])[0].id)
    del squad.roles["scout"]
    squad.sign_roster(squad.members())
    squad.turn()
    assert squad.now(task) == ("open", "squad dev")


def test_what_is_given_up_can_be_taken_by_another(squad: Squad) -> None:
    """TEAM-32."""
    task = squad.ask()
    squad.turn()
    scout = squad.peers["scout"]
    librarian = squad.peers["librarian"]
    claims.claim_task(scout, shown(scout)[0].id)
    squad.turn()
    claims.abandon_claimed_task(scout, shown(scout)[0].id, "The archive is closed.")
    squad.tick("core")
    assert homes.get_task(squad.peers["core"], task.id).reason == "The archive is closed."
    squad.clock.advance(2 * 60_000)
    queue.enqueue_due_tasks(squad.peers["core"])
    squad.turn()
    squad.turn()
    claims.claim_task(librarian, shown(librarian)[0].id)
    squad.turn()
    assert squad.now(task) == ("running", "librarian")
    notes = homes.list_task_notes(librarian, shown(librarian)[0])
    assert notes == [], "nobody told it anything"


def test_notes_go_both_ways_while_somebody_is_at_it(squad: Squad) -> None:
    """TEAM-33."""
    task = squad.ask()
    squad.turn()
    core = squad.peers["core"]
    scout = squad.peers["scout"]
    claims.claim_task(scout, shown(scout)[0].id)
    squad.turn()
    (mine,) = shown(scout)
    queue.add_note(scout, mine.id, "I need a day.")
    queue.add_note(core, task.id, "There is time.")
    squad.turn()
    assert [one.text for one in homes.list_task_notes(scout, mine)] == [
        "I need a day.",
        "There is time.",
    ]
    assert "I need a day." in [one.text for one in homes.list_task_notes(core, task)]
    assert squad.now(task) == ("running", "scout"), "a note ends nothing"


def test_the_morning_says_who_fell_silent_and_who_took_over(squad: Squad) -> None:
    """TEAM-34: exactly one other has it then."""
    for name in ("librarian", "scout"):
        squad.free(name)
    squad.turn()
    squad.tick("core")
    core = squad.peers["core"]
    task = squad.ask()
    (first,) = dispatch.dispatch_pending(core)
    squad.turn()
    first = core.short_name(first)
    (other,) = {"librarian", "scout"} - {first}
    for _ in range(5):  # 25 hours, and only one is heard
        squad.clock.advance(5 * 3_600_000)
        squad.tick(other)
        squad.tick("core")
    queue.enqueue_due_tasks(core)
    assert dispatch.dispatch_pending(core) == [core.full_address(other)]
    assert dispatch.dispatch_pending(core) == []
    (need,) = tasks.list_attention_items(core)
    assert need["text"] == (f"{first} fell silent at {task.id[:8]}, and {other} is at it: {WISH}")
    squad.clock.advance(2 * DAY_MS)
    assert tasks.list_attention_items(core) == [], "it is no news for ever"


def test_what_somebody_took_here_is_left_alone_by_workers_and_leases(squad: Squad) -> None:
    """TEAM-32: also where it failed, or waits for its next try."""
    core = squad.peers["core"]
    task = queue.add_task(core, "sleep 1 second")
    assert claims.claim_task(core).id == task.id
    assert homes.claim_task(core, 0, core.clock.wall_ms()) is None
    squad.clock.advance(9 * DAY_MS)
    squad.tick("core")
    assert homes.list_running_tasks(core) == []
    assert squad.now(task) == ("running", "you")
    claims.abandon_claimed_task(core, task.id, "too long")
    assert squad.now(task)[0] == "waiting"
    claims.claim_task(core, task.id)
    assert claims.submit_claimed_result(core, task.id, "slept").state == "done"
    with pytest.raises(UsageError, match="is done"):
        claims.claim_task(core, task.id)
    with pytest.raises(UsageError, match="is not with you"):
        claims.submit_claimed_result(core, queue.add_task(core, "noop").id, "x")


def test_the_machine_that_asked_may_sleep(squad: Squad) -> None:
    """TEAM-34: nothing is taken back before it has heard the others, and results are here then."""
    squad.free("scout")
    squad.turn()
    squad.tick("core")
    core = squad.peers["core"]
    scout = squad.peers["scout"]
    task = squad.ask()
    dispatch.dispatch_pending(core)
    squad.tick("core")
    squad.tick("scout")
    mine = homes.claim_task(scout, 0, squad.clock.wall_ms())
    assert mine is not None
    squad.tick("scout")
    for _ in range(9):
        squad.clock.advance(5 * 3_600_000)
        squad.tick("scout")
    squad.tick("core")
    assert squad.now(task) == ("running", "scout")
    queue.finish_attempt(scout, mine, "It is in migrations/5.sql.")
    squad.tick("scout")
    squad.clock.advance(2 * DAY_MS)
    squad.tick("core")
    assert squad.now(task) == ("done", "scout")
    assert tasks.list_attention_items(core) == []


def test_what_has_a_check_is_left_to_workers(squad: Squad) -> None:
    """TEAM-30: a person hands in words alone."""
    core = squad.peers["core"]
    core.settings = settings.build_settings({"work.sandbox": "off"})
    queue.add_task(core, "write it", options=TaskOptions(squad="dev", check="test -e 5.sql"))
    squad.turn()
    assert shown(squad.peers["scout"]) == []
