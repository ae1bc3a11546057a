"""Standbys replace a coordinator along the succession that the sleeping submitter has signed."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest

from peer.coding.tasks.dispatch import assignee
from peer.coding.tasks.dispatch.capacity import get_local_capacity
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.replication import promotion, standby, successors, takeover
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import checkpoints, records
from peer.coding.tasks.views.report import build_report
from peer.coding.tasks.wire.succession import Rank
from peer.coding.tasks.wire.task_messages import TaskEvent, TaskState, TaskSubmission
from peer.home.config import settings
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.action_items import list_action_items
from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.links import queue_forged_item
from tests.support.tasks.squad import STANDBYS, WORKERS, Squad


@pytest.fixture
def squad() -> Squad:
    return Squad()


@pytest.mark.costly
def test_views_name_the_standbys_the_pending_failover_and_the_incident(squad: Squad) -> None:
    """PROGRESS-1."""

    def list_obstacles(name: str) -> list[str]:
        return [item.subject for item in list_action_items(squad[name]) if item.tasks]

    squad.start()
    squad.tick(*WORKERS, "core", minutes=2)
    assert assess_start(squad["core"]).standbys == STANDBYS
    assert list_obstacles("core") == list_obstacles("second") == []
    squad.tick("second", "core", minutes=4)
    assert list_obstacles("core") == list_obstacles("second") == ["failover:scout"]
    squad.work("second", minutes=12)
    squad.tick("core")
    assert list_obstacles("core") == []
    incidents = build_report(squad["core"], 24).incidents
    assert ("failover", "second") in [(row["kind"], row["machine"]) for row in incidents]


@pytest.mark.costly
def test_standby_finishes_a_chain_and_the_returning_coordinator_steps_down(squad: Squad) -> None:
    """FAILOVER-1, FAILOVER-3."""
    early = squad.submit("early")
    late = squad.submit("late", early)
    while not squad.work(*WORKERS, minutes=1):
        pass
    squad.tick(*WORKERS, minutes=3)
    squad.tick(*STANDBYS, minutes=2)
    assert squad.list_coordinators(late) == ["scout"]
    squad.tick(*STANDBYS, minutes=2)
    assert squad.list_coordinators(late) == ["scout", "first"]
    assert squad.work(*STANDBYS, minutes=6) == ["late"]
    squad.tick("core", "scout")
    assert (squad.get(late).state, squad.get(late).coordinator) == ("done", squad["first"].address)
    assert squad.list_coordinators(late) == ["first"]


@pytest.mark.costly
def test_second_standby_replaces_the_first(squad: Squad) -> None:
    task = squad.start()
    squad.tick(*STANDBYS, minutes=5)
    squad.tick("second", minutes=4)
    assert squad.work("second", minutes=3) == ["paint"]
    squad.tick("core", *WORKERS)
    assert (squad.get(task).state, squad.list_coordinators(task)) == ("done", ["second"])


@pytest.mark.costly
def test_later_task_joins_those_that_have_failed_over(squad: Squad) -> None:
    task = squad.start()
    squad.tick(*STANDBYS, "core", minutes=6)
    assert squad.submit("more", task).coordinator == squad["first"].address


@pytest.mark.costly
@pytest.mark.parametrize("has_standbys", [True, False])
def test_task_follows_a_predecessor_that_failed_over_alone(
    squad: Squad, monkeypatch: pytest.MonkeyPatch, has_standbys: bool
) -> None:
    """FAILOVER-7."""
    early = squad.start()
    with monkeypatch.context() as partition:
        partition.setattr(standby, "store_message", lambda *arguments: None)
        if not has_standbys:
            late = squad.submit("late", early)
            squad.tick(*WORKERS, "core", minutes=3)
    squad.tick(*STANDBYS, minutes=6)
    if has_standbys:
        late = squad.submit("late", early)
        with monkeypatch.context() as partition:
            partition.setattr(successors, "receive_announcement", lambda *arguments: None)
            partition.setattr(successors, "receive_record", lambda *arguments: None)
            squad.tick("scout", minutes=3)
    assert squad.list_coordinators(late) == ["scout"]
    assert ("late" in squad.work(*WORKERS, minutes=12)) == has_standbys
    squad.work("core", *WORKERS, minutes=8)
    coordinator = "first" if has_standbys else "core"  # The predecessor has left no commits.
    assert (squad.get(late).state, squad.list_coordinators(late)) == ("done", [coordinator])


@pytest.mark.costly
@pytest.mark.parametrize("survivor", WORKERS)
def test_last_machine_finishes_the_work(squad: Squad, survivor: str) -> None:
    """FAILOVER-3."""
    task = squad.start()
    assert squad.work(survivor, minutes=16) == ["paint"]
    assert squad.get(task, survivor).state == "done"


@pytest.mark.costly
def test_failover_never_runs_out(squad: Squad) -> None:
    """FAILOVER-1."""
    task = squad.start()
    for lost, successor in pairwise((*WORKERS, *WORKERS)):
        squad.tick(*(name for name in WORKERS if name != lost), minutes=5)
        squad.tick(*WORKERS, minutes=2)
        assert squad.list_coordinators(task) == [successor]
    assert squad.work(*WORKERS, minutes=4) == ["paint"]
    squad.tick("core", minutes=2)
    assert (squad.get(task).state, squad.get(task).coordinator) == ("done", squad["second"].address)


@pytest.mark.costly
def test_coordinator_resumes_its_own_state_if_its_successor_sent_none(
    squad: Squad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FAILOVER-2."""
    early = squad.submit("early", on="second")
    late = squad.submit("late", early)
    while not squad.work(*WORKERS, minutes=1):
        pass
    squad.tick(*WORKERS, minutes=3)
    monkeypatch.setattr(checkpoints, "list_due_updates", lambda peer: [])
    squad.tick("first", minutes=5)
    squad.tick("scout")
    assert squad.list_coordinators(late) == ["first"]
    assert squad.work("scout", minutes=16) == ["late"]


@pytest.mark.costly
def test_command_reaches_a_coordinator_of_which_the_submitter_has_not_heard(squad: Squad) -> None:
    """FAILOVER-2."""
    task = squad.start()
    squad.tick(*STANDBYS, minutes=5)
    commands.submit_command(squad["core"], task, "cancel")
    squad.tick(*STANDBYS, minutes=2)
    assert squad.get(task, "first").state == "cancelled"
    assert squad.work(*STANDBYS, minutes=2) == []


@pytest.mark.costly
def test_time_asleep_does_not_count_as_silence(squad: Squad) -> None:
    """FAILOVER-3."""
    task = squad.start()
    squad["first"].next_tick_ms = 300_000
    squad.network.run_rounds(1, hours=8, only=("second",))
    squad.tick("second")
    squad.tick("first")
    assert squad.list_coordinators(task) == ["scout"]


@pytest.mark.costly
def test_coordinator_and_standby_with_faults_are_skipped_at_once(
    squad: Squad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FAILOVER-3."""
    task = squad.start()
    get_capacity = get_local_capacity

    def report_fault(peer: LocalPeer, **options: bool) -> Any:
        return replace(
            get_capacity(peer, **options), fault=None if peer.name == "second" else "full"
        )

    monkeypatch.setattr(assignee, "get_local_capacity", report_fault)
    squad.tick(*WORKERS, minutes=3)
    assert squad.list_coordinators(task) == ["second"]


@pytest.mark.costly
@pytest.mark.parametrize("forgery", ["none", "ranks", "key", "task", "term"])
def test_move_counts_only_with_the_submitters_succession(squad: Squad, forgery: str) -> None:
    """FAILOVER-1."""
    other = squad.submit("other")
    task = squad.start()
    forger = squad["second"]
    succession = other.succession if forgery == "task" else task.succession
    assert succession is not None
    if forgery in ("ranks", "key"):
        succession = replace(succession, ranks=(succession.ranks[0], Rank(forger.address)))
    if forgery == "key":
        succession = replace(succession, key=forger.signer.key)
        signed = succession.encode_signed_part(forger.identity.network, squad["core"].address)
        succession = replace(
            succession, signature=canonical.encode_base64(forger.signer.sign(signed))
        )
    term = succession.find_next_term(forger.address, succession.term) - (forgery == "term")
    data = {"submitter": squad["core"].address}
    event = TaskEvent(task=task.id, term=term, action="move", data=data, succession=succession)
    queue_forged_item(forger, "scout", event)
    squad.tick("second", "scout", minutes=2)
    assert squad.get(task, "scout").is_coordinated_here == (forgery != "none")


@pytest.mark.costly
def test_move_voids_the_earlier_succession_and_spares_the_dead_machine(squad: Squad) -> None:
    """FAILOVER-1."""
    tasks = [squad.submit(f"task {number}") for number in range(6)]
    takeover.move_tasks(squad["core"], "scout", "second")
    data = {"submitter": squad["core"].address}
    replay = TaskEvent(
        task=tasks[0].id, term=2, action="move", data=data, succession=tasks[0].succession
    )
    queue_forged_item(squad["first"], "second", replay)
    for _ in range(4):
        squad.tick(*STANDBYS)
        assert all(squad.get(task, "second").assignee != squad["scout"].address for task in tasks)
    assert squad.list_coordinators(tasks[0]) == ["second"]


@pytest.mark.costly
def test_checkpoint_cannot_add_or_redefine_a_task(squad: Squad) -> None:
    """FAILOVER-2."""
    task = squad.start()
    scout = squad["scout"]
    record = records.build_record(scout, squad.get(task, "scout"))
    record = replace(
        record, text="steal", revision=99, options=replace(record.options, check="steal")
    )
    for forged in (record, replace(record, id="a" * 26)):
        message = TaskState(task=forged, epoch="e" * 26, is_checkpoint=True)
        queue_forged_item(scout, "first", message)
    squad.tick(*WORKERS)
    squad.tick(*STANDBYS, minutes=5)
    assert squad.work(*STANDBYS, minutes=4) == ["paint"]
    assert (squad.get(task, "first").state, squad.get(task, "first").options.check) == ("done", "")


@pytest.mark.costly
def test_only_possible_workers_become_standbys(squad: Squad) -> None:
    """FAILOVER-2."""
    squad["first"].settings = settings.build_settings({"work.worker": "no"})
    squad.tick("first", "core", minutes=2)
    assert squad.submit("shared").standbys == (squad["second"].address,)
    assert squad.submit("pinned", squad="", on="scout").standbys == ()


@pytest.mark.costly
def test_standby_applies_a_command_that_the_coordinator_never_read(squad: Squad) -> None:
    """FAILOVER-2."""
    task = squad.start()
    commands.submit_command(squad["core"], task, "cancel")
    squad.tick(*STANDBYS, minutes=5)
    assert squad.get(task, "first").is_coordinated_here
    squad.tick("core")
    assert (squad.get(task).state, squad.get(task).pending_commands) == ("cancelled", ())


@pytest.mark.costly
def test_confirmed_cancellation_prevails_over_a_standby_that_missed_it(
    squad: Squad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FAILOVER-2."""
    task = squad.start()
    monkeypatch.setattr(checkpoints, "list_due_updates", lambda peer: [])
    commands.submit_command(squad["core"], task, "cancel")
    squad.tick("scout", "core", minutes=2)
    assert squad.work(*STANDBYS, minutes=10) == ["paint"]
    squad.tick("core", *STANDBYS, minutes=3)
    assert (squad.get(task).state, squad.get(task, "first").state) == ("cancelled", "cancelled")


@pytest.mark.costly
def test_restored_standby_forfeits_its_rank(squad: Squad) -> None:
    """FAILOVER-3."""
    task = squad.start()
    backup, saved_settings = squad.network.backup("first"), squad["first"].settings
    squad.tick(*WORKERS)
    squad.network.restart("first", backup).settings = saved_settings
    squad.network.repair("first")
    for _ in range(7):
        squad.tick(*STANDBYS)
        assert "first" not in squad.list_coordinators(task)
    assert "second" in squad.list_coordinators(task)
    assert not homes.list_standby_entries(squad["first"])


@pytest.mark.costly
@pytest.mark.parametrize("state", ["retired", "compromised"])
def test_thief_cannot_reuse_the_succession_of_a_retired_key(squad: Squad, state: Any) -> None:
    """TEAM-37."""
    task = squad.start()
    squad.network.rekey("core", "retired")
    squad.tick("core", *WORKERS)
    [entry] = homes.list_standby_entries(squad["first"])
    stolen_key = squad["core"].signer.key
    genuine = standby.combine_messages(squad["first"], entry)
    forged = replace(genuine, task=replace(genuine.task, priority=0))
    queue_forged_item(squad["core"], "first", forged)
    squad.tick("core", *WORKERS)
    squad.network.rekey("core", "retired")
    members = squad.network.members()
    members["core"] = {
        entry.succession.key: "retired",
        stolen_key: state,
        squad["core"].signer.key: "active",
    }
    squad.network.sign_roster(members)
    squad.tick("first")
    reports = promotion.take_over(squad["first"], [entry], "scout is silent")
    assert ("first" in squad.list_coordinators(task)) == (state == "retired"), reports


@pytest.mark.costly
def test_checkpoint_of_a_thief_is_ignored(squad: Squad) -> None:
    """TEAM-37."""
    task = squad.start()
    record = records.build_record(squad["scout"], squad.get(task, "scout"))
    forged = replace(record, revision=99, state="done", result="forged")
    message = TaskState(task=forged, epoch="e" * 26, is_checkpoint=True)
    queue_forged_item(squad["scout"], "first", message)
    squad.tick(*WORKERS)
    squad.network.rekey("scout", "compromised")
    squad.tick("first")
    [entry] = homes.list_standby_entries(squad["first"])
    assert standby.combine_messages(squad["first"], entry).task.result is None


@pytest.mark.costly
def test_hostile_succession_without_ranks_is_refused(squad: Squad) -> None:
    squad.start()
    [entry] = homes.list_standby_entries(squad["first"])
    genuine = standby.load_item(squad["first"], entry.submission).body
    assert isinstance(genuine, TaskSubmission)
    forged = replace(
        genuine.task,
        id="a" * 26,
        plan="a" * 26,
        options=replace(genuine.task.options, plan_budget=5),
        origin=replace(genuine.task.origin, succession=replace(entry.succession, ranks=())),
    )
    queue_forged_item(squad["core"], "scout", TaskSubmission(task=forged, batch=forged.id))
    squad.tick("core", "scout", minutes=2)
    assert not homes.has_task(squad["scout"], forged.id)


@pytest.mark.costly
def test_pruning_keeps_the_messages_of_a_standby(squad: Squad) -> None:
    task = squad.start()
    homes.prune_all_items(squad["first"])
    [entry] = homes.list_standby_entries(squad["first"])
    assert standby.combine_messages(squad["first"], entry).task.id == task.id


@pytest.mark.costly
def test_move_to_a_silent_machine_is_refused_until_it_returns() -> None:
    squad = Squad()
    task = squad.start()
    squad.tick("core", "scout", "first", minutes=6)
    with pytest.raises(UsageError):
        takeover.move_tasks(squad["core"], "scout", "second")
    assert squad.get(task).term == task.term
    squad.tick("second", "core", minutes=2)
    assert takeover.move_tasks(squad["core"], "scout", "second")
