"""Fallback, cooldown, resuming and usage follow the same rules in a turn and in a task."""

from __future__ import annotations

from importlib import import_module

import pytest

from peer.engines.interface.engine import EngineEvent, UsageWindow
from peer.engines.selection.rate_limits import start_cooldown
from peer.engines.selection.status import get_cooldown
from soma_protocol import HOUR_MS
from soma_protocol.records import replace
from tests.support.agents.scripted_engines import ANSWER, FAILURE, OUTAGE, REFUND, Status, rig
from tests.support.turns import OWNER

__all__ = ["rig"]

LIMIT = EngineEvent(ended=True, error="no", error_kind="usage_limit")
UNUSABLE = EngineEvent(ended=True, error="it only copies", error_kind="unusable")


class TurnWork:
    def __init__(self, rig):
        self.rig = rig

    def start(self, budget=5_000_000):
        self.rig.configure(budget_micro_usd=budget)
        self.rig.team.api().send("clerk", "How many?", kind="question")
        self.turns = []
        return self.repeat()

    def repeat(self):
        self.turns.append(turn := self.rig.take_turn())
        usage = sum(each.tokens for each in self.turns), sum(each.micro_usd for each in self.turns)
        state = "waiting" if turn.is_postponed else turn.outcome
        return Status(state, turn.error, usage, self.rig.retry_at_ms)


@pytest.fixture(params=["turn", pytest.param("task", marks=pytest.mark.extensions("coding"))])
def work(request, rig, monkeypatch):
    if request.param == "turn":
        return TurnWork(rig)
    monkeypatch.setattr("peer.coding.tasks.worker.attempt.start_process", rig.start_process)
    return import_module("tests.support.tasks.scripted_work").TaskWork(rig.team[OWNER])


@pytest.mark.parametrize("kind", ["login", "usage_limit", "outage"])
def test_next_engine_takes_over_and_the_first_is_then_skipped(rig, work, kind):
    """CONFINE-4."""
    rig.events["first"] = [REFUND, replace(LIMIT, error_kind=kind, tokens=5, micro_usd=100)]
    status = work.start()
    assert (status.state, status.usage) == ("done", (15, 400))
    assert all(text in rig.inputs[1][0] for text in ("How many?", "refund 1042"))
    assert work.start().state == "done"
    assert rig.started == ["first", "second", "second"]


@pytest.mark.parametrize("kind", ["", "flagged", "oversized"])
def test_other_error_uses_a_retry_and_no_fallback(rig, work, kind):
    rig.events["first"] = [replace(FAILURE, error_kind=kind, tokens=5, micro_usd=100)]
    status = work.start()
    assert (status.state, status.usage, rig.started) == ("failed", (5, 100), ["first"])
    assert not get_cooldown(rig.team[OWNER], "first")


@pytest.mark.parametrize("second", [ANSWER, OUTAGE, UNUSABLE])
def test_work_without_an_answer_goes_to_the_next_engine_or_fails(rig, work, second):
    """BRIEF-5."""
    rig.events = {"first": [REFUND, UNUSABLE], "second": [second]}
    assert work.start().state == ("done" if second is ANSWER else "failed")
    assert rig.started == ["first", "second"]
    assert "refund 1042" in rig.inputs[1][0]
    assert not get_cooldown(rig.team[OWNER], "first")


def test_next_engine_replaces_a_program_that_cannot_start(rig, work):
    def fail_once():
        if rig.started == ["first"]:
            raise PermissionError(13, "Permission denied")

    rig.on_start = fail_once
    status = work.start()
    assert (status.state, status.usage, rig.started) == ("done", (10, 300), ["first", "second"])


def test_fallback_that_cannot_start_does_not_lose_the_steps_of_the_first_engine(rig, work):
    def fail_second():
        if rig.started[-1] == "second":
            raise PermissionError(13, "Permission denied")

    rig.on_start = fail_second
    rig.events["first"] = [REFUND, OUTAGE]
    assert work.start().state == "waiting"
    rig.team.clock.advance(HOUR_MS)
    rig.events["first"] = [ANSWER]
    assert work.repeat().state == "done"
    assert "refund 1042" in rig.inputs[-1][0]


def test_work_waits_for_the_earliest_end_of_a_usage_limit(rig, work):
    """CONFINE-4."""
    reset_ms = rig.team.clock.wall_ms() + HOUR_MS
    rig.events["first"] = [replace(LIMIT, reset_at_ms=reset_ms + HOUR_MS)]
    rig.events["second"] = [replace(LIMIT, reset_at_ms=reset_ms)]
    status = work.start()
    assert (status.state, status.retry_at_ms) == ("waiting", reset_ms)


def test_engine_whose_cooldown_ends_while_the_next_one_works_takes_over(rig, work):
    start_cooldown(rig.team[OWNER], "first", "no", rig.team.clock.wall_ms() + 60_000, "")
    rig.events["second"] = [*[EngineEvent(text="Ten seconds pass.")] * 7, LIMIT]
    assert (work.start().state, rig.started) == ("done", ["second", "first"])


def test_engine_in_the_reserve_does_not_start(rig, work):
    window = UsageWindow("five_hour", 95, rig.team.clock.wall_ms() + HOUR_MS)
    rig.events = {name: [replace(ANSWER, usage_windows=(window,))] for name in rig.events}
    statuses = [work.start() for _ in range(3)]
    assert [status.state for status in statuses] == ["done", "done", "waiting"]
    assert (rig.started, statuses[-1].retry_at_ms) == (["first", "second"], window.reset_at_ms)


def test_success_leaves_a_cooldown_that_parallel_work_has_just_started(rig, work):
    host = rig.team[OWNER]
    rig.on_start = lambda: start_cooldown(host, "first", "no", host.clock.wall_ms() + HOUR_MS, "")
    assert work.start().state == "done"
    assert get_cooldown(host, "first")


def test_cooldown_that_other_members_see_has_no_secret(rig, work):
    token = "ghp_" + "a1B2c3D4e5F6" * 3
    rig.events["first"] = [replace(LIMIT, error=f"bad key {token}", error_kind="login")]
    work.start()
    assert "bad key [secret]" in str(get_cooldown(rig.team[OWNER], "first"))


@pytest.mark.parametrize("cost", [400_000, 1_000_000])
def test_next_engine_gets_only_the_rest_of_the_budget(rig, work, cost):
    rig.events["first"] = [replace(LIMIT, tokens=5, micro_usd=cost)]
    status = work.start(budget=1_000_000)
    budgets = [job["budget_micro_usd"] for job in rig.jobs]
    expected = ("done", [1_000_000, 600_000]) if cost == 400_000 else ("failed", [1_000_000])
    assert (status.state, budgets) == expected
    assert get_cooldown(rig.team[OWNER], "first")


def test_run_that_is_stopped_keeps_its_usage_and_has_no_fallback(rig, work):
    more = EngineEvent(text="More.")
    rig.events["first"] = [EngineEvent(tokens=5, micro_usd=2_000_000), more, more, OUTAGE]
    status = work.start(budget=1_000_000)
    assert (status.state, status.usage, rig.started) == ("failed", (5, 2_000_000), ["first"])


@pytest.mark.parametrize("is_lost", [False, True])
def test_session_is_resumed_or_else_replaced_and_its_usage_counts_once(rig, work, is_lost):
    """RESUME-1, RESUME-3."""
    start_cooldown(rig.team[OWNER], "second", "no", rig.team.clock.wall_ms() + 9 * HOUR_MS, "")
    rig.events["first"] = [EngineEvent(session="s", tokens=4, micro_usd=100), REFUND, OUTAGE]
    assert work.start().state == "waiting"
    rig.team.clock.advance(HOUR_MS)
    lost = EngineEvent(ended=True, error="gone", lost_session=True)
    rig.events["first"] = [*[lost] * is_lost, ANSWER]
    status = work.repeat()
    assert (status.state, status.usage) == ("done", (14, 400) if is_lost else (10, 300))
    sessions = [job["resumed"] and job["session"] for job in rig.jobs]
    assert sessions == [False, "s", *[False] * is_lost]
    assert not is_lost or all(text in rig.inputs[2][0] for text in ("How many?", "refund 1042"))
