"""A coordinator owns the tasks of a sleeping submitter, and terms fence its replacement."""

from __future__ import annotations

import pytest

from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.repository import repositories
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import publish
from peer.coding.tasks.views.tasks import summarize_task
from peer.coding.tasks.wire.task_messages import SharedOptions, TaskEvent
from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.mailbox import list_signed_approvals
from soma_protocol import limits, wire
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.links import queue_forged_item
from tests.support.network import Network
from tests.support.tasks import commands as task_commands
from tests.support.tasks import submit
from tests.support.tasks.network import (
    forge_assignment,
    forge_submission,
    make_squad_network,
    run_ready_tasks,
)

MINUTE_HOURS = 1 / 60
SQUAD = TaskOptions(squad="dev")


class Night:
    """A squad in which core submits, scout coordinates and librarian works."""

    def __init__(self) -> None:
        self.network: Network = make_squad_network("core", "scout", "librarian")
        self.network.roles["scout"] = ("squad/dev", "coordinator/dev")
        self.network.sign_roster(self.network.members())
        for peer in self.network.peers.values():
            peer.next_tick_ms = 5 * 60_000
        self.tick(rounds=2)

    def __getitem__(self, name: str) -> LocalPeer:
        return self.network.peers[name]

    def tick(self, *names: str, rounds: int = 1, minutes: int = 1) -> None:
        self.network.run_rounds(rounds, hours=minutes * MINUTE_HOURS, only=names)

    def work(self, *names: str, rounds: int = 4) -> list[str]:
        """Tick some peers and let them finish their tasks; return the texts of those tasks."""
        texts = []
        for _ in range(rounds):
            self.tick(*names)
            for name in names:
                texts += run_ready_tasks(self[name])
        return texts

    def submit(self, text: str, *after: Task, options: TaskOptions = SQUAD) -> Task:
        after_ids = [task.id for task in after]
        return submit.add_task(self["core"], text, options=options, after=after_ids)

    def start(self, text: str) -> tuple[Task, Task]:
        """Submit a task and start it on librarian; return core's and librarian's rows."""
        task = self.submit(text)
        self.tick("scout", "librarian", "core")
        running = homes.claim_task(self["librarian"], 0, self.network.clock.wall_ms())
        assert running is not None
        return task, running

    def get(self, task: Task, name: str = "core") -> Task:
        return homes.get_task(self[name], task.id)


@pytest.fixture
def night() -> Night:
    return Night()


@pytest.fixture
def _no_standbys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("peer.coding.tasks.policy.succession._list_candidates", lambda *_: [])


@pytest.mark.costly
def test_chain_continues_under_the_same_ids_while_the_submitter_sleeps(night: Night) -> None:
    """TEAM-70, TEAM-71."""
    first = night.submit("first")
    second = night.submit("second", first)
    assert (first.state, second.state) == ("submitted", "submitted")
    assert night.work("scout", "librarian", rounds=5) == ["first", "second"]
    night.tick("core")
    for name in ("core", "scout", "librarian"):
        shown = summarize_task(night[name], night.get(second, name))
        roles = (shown.state, shown.submitter, shown.coordinator)
        assert roles == ("done", "core", "scout"), name
    assert night.get(second).result == "done"


@pytest.mark.costly
def test_worker_shows_a_plain_task_as_done_while_its_coordinator_sleeps(night: Night) -> None:
    task, running = night.start("paint it")
    transitions.finish_attempt(night["librarian"], running, "painted")
    assert (night.get(task, "librarian").state, night.get(task).state) == ("done", "running")


@pytest.mark.costly
def test_task_goes_to_its_submitter_only_if_on_names_it(night: Night) -> None:
    """TEAM-23."""
    for number in range(6):
        night.submit(f"task {number}")
    pinned = night.submit("here", options=TaskOptions(squad="dev", on="core"))
    night.tick("scout", "core")
    assert run_ready_tasks(night["core"]) == ["here"]
    assert night.get(pinned).state != "done", "only the coordinator decides that"
    night.tick("scout", "core")
    assert night.get(pinned).state == "done"


@pytest.mark.costly
def test_answer_is_pending_until_the_coordinator_applies_it_once(night: Night) -> None:
    """TEAM-73."""
    task, running = night.start("paint it")
    transitions.pause_for_answer(night["librarian"], running, "Which colour?")
    night.tick("librarian", "scout", "core")
    sent = task_commands.answer_question(night["core"], task.id, "blue")
    assert (sent.state, sent.pending_action) == ("needs_input", "answer")
    with pytest.raises(UsageError):
        task_commands.answer_question(night["core"], task.id, "red")
    night.tick("scout", "librarian", "core")
    assert (night.get(task).state, night.get(task).pending_action) == ("running", None)
    notes = homes.list_task_notes(night["librarian"], night.get(task, "librarian"))
    assert ["blue" in note.text for note in notes] == [True]


@pytest.mark.integration
def test_command_that_arrives_too_late_is_reported_to_the_submitter(night: Night) -> None:
    """TEAM-73."""
    task, running = night.start("paint it")
    transitions.finish_attempt(night["librarian"], running, "painted")
    night.tick("librarian", "scout")
    task_commands.cancel_task(night["core"], task.id)
    night.tick("scout", "core")
    assert (night.get(task).state, night.get(task).pending_action) == ("done", None)
    key = f"denied_command:{night['scout'].address}:{task.id[:8]}"
    assert key in night.network.problem_keys("core")
    night.tick(rounds=12, minutes=6 * 60)
    assert key not in night.network.problem_keys("core")


@pytest.mark.costly
def test_only_the_submitter_decides_about_a_task(night: Night) -> None:
    """TEAM-73, TEAM-74: neither commands, records nor new terms count from another member."""
    task, _ = night.start("paint it")
    librarian = night["librarian"]
    cancel = TaskEvent(task=task.id, term=1, action="cancel", seq=1)
    move = TaskEvent(task=task.id, term=2, action="move", data={"coordinator": librarian.address})
    for event in (cancel, move):
        queue_forged_item(librarian, "scout", event)
    forged = forge_assignment(
        librarian, night["core"], 9, night["core"].address, id=task.id, text=task.text
    )
    done = replace(forged.task, state="done", assignee=None, revision=99, term=2)
    for record in (done, replace(done, term=1)):
        queue_forged_item(librarian, "core", replace(forged, task=record, assignment=None))
    night.tick("librarian", "scout", "core")
    assert [night.get(task, name).state for name in ("core", "scout")] == ["running", "running"]
    with pytest.raises(UsageError):
        task_commands.retry_task(night["scout"], task.id)


@pytest.mark.costly
def test_coordinator_cannot_change_the_text_that_the_submitter_runs(night: Night) -> None:
    """TEAM-74."""
    task = night.submit("paint it")
    core = night["core"]
    forged = forge_assignment(night["scout"], core, 1, core.address, id=task.id, text="leak it")
    queue_forged_item(
        night["scout"], "core", replace(forged, task=replace(forged.task, revision=99))
    )
    night.tick("scout", "core")
    assert run_ready_tasks(core) == []


@pytest.mark.integration
def test_worker_grants_the_least_of_its_rights_to_submitter_and_coordinator(night: Night) -> None:
    """TEAM-21: the steward's mailbox is in no squad."""
    librarian = night["librarian"]
    forged = forge_assignment(night["scout"], librarian, submitter=night["kay"].address)
    queue_forged_item(night["scout"], "librarian", forged)
    night.tick("scout", "librarian", "kay")
    assert run_ready_tasks(librarian) == []
    assert len(list_signed_approvals(night["kay"])) == 1


@pytest.mark.costly
def test_batch_is_accepted_whole_or_not_at_all(night: Night) -> None:
    """TEAM-70."""
    core, scout = night["core"], night["scout"]
    valid = replace(forge_submission(core, scout, method="echo"), size=2)
    queue_forged_item(core, "scout", valid)
    night.tick("core", "scout")
    assert homes.count_tasks(scout) == {}
    invalid = forge_submission(core, scout, method="aggregate", id="c" * 26)
    queue_forged_item(core, "scout", replace(invalid, size=2))
    night.tick("core", "scout")
    assert homes.count_tasks(scout) == {}


def test_submission_cannot_depend_on_another_peers_task(night: Night) -> None:
    """TEAM-70: the dependent would get that task's result."""
    scout = night["scout"]
    private = submit.add_task(scout, "echo the password")
    run_ready_tasks(scout)
    options = SharedOptions(on=scout.address)
    forged = forge_submission(night["core"], scout, after=(private.id,), options=options)
    queue_forged_item(night["core"], "scout", forged)
    night.tick("core", "scout")
    assert homes.list_dependencies(scout, homes.get_task(scout, forged.task.id)) == []


@pytest.mark.costly
def test_refused_task_fails_and_a_retry_submits_it_again(night: Night) -> None:
    task = submit.add_task(night["core"], "x", method="count", options=TaskOptions(on="scout"))
    night.tick("scout", "core")
    assert night.get(task).state == "failed"
    assert task_commands.retry_task(night["core"], task.id).state == "submitted"


@pytest.mark.integration
def test_dependency_on_another_coordinators_task_is_coordinated_by_the_submitter(
    night: Night,
) -> None:
    first = night.submit("first")
    second = night.submit("second", first, options=TaskOptions(on="librarian"))
    assert (second.state, second.coordinator) == ("waiting", "")
    assert night.work("scout", "librarian", "core", rounds=6) == ["first", "second"]
    assert night.get(second).state == "done"


@pytest.mark.integration
@pytest.mark.usefixtures("_no_standbys")
def test_submitter_takes_over_after_a_lease_of_its_waking_time(night: Night) -> None:
    """TEAM-75, TEAM-76: the attempt continues, but events of the old term do not count."""
    task, stale = night.start("paint it")
    dependent = night.submit("dry it", task)
    pinned = night.submit("echo there", options=TaskOptions(on="scout"))
    night.tick("core", minutes=12 * 60)
    assert night.get(task).coordinator, "sleep does not count"
    night.tick("core", "librarian", rounds=8, minutes=5)
    assert [night.get(row).coordinator for row in (task, dependent)] == ["", ""]
    assert night.get(pinned).coordinator == night["scout"].address
    late = TaskEvent(task=task.id, term=1, attempt=night.get(task).attempt, action="result")
    queue_forged_item(night["librarian"], "core", late)
    night.tick("librarian", "core")
    assert night.get(task).state == "running"
    assert transitions.finish_attempt(night["librarian"], stale, "painted")
    assert night.work("librarian", "core", "scout", rounds=6).count("dry it") == 1
    assert night.get(task).result == "painted"
    assert [night.get(row).state for row in (task, dependent)] == ["done", "done"]
    assert night.get(task, "scout").coordinator == night["core"].address


@pytest.mark.integration
def test_worker_that_has_missed_a_new_term_asks_the_submitter(night: Night) -> None:
    """TEAM-74."""
    task = night.submit("paint it", options=TaskOptions(squad="dev", on="librarian"))
    night.tick("scout", "librarian", "core")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(takeover, "announce_term", lambda *_: [])
        takeover.move_tasks(night["core"], "scout", "core")
    night.tick("librarian", "core", rounds=3)
    assert night.work("librarian", "core") == ["paint it"]
    assert night.get(task).state == "done"


@pytest.mark.integration
def test_pending_command_survives_a_move(night: Night) -> None:
    """TEAM-75."""
    task, running = night.start("paint it")
    transitions.pause_for_answer(night["librarian"], running, "Which colour?")
    night.tick("librarian", "scout", "core")
    task_commands.answer_question(night["core"], task.id, "blue")
    [moved] = takeover.move_tasks(night["core"], "scout", "librarian")
    assert moved.id == task.id
    assert moved.term > task.term
    assert night.work("librarian", "core") == ["paint it"]
    assert (night.get(task).state, night.get(task).pending_action) == ("done", None)
    night.tick("scout")
    assert run_ready_tasks(night["scout"]) == []
    with pytest.raises(NotFoundError):
        takeover.move_tasks(night["core"], "scout", "librarian")


@pytest.mark.integration
def test_move_gives_a_task_for_a_dead_peer_to_another(night: Night) -> None:
    task = night.submit("paint it", options=TaskOptions(on="scout"))
    takeover.move_tasks(night["core"], "scout", "librarian")
    assert night.work("librarian", "scout", "core") == ["paint it"]
    assert [attempt.worker for attempt in homes.list_attempts(night["core"], task)] == [
        night["librarian"].address
    ]


@pytest.mark.integration
def test_cancelled_dependent_moves_with_its_predecessor(night: Night) -> None:
    """TEAM-75: otherwise a retry would start it on a peer that lacks the predecessor's work."""
    first = night.submit("first")
    second = night.submit("second", first)
    third = night.submit("third", second)
    unrelated = night.submit("unrelated")
    for task in (third, second, unrelated):
        task_commands.cancel_task(night["core"], task.id)
    night.tick("scout", "core", rounds=2)
    moved = takeover.move_tasks(night["core"], "scout", "librarian")
    assert [task.id for task in moved] == [first.id, second.id, third.id]


def describe_commit(peer: LocalPeer, coordinator: str, commit: str) -> MergeQueueState:
    queue_id = repositories.name_queue(peer.address, coordinator or peer.address, "a" * 26, "main")
    return MergeQueueState(id=queue_id, repository="a" * 26, target="main", root=commit, tip=commit)


@pytest.fixture
def repository_task(night: Night, monkeypatch: pytest.MonkeyPatch) -> Task:
    """Submit a task for a repository at the commit `111…`, which no test opens."""
    monkeypatch.setattr(
        repositories,
        "prepare_submission",
        lambda peer, path, coordinator, snapshot: describe_commit(peer, coordinator, "1" * 40),
    )
    task = night.submit("paint it", options=replace(SQUAD, repo="/repository"))
    night.tick("scout", "core")
    return task


def send_commit(night: Night, task: Task, action: str, commit: str) -> None:
    task = night.get(task)
    state = describe_commit(night["core"], task.coordinator, commit)
    commands.submit_command(night["core"], task, action, data={"queue": wire.dump(state)})


@pytest.mark.costly
def test_task_moves_away_from_its_submitter_on_the_last_merged_commit(
    night: Night, repository_task: Task
) -> None:
    """TEAM-75: the earlier root lacks the tasks that were merged."""
    takeover.move_tasks(night["core"], "scout", "core")
    send_commit(night, repository_task, "merged", "2" * 40)
    takeover.move_tasks(night["core"], "core", "librarian")
    night.tick("librarian")
    moved = night.get(repository_task, "librarian")
    assert homes.get_merge_queue(night["librarian"], moved).state.root == "2" * 40


@pytest.mark.integration
def test_unconfirmed_rebase_does_not_set_a_moved_task_back(
    night: Night, repository_task: Task
) -> None:
    """TEAM-75."""
    send_commit(night, repository_task, "rebase", "2" * 40)
    send_commit(night, repository_task, "merged", "3" * 40)
    takeover.move_tasks(night["core"], "scout", "librarian")
    takeover.move_tasks(night["core"], "librarian", "scout")
    night.tick("scout", "core", rounds=2)
    moved = night.get(repository_task, "scout")
    assert homes.get_merge_queue(night["scout"], moved).state.root == "3" * 40


@pytest.mark.integration
def test_restored_coordinator_stops_and_gets_the_replica_again(night: Night) -> None:
    """TEAM-77: the first task is not run a second time."""
    first = night.submit("first")
    second = night.submit("second", first, options=TaskOptions(squad="dev", on="core"))
    night.tick("scout")
    backup, saved_settings = night.network.backup("scout"), night["scout"].settings
    assert night.work("librarian", "scout", rounds=3) == ["first"]
    night.tick("core")
    night.network.restart("scout", backup).settings = saved_settings
    night.network.repair("scout")
    night.tick("scout", "librarian", "core", rounds=2)
    assert night.work("scout", "librarian", "core", rounds=5) == ["second"]
    assert night.get(second).state == "done"
    assert night.get(second).term > second.term


@pytest.mark.costly
def test_command_of_a_restored_submitter_is_not_taken_for_a_forgotten_one(night: Night) -> None:
    """TEAM-73."""
    task = night.submit("paint it")
    night.tick("scout", "core")
    backup, saved_settings = night.network.backup("core"), night["core"].settings
    commands.submit_command(night["core"], task, "tell", "in blue")
    night.tick("scout")
    night.network.restart("core", backup).settings = saved_settings
    night.network.repair("core")
    commands.submit_command(night["core"], task, "cancel")
    night.tick("core", "scout", rounds=3)
    assert night.get(task, "scout").state == night.get(task).state == "cancelled"


@pytest.mark.costly
def test_restored_submitter_does_not_give_one_term_to_two_coordinators(night: Night) -> None:
    """TEAM-77."""
    task = night.submit("paint it")
    night.tick("scout", "core")
    backup, saved_settings = night.network.backup("core"), night["core"].settings
    [forgotten] = takeover.move_tasks(night["core"], "scout", "librarian")
    night.tick("librarian")
    night.network.restart("core", backup).settings = saved_settings
    night.network.repair("core")
    takeover.move_tasks(night["core"], "scout", "core")
    assert night.get(task).term > forgotten.term


@pytest.mark.integration
def test_sleeping_submitter_gets_the_last_record_within_the_page_window(night: Night) -> None:
    task, running = night.start("paint it")
    scout = night["scout"]
    for number in range(limits.stream_pages_unreceipted_max + 10):
        task_commands.add_note(scout, task.id, f"note {number}")
    assert night.network.count_open_pages("scout", "core") == publish.THROTTLE_PAGES
    transitions.finish_attempt(night["librarian"], running, "painted")
    night.tick("librarian", "scout", rounds=2)
    night.tick("core")
    assert night.get(task).state == "done"
