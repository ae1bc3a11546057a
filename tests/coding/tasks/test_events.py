"""Every machine lists the same events and counts of tasks, or says that it is not up to date."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import cast

import pytest

from peer.coding.tasks.lifecycle.incidents import record_incident
from peer.coding.tasks.operations.task import list_tasks, show_task
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.transfer import publish, records
from peer.coding.tasks.views import task_details
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.report import build_report
from peer.coding.tasks.wire.task_messages import MAX_RECORD_EVENTS, TaskState
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.views.status import build_status
from soma_protocol.records import replace
from tests.support.homes import get_epoch
from tests.support.links import queue_forged_item
from tests.support.peer_cli import make_network
from tests.support.tasks.squad import STANDBYS, WORKERS, Squad

pytestmark = pytest.mark.integration


@pytest.fixture
def squad(monkeypatch: pytest.MonkeyPatch) -> Squad:
    monkeypatch.setattr(task_details, "get_task_dir", lambda *_: "")  # These homes are in memory.
    return Squad()


def show(peer: LocalPeer, task: Task) -> Row:
    row: Row = show_task.run(peer, {"id": task.id}).value.to_json()
    return row


def list_events(peer: LocalPeer, task: Task) -> list[tuple[str, str, str]]:
    return [(row["author"], row["kind"], row["machine"]) for row in show(peer, task)["events"]]


def start_on_second(squad: Squad) -> Task:
    """Return a task that scout coordinates and has assigned to the last standby."""
    tasks = [squad.submit(text) for text in "abcdef"]
    squad.tick(*WORKERS, "core", minutes=3)
    return next(task for task in tasks if squad.get(task).assignee == squad["second"].address)


def test_local_task_lists_its_events_with_one_author(tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    task_id = peer("do", "hello", "--method", "echo", "--wait", "--as", "core", "--json").json["id"]
    task = peer("task", "show", task_id, "--as", "core", "--json").json
    events = [(row["seq"], row["kind"], row["attempt"]) for row in task["events"]]
    assert events == [(1, "submitted", 0), (2, "assigned", 1), (3, "done", 1)]
    assert {row["author"] for row in task["events"]} == {task["submitter"]}


def test_all_machines_list_the_same_events_after_a_failover(squad: Squad) -> None:
    """EVENTS-1."""
    task = start_on_second(squad)
    submit_command(squad["core"], task, "tell", "the door code is zebra")
    squad.tick(*WORKERS, "core", minutes=3)
    before = show(squad["core"], task)["events"]
    squad.tick(*STANDBYS, minutes=6)
    squad.work(*STANDBYS, minutes=8)
    squad.tick(*WORKERS, "core", minutes=3)
    events = show(squad["core"], task)["events"]
    assert all(show(squad[name], task)["events"] == events for name in WORKERS)
    assert events[: len(before)] == before
    assert list_events(squad["core"], task)[:5] == [
        ("core", "submitted", "core"),
        ("scout", "coordinator", "scout"),
        ("scout", "assigned", "second"),
        ("scout", "command", "core"),
        ("first", "failover", "first"),
    ]
    assert events[-1]["kind"] == "done"
    assert "zebra" not in str(events)


def test_former_worker_and_coordinator_follow_a_moved_task(squad: Squad) -> None:
    task = start_on_second(squad)
    submit_command(squad["core"], task, "cancel")
    squad.tick(*WORKERS, "core", minutes=2)
    submit_command(squad["core"], task, "retry")
    takeover.move_tasks(squad["core"], "scout", "first")
    squad.tick("scout")
    assert show(squad["scout"], task)["state"] == "moved"
    assert build_status(squad["scout"]).details["tasks"]["moved"]
    assert build_report(squad["scout"], 24).outdated
    squad.work(*WORKERS, "core", minutes=10)
    for name in WORKERS:
        shown = show(squad[name], task)
        assert (shown["state"], shown["outdated"]) == ("done", None)
        assert shown["events"] == show(squad["core"], task)["events"]


def test_incident_of_a_worker_is_listed_once_by_the_coordinator(squad: Squad) -> None:
    """EVENTS-1."""
    task = start_on_second(squad)
    worker = squad["second"]
    with worker.home.transaction():
        record_incident(worker, squad.get(task, "second"), "restart", "rebooted")
    assert list_events(worker, task) == list_events(squad["scout"], task)
    squad.work(*WORKERS, minutes=4)
    assert list_events(worker, task).count(("scout", "restart", "second")) == 1


def test_long_list_counts_the_events_that_it_leaves_out(squad: Squad) -> None:
    task = squad.start()
    count = len(list_events(squad["scout"], task))
    for _ in range(MAX_RECORD_EVENTS):
        submit_command(squad["scout"], squad.get(task, "scout"), "tell", "go on")
    squad.tick("core", *WORKERS, minutes=3)
    for name in ("scout", "core"):
        shown = show(squad[name], task)
        assert (shown["omitted_events"], len(shown["events"])) == (count, MAX_RECORD_EVENTS)


@pytest.mark.parametrize("numbers", [(), (2**40,)])
def test_list_that_is_empty_or_at_the_highest_number_can_be_continued(
    squad: Squad, numbers: tuple[int, ...]
) -> None:
    """FORMAT-5."""
    task = squad.start()
    scout = squad["scout"]
    record = records.build_record(scout, squad.get(task, "scout"))
    events = tuple(replace(record.events[0], seq=seq) for seq in numbers)
    record = replace(record, revision=999, events=events)
    queue_forged_item(scout, "core", TaskState(task=record, epoch=get_epoch(scout)))
    squad.tick("scout", "core")
    assert len(list_events(squad["core"], task)) == len(numbers)
    takeover.move_tasks(squad["core"], "scout", "first")
    squad.work(*STANDBYS, "core", minutes=8)
    assert show(squad["core"], task)["state"] == "done"


@pytest.mark.parametrize("name", ["core", "second"])
def test_status_counts_tasks_of_a_silent_coordinator_as_the_list_shows_them(
    squad: Squad, name: str
) -> None:
    """PROGRESS-1."""
    start_on_second(squad)
    squad.tick(name, minutes=4)
    counts = build_status(squad[name]).details["tasks"]
    rows = list_tasks.run(squad[name], {}).value
    assert counts == Counter(cast(TaskSummary, task).progress.state for task in rows)
    assert {"stalled", "unknown"} >= set(counts) != set()


def test_report_is_outdated_until_an_announced_coordinator_sends_its_record(
    squad: Squad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PROGRESS-1."""
    squad.start()
    squad.tick(*WORKERS, "core", minutes=2)
    assert build_report(squad["core"], 24).outdated is None
    with monkeypatch.context() as patch:
        patch.setattr(publish, "list_due_records", lambda peer: [])
        squad.tick(*STANDBYS, "core", minutes=6)
    report = build_report(squad["core"], 24)
    assert report.outdated
    assert report.outdated in next(report.lines())
    squad.tick(*STANDBYS, "core", minutes=2)
    assert build_report(squad["core"], 24).outdated is None


def test_report_is_outdated_after_a_sleep_until_the_next_tick(squad: Squad) -> None:
    """PROGRESS-1."""
    squad.start()
    squad.work(*WORKERS, minutes=10)
    assert build_report(squad["core"], 24).outdated
    squad.tick("core")
    assert build_report(squad["core"], 24).outdated is None
