"""Running and finished attempts survive a new term or an expired lease, and are paid for once."""

from __future__ import annotations

import pytest

from peer.bus.delivery.read_heartbeats import read_member_heartbeats
from peer.bus.delivery.write_heartbeat import publish_heartbeat
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.lifecycle.incidents import list_incidents
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.progress.machines import find_absence
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer.records import build_record
from peer.coding.tasks.wire.task_messages import Assigner, TaskEvent
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.loop import commit_outcome, recover_task
from peer.home.tick_report import TickReport
from peer.trust.governance.authorization import get_authorization
from tests.support.harness.templates import reuse_network
from tests.support.homes import tasks as homes
from tests.support.links import queue_forged_item
from tests.support.network import Network
from tests.support.tasks import submit
from tests.support.tasks.network import make_squad_network, run_ready_tasks

SURVIVORS = ("core", "kay", "librarian")
TOKENS = 700
RESULT = AttemptOutcome(result="painted")


@reuse_network
def make_team() -> Network:
    network = make_squad_network("core", "scout", "librarian", "kay", work_worker="yes")
    network.roles["scout"] = ("squad/dev", "coordinator/dev")
    network.sign_roster(network.members())
    for peer in network.peers.values():
        peer.next_tick_ms = 60_000
    network.run_rounds(2, hours=1 / 60)
    return network


class Scene:
    """A task of core that scout coordinates, with an attempt running on `worker`."""

    def __init__(self, worker: str = "librarian", *, is_stale: bool = False) -> None:
        self.network = make_team()
        self.peers = self.network.peers
        options = TaskOptions(squad="dev", review=True, on_submitter=worker == "core")
        self.task = submit.add_task(self.peers["core"], "paint", options=options)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(assign, "select_assignee", lambda *_: worker)
            self.tick("scout", rounds=2)
        self.tick(worker)
        self.worker = self.peers[worker]
        running = homes.claim_task(self.worker, 0, self.network.clock.wall_ms())
        assert running is not None
        self.attempt = Attempt(self.worker, running, None, lambda _: None)
        with self.worker.home.transaction():
            run_id = homes.start_run(self.worker, running, "mine", 0)
            homes.set_run_usage(self.worker, run_id, TOKENS, 0)
        if not is_stale:
            self.tick("scout")
            self.tick("core")

    def tick(self, *names: str, rounds: int = 1) -> None:
        self.network.run_rounds(rounds, hours=1 / 60, only=names)

    def count_runs(self, *names: str, rounds: int = 5) -> int:
        """Let some peers tick and work, and return the number of agents that they started."""
        count = 0
        for _ in range(rounds):
            self.tick(*names)
            count += sum(len(run_ready_tasks(self.peers[name])) for name in names)
        return count

    def finish(self, outcome: AttemptOutcome = RESULT) -> None:
        assert self.attempt.check_interrupt() is None
        commit_outcome(self.worker, self.attempt.task, outcome)

    def move(self, source: str, destination: str) -> None:
        core = self.peers["core"]
        if destination != "core" and find_absence(core, destination):
            # The destination must be alive. Full ticks would also deliver the pending records.
            publish_heartbeat(self.peers[destination], "idle")
            read_member_heartbeats(core, get_authorization(core), TickReport(core.address))
        takeover.move_tasks(core, source, destination)

    def command(self, action: str) -> None:
        commands.submit_command(self.peers["core"], self.get(), action, "no")

    def get(self, name: str = "core") -> Task:
        return homes.get_task(self.peers[name], self.task.id)

    def assert_counted_once(self) -> None:
        assert (self.get().state, self.get().result) == ("review", "painted")
        assert homes.sum_usage(self.peers["core"], self.get())[0] == TOKENS


@pytest.mark.costly
@pytest.mark.parametrize(
    ("destination", "is_running", "is_stale"),
    [  # Every pair of values occurs.
        ("core", False, False),
        ("core", True, True),
        ("kay", False, True),
        ("kay", True, False),
        ("librarian", False, False),
        ("librarian", True, True),
    ],
)
def test_attempt_survives_a_move(destination: str, is_running: bool, is_stale: bool) -> None:
    """LATE-1, LATE-2."""
    scene = Scene(is_stale=is_stale)
    if not is_running:
        scene.finish()
    else:
        scene.tick("librarian")  # Its heartbeat lists the attempt.
        core = scene.peers["core"]
        read_member_heartbeats(core, get_authorization(core), TickReport(core.address))
    scene.move("scout", destination)
    if is_running:
        assert scene.count_runs(*SURVIVORS) == 0
        assert scene.get().state == "running"
        scene.finish()
    assert scene.count_runs(*SURVIVORS) == 0
    scene.assert_counted_once()
    assert scene.get().attempt == 1


@pytest.mark.integration
@pytest.mark.parametrize(("first", "rounds"), [("kay", 0), ("librarian", 3)])
def test_attempt_survives_two_terms(first: str, rounds: int) -> None:
    scene = Scene()
    scene.move("scout", first)
    assert scene.count_runs(*SURVIVORS, rounds=rounds) == 0
    scene.move(first, "core")
    assert scene.count_runs(*SURVIVORS, rounds=rounds) == 0
    scene.finish()
    assert scene.count_runs(*SURVIVORS) == 0
    scene.assert_counted_once()


@pytest.mark.integration
@pytest.mark.parametrize("worker", SURVIVORS)
@pytest.mark.parametrize("is_running", [False, True])
def test_attempt_survives_a_failover(worker: str, is_running: bool) -> None:
    scene = Scene(worker)
    if not is_running:
        scene.finish()
    assert scene.count_runs(*SURVIVORS, rounds=9) == 0
    if is_running:
        scene.finish()
    assert scene.count_runs(*SURVIVORS) == 0
    scene.assert_counted_once()
    assert {incident.kind for incident in list_incidents(scene.peers["core"], scene.get())} == {
        "failover"
    }


@pytest.mark.costly
def test_attempt_that_a_reboot_has_interrupted_is_resumed_in_the_new_term() -> None:
    scene = Scene()
    scene.move("scout", "kay")
    assert scene.count_runs("core", "kay", rounds=3) == 0
    recover_task(scene.worker, scene.get("librarian"))
    assert scene.count_runs(*SURVIVORS, rounds=7) == 1
    assert (scene.get().state, scene.get().attempt) == ("review", 1)


@pytest.mark.costly
def test_rejection_applies_to_a_result_that_the_new_coordinator_has_not_seen() -> None:
    """LATE-3."""
    scene = Scene()
    scene.finish()
    scene.move("scout", "kay")
    scene.tick("kay")
    event = TaskEvent(task=scene.task.id, term=scene.get().term, attempt=1, action="reject", seq=1)
    queue_forged_item(scene.peers["core"], "kay", event)
    assert scene.count_runs(*SURVIVORS, rounds=7) == 1
    assert scene.get().result == "done"


@pytest.mark.costly
def test_former_coordinator_continues_as_a_worker() -> None:
    scene = Scene("scout")
    scene.move("scout", "kay")
    assert scene.count_runs("scout", *SURVIVORS) == 0
    scene.finish()
    assert scene.count_runs("scout", *SURVIVORS) == 0
    scene.assert_counted_once()


@pytest.mark.costly
def test_question_of_a_rebooting_worker_is_awaited() -> None:
    scene = Scene()
    scene.finish(AttemptOutcome(question="which colour?"))
    scene.move("scout", "kay")
    assert scene.count_runs("core", "kay", rounds=3) + scene.count_runs(*SURVIVORS) == 0
    assert (scene.get().state, scene.get().question) == ("needs_input", "which colour?")
    scene.command("answer")
    assert scene.count_runs(*SURVIVORS) == 1


@pytest.mark.costly
def test_task_starts_again_if_its_worker_never_answers() -> None:
    scene = Scene()
    scene.move("scout", "kay")
    assert scene.count_runs("core", "kay", rounds=10) == 1


@pytest.mark.costly
def test_late_result_replaces_its_repetition() -> None:
    scene = Scene()
    scene.tick("scout", "kay", rounds=7)
    assert homes.list_attempts(scene.peers["scout"], scene.get("scout"))[0].outcome == (
        "lease_expired"
    )
    commit_outcome(scene.worker, scene.attempt.task, RESULT)
    scene.tick(rounds=3)
    assert scene.count_runs("scout", *SURVIVORS) == 0
    scene.assert_counted_once()


@pytest.mark.costly
@pytest.mark.parametrize("actions", [("reject",), ("cancel", "retry")])
@pytest.mark.parametrize("is_confirmed", [False, True])
def test_unwanted_work_does_not_count(actions: tuple[str, ...], is_confirmed: bool) -> None:
    """LATE-3."""
    scene = Scene()
    scene.finish()
    if "reject" in actions:
        scene.tick(rounds=3)
    for action in actions:
        scene.command(action)
    scene.tick("core", "scout", rounds=2 * is_confirmed)
    scene.move("scout", "kay")
    scene.tick(*SURVIVORS, rounds=2)
    assert scene.count_runs(*SURVIVORS, rounds=7) == 1
    assert scene.get().result == "done"


@pytest.mark.costly
def test_cancellation_stops_an_attempt_of_the_earlier_term() -> None:
    scene = Scene(is_stale=True)
    scene.command("cancel")
    scene.move("scout", "kay")
    scene.tick(*SURVIVORS, rounds=3)
    assert scene.attempt.check_interrupt() is not None


@pytest.mark.costly
def test_repair_does_not_extend_the_lease_of_a_worker_that_is_cut_off() -> None:
    scene = Scene()
    scene.network.repair("librarian")
    outcomes = []
    for _ in range(scene.attempt.task.lease_ms // 60_000):
        scene.network.clock.advance(60_000)
        outcomes.append(scene.attempt.check_interrupt())
    assert outcomes[0] is None
    assert outcomes[-1] is not None


def forge_report(scene: Scene, author: str, assigner: str, action: str, attempt: int) -> None:
    event = TaskEvent(
        task=scene.task.id,
        term=scene.get().term,
        attempt=attempt,
        action=action,
        text="forged",
        assigner=Assigner(scene.peers["kay"].full_address(assigner), 1),
    )
    queue_forged_item(scene.peers[author], "kay", event)
    scene.tick(author)
    scene.tick("kay")


@pytest.mark.costly
@pytest.mark.parametrize(
    ("author", "assigner", "counts"),
    [("core", "scout", False), ("librarian", "stranger", False), ("librarian", "scout", True)],
)
def test_report_needs_an_eligible_worker_and_coordinator(
    author: str, assigner: str, counts: bool
) -> None:
    """LATE-3."""
    scene = Scene("scout")
    scene.move("scout", "kay")
    scene.tick("kay")
    forge_report(scene, author, assigner, "result", 2)
    assert (scene.get("kay").result == "forged") == counts


@pytest.mark.costly
def test_hostile_worker_cannot_take_a_task_back_with_further_reports() -> None:
    """LATE-3."""
    scene = Scene()
    scene.finish()
    scene.move("scout", "kay")
    scene.count_runs(*SURVIVORS)
    scene.command("reject")
    scene.tick("kay")
    forge_report(scene, "librarian", "kay", "result", 5)
    assert (scene.get("kay").attempt, scene.get("kay").result) == (2, None)


@pytest.mark.costly
def test_coordinator_without_a_schedule_replaces_a_dead_worker_within_an_hour() -> None:
    scene = Scene()
    scout = scene.peers["scout"]
    scout.next_tick_ms = 6 * 3_600_000
    scene.network.run_rounds(10, hours=0.1, only=("scout",))
    assert homes.list_attempts(scout, scene.get("scout"))[0].outcome == "lease_expired"


@pytest.mark.costly
def test_record_omits_a_result_whose_commits_were_refused() -> None:
    scene = Scene()
    scout = scene.peers["scout"]
    task = homes.update_task(scout, scene.get("scout"), state="merging", result="painted")
    assert build_record(scout, task).result == "painted"
    homes.fail_transfer(scout, task, "damaged")
    record = build_record(scout, task)
    assert (takeover.derive_resume_state(record), record.result) == ("waiting", None)
