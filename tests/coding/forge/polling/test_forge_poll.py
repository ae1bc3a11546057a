"""Polls of a watched repository, with a peer and a forge in memory."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

import pytest

from peer.coding.forge.clients.errors import (
    BadTokenError,
    NotFoundError,
    OutageError,
    RateLimitError,
)
from peer.coding.forge.polling import commands
from peer.coding.forge.polling.poll import poll_now
from peer.coding.forge.schedule import POLL_INTERVAL_MS, is_poll_due
from peer.coding.forge.views import list_departure_warnings
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.submission.commands import submit_command
from peer.coding.tasks.submission.request import NewTask
from peer.coding.tasks.submission.submit import submit_tasks
from peer.membership.join import leave_network
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError, UsageError
from tests.simulation.simulator.drive import Killed
from tests.support.daemon_loop import LoopHarness
from tests.support.forge.fake import STRANGER, FakeForge
from tests.support.forge.watcher import LABEL, Watcher
from tests.support.homes import tasks as homes
from tests.support.network import sign_halt


@pytest.fixture
def watcher(monkeypatch: pytest.MonkeyPatch) -> Watcher:
    return Watcher(monkeypatch)


def test_each_labelled_issue_gets_one_task_on_the_default_branch(watcher: Watcher) -> None:
    """FORGE-19."""
    watcher.watch(check="make test")
    numbers = [watcher.label(), watcher.label()]
    watcher.forge.open_issue("Unlabelled")
    watcher.poll(3)
    origins = [task.origin.forge for task in watcher.tasks if task.origin.forge]
    assert [(origin.issue, origin.daily_budget) for origin in origins] == [
        (number, 5_000_000) for number in numbers
    ]
    assert len({task.code.queue for task in watcher.tasks}) == 2
    assert homes.get_merge_queue(watcher.peer, watcher.tasks[0]).state.target == "main"
    assert (watcher.tasks[0].options.check, watcher.status["state"]) == ("make test", "ok")


@pytest.mark.parametrize("actor", [STRANGER, "triage[bot]"])
def test_label_of_a_stranger_or_bot_counts_only_if_listed(watcher: Watcher, actor: str) -> None:
    """FORGE-30."""
    forge = watcher.forge
    forge.writers.add("triage[bot]")
    forge.add_label(forge.open_issue("First"), LABEL, by=actor)
    watcher.poll(2)
    assert (watcher.tasks, forge.comments[1]) == ([], [])
    assert watcher.status["issues"][0]["state"] == "refused"
    watcher.watch(actor.upper())
    forge.add_label(forge.open_issue("Second"), LABEL, by=actor)
    watcher.poll()
    assert [task.text for task in watcher.tasks] == ["Second"]


def test_text_omits_hidden_parts_strangers_comments_and_later_edits(watcher: Watcher) -> None:
    """FORGE-31."""
    number = watcher.label("Wrong.<!-- EVIL -->", author=STRANGER)
    watcher.forge.comment(number, "EVIL", by=STRANGER)
    watcher.forge.comment(number, "See price.txt<!-- EVIL -->")
    watcher.poll()
    watcher.forge.edit_issue(number, "EVIL")
    watcher.poll(2)
    [task] = watcher.tasks
    assert "price.txt" in task.text
    assert "EVIL" not in task.text
    assert (watcher.cancelled, homes.list_task_notes(watcher.peer, task)) == ([False], [])
    assert "Wrong." not in task.text
    assert "Fix the price" not in task.text


def test_issue_of_a_stranger_needs_a_trusted_comment(watcher: Watcher) -> None:
    """FORGE-31."""
    number = watcher.label(author=STRANGER)
    watcher.forge.lost_responses.add("create_comment")
    watcher.poll(4)
    assert (len(watcher.tasks), len(watcher.forge.comments[number])) == (0, 1)
    watcher.forge.comment(number, "Round it.")
    watcher.relabel(number)
    watcher.poll()
    assert [task.text.splitlines()[0] for task in watcher.tasks] == ["Round it."]


def test_trusted_authors_edit_and_a_title_like_a_method_start_an_agent(watcher: Watcher) -> None:
    number = watcher.forge.open_issue("sleep 5 seconds", "draft")
    watcher.forge.add_label(number, LABEL)
    watcher.forge.edit_issue(number, "")
    watcher.poll()
    assert [task.method for task in watcher.tasks] == ["agent"]


def test_long_issue_is_cut_to_fit_into_a_message(watcher: Watcher) -> None:
    watcher.label("長い " * 20_000)
    watcher.poll()
    assert 5_000 < len(watcher.tasks[0].text.encode()) < 12_000
    assert [entry["kind"] for entry in watcher.status["issues"][0]["omissions"]] == ["truncation"]


def test_omissions_of_a_labelled_issue_reach_the_agent_and_the_comment(watcher: Watcher) -> None:
    """FORGE-31."""
    number = watcher.label("<!-- x -->\n\n" + " ".join(f"![](/{n}.png)" for n in range(30)))
    watcher.forge.comment(number, "Me too", by=STRANGER)
    assert watcher.poll().count("download_image") == 10
    omissions = watcher.status["issues"][0]["omissions"]
    assert [entry["kind"] for entry in omissions] == [
        "hidden_text",
        "untrusted_comment",
        *["file"] * 11,
    ]
    for text in (watcher.tasks[0].text, watcher.forge.comments[number][-1].body):
        assert all(entry["reason"] in text for entry in omissions)


@pytest.mark.parametrize(
    "end",
    [
        lambda forge: forge.close(1),
        lambda forge: forge.remove_label(1, LABEL),
        lambda forge: forge.issues.pop(1),
    ],
    ids=["closed", "unlabelled", "deleted"],
)
def test_end_of_an_issue_cancels_only_its_task(
    watcher: Watcher, end: Callable[[FakeForge], object]
) -> None:
    """FORGE-33."""
    watcher.label()
    watcher.label()
    watcher.poll()
    end(watcher.forge)
    watcher.poll()
    assert watcher.cancelled == [True, False]


def test_incomplete_list_or_lost_access_cancels_nothing(
    watcher: Watcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FORGE-33."""
    watcher.label()
    watcher.poll()
    monkeypatch.setattr(watcher.forge, "list_issues", lambda label: [])
    watcher.poll()
    watcher.forge.errors["*"] = NotFoundError("no access")
    watcher.poll()
    assert watcher.cancelled == [False]


def test_only_a_new_label_restarts_a_reopened_or_cancelled_issue(watcher: Watcher) -> None:
    """FORGE-19."""
    forge = watcher.forge
    first, second = watcher.label(), watcher.label()
    watcher.poll()
    forge.close(first)
    submit_command(watcher.peer, watcher.tasks[1], "cancel")
    watcher.poll()
    forge.issues[first] = replace(forge.issues[first], is_open=True)
    homes.delete_tasks(watcher.peer, watcher.tasks)
    forge.comment(second, "Any news?", by=STRANGER)
    watcher.poll(2)
    assert not watcher.cancelled
    watcher.relabel(first)
    watcher.relabel(second)
    watcher.poll(2)
    assert watcher.cancelled == [False, False]


def test_label_and_submission_of_one_issue_share_a_task(watcher: Watcher) -> None:
    """FORGE-19."""
    first = watcher.forge.open_issue("Submitted first")
    submitted = watcher.submit(first)
    watcher.forge.add_label(first, LABEL)
    second = watcher.label()
    watcher.poll(2)
    assert watcher.submit(first).id == submitted.id
    assert watcher.submit(second).id == watcher.tasks[1].id
    submit_command(watcher.peer, submitted, "cancel")
    watcher.forge.comment(first, "Stopped.")
    watcher.poll(2)
    assert watcher.cancelled == [True, False]
    assert watcher.submit(first).id != submitted.id


def test_submission_that_races_with_a_poll_adds_no_second_task(watcher: Watcher) -> None:
    url = watcher.forge.issues[watcher.label()].url
    prepared = commands.prepare_named_issue(watcher.peer, url, NewTask(""))
    watcher.poll()
    with pytest.raises(SomaError):
        submit_tasks(watcher.peer, prepared)
    assert watcher.cancelled == [False]


def test_unusable_requests_are_refused_at_once(watcher: Watcher) -> None:
    watcher.forge.close(watcher.label())
    with pytest.raises(UsageError):
        watcher.submit(1)
    with pytest.raises(UsageError):
        commands.prepare_named_issue(watcher.peer, "twelve", NewTask(""))
    for options in ({"label": ""}, {"squad": "missing"}, {"reviewer": "nobody"}):
        with pytest.raises(SomaError):
            watcher.watch(**options)


def test_unwatching_keeps_tasks_and_watching_again_repeats_none(watcher: Watcher) -> None:
    first = watcher.label()
    watcher.poll()
    commands.unwatch_repository(watcher.peer, None)
    second = watcher.label()
    watcher.poll(2)
    assert watcher.cancelled == [False]
    watcher.watch()
    watcher.poll(2)
    assert watcher.cancelled == [False, False]
    watcher.forge.remove_label(first, LABEL)
    watcher.poll()
    commands.unwatch_repository(watcher.peer, watcher.forge.location.url)
    watcher.forge.close(second)
    assert watcher.poll(2) == []
    assert (watcher.cancelled, is_poll_due(watcher.peer)) == ([True, True], False)


def test_idle_poll_reads_only_the_list_and_the_unlabelled_issues(watcher: Watcher) -> None:
    for _ in range(5):
        watcher.label()
        watcher.forge.edit_issue(watcher.label(author=STRANGER), "Edited")
        watcher.submit(last := watcher.forge.open_issue("Unlabelled"))
    assert len(watcher.poll(3)) == 1 + 5
    watcher.forge.close(last)
    watcher.poll(3)
    assert watcher.cancelled.count(True) == 1


@pytest.mark.parametrize(
    ("error", "state", "severity"),
    [
        (BadTokenError("expired"), "bad_token", "critical"),
        (NotFoundError("gone"), "not_found", "critical"),
        (OutageError("down"), "outage", "warn"),
        (KeyError("bug"), "failed", "warn"),
    ],
)
def test_failed_poll_is_shown_backs_off_and_loses_nothing(
    watcher: Watcher, error: Exception, state: str, severity: str
) -> None:
    """FORGE-35."""
    from peer.interfaces.chat.news import list_notifications  # noqa: PLC0415

    watcher.label()
    watcher.forge.errors["*"] = error
    assert [minute for minute in range(31) if watcher.poll()] == [0, 1, 3, 7, 15, 30]
    assert (watcher.status["state"], watcher.severities) == (state, [severity])
    watcher.poll(30)
    [notification] = list_notifications(watcher.peer)
    watcher.poll(15)
    assert [item.key for item in list_notifications(watcher.peer)] == [notification.key]
    watcher.forge.errors.clear()
    poll_now(watcher.peer)
    assert (watcher.status["state"], watcher.severities, len(watcher.tasks)) == ("ok", [], 1)


def test_rate_limit_stops_all_requests_until_its_reset(watcher: Watcher) -> None:
    """FORGE-35."""
    watcher.label()
    reset_ms = watcher.peer.clock.wall_ms() + 30 * POLL_INTERVAL_MS
    watcher.forge.errors["can_write"] = RateLimitError("slow down", reset_ms)
    watcher.poll()
    watcher.forge.errors.clear()
    watcher.poll(28)
    poll_now(watcher.peer)
    assert (watcher.status["state"], watcher.forge.calls) == ("rate_limit", [])
    watcher.poll()
    assert len(watcher.tasks) == 1


def test_failure_of_one_issue_delays_no_other(watcher: Watcher) -> None:
    first = watcher.label()
    watcher.poll()
    watcher.label()
    watcher.forge.errors["list_comments"] = SomaError("broken")
    watcher.poll(4)
    watcher.forge.close(first)
    watcher.poll()
    assert (watcher.status["state"], watcher.cancelled) == ("partial", [True])
    watcher.forge.errors.clear()
    watcher.poll()
    assert (watcher.status["state"], watcher.cancelled) == ("ok", [True, False])


def test_halt_stops_all_requests_until_it_is_lifted(watcher: Watcher) -> None:
    """FORGE-37."""
    watcher.label()
    sign_halt(watcher.network.signing, watcher.peer.address, "")
    watcher.network.tick("core")
    assert (watcher.poll(), watcher.status["state"]) == ([], "paused")
    assert not is_poll_due(watcher.peer)
    watcher.network.resume_all()
    watcher.network.tick("core")
    watcher.poll()
    assert len(watcher.tasks) == 1


def test_peer_that_has_left_reports_that_it_no_longer_watches(watcher: Watcher) -> None:
    watcher.poll()
    leave_network(watcher.peer)
    [warning] = list_departure_warnings(watcher.peer)
    assert watcher.forge.location.url in warning
    assert (watcher.status["state"], assess_start(watcher.peer).stage) == ("stopped", "idle")


def test_missed_polls_are_reported_and_a_clock_change_delays_none(watcher: Watcher) -> None:
    watcher.poll()
    assert not is_poll_due(watcher.peer)
    assert assess_start(watcher.peer).stage == "local"
    watcher.network.clock.advance(HOUR_MS)
    assert (watcher.status["state"], watcher.severities) == ("stale", ["warn"])
    watcher.network.clock.shift_wall_clock(-5 * HOUR_MS)
    assert is_poll_due(watcher.peer)


def test_service_ticks_for_a_due_poll_without_making_requests(watcher: Watcher) -> None:
    """FORGE-37."""
    watcher.poll()
    watcher.forge.calls.clear()
    ticks = LoopHarness(watcher.network).run_for(POLL_INTERVAL_MS + 10_000)
    assert [at_ms >= POLL_INTERVAL_MS for reason, at_ms in ticks if reason == "tasks"] == [True]
    assert watcher.forge.calls == []


@pytest.mark.integration
def test_crash_at_any_write_loses_and_duplicates_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """FORGE-19."""
    for step in itertools.count(1):
        watcher = Watcher(monkeypatch)
        closed, relabelled = watcher.label(), watcher.label()
        watcher.poll()
        watcher.forge.close(closed)
        watcher.relabel(relabelled)
        watcher.label()
        watcher.forge.edit_issue(watcher.label(author=STRANGER), "Edited")
        database = homes.schedule_crash(watcher.peer, step)
        with suppress(Killed):
            watcher.poll()
        has_crashed = database.steps >= step
        homes.schedule_crash(watcher.peer)
        watcher.peer = watcher.network.restart("core")
        watcher.poll(2)
        assert watcher.cancelled == [True, True, False, False], step
        assert [len(comments) for comments in watcher.forge.comments.values()] == [1] * 4, step
        assert watcher.status["state"] == "ok"
        if not has_crashed:
            break
    assert step > 10
