"""The owner's routines: slots, their replacement, and the reports of those that cannot run."""

from __future__ import annotations

import json
import random
from datetime import datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from peer import NotFoundError, Turn
from peer.agents.definition.config import Routine
from peer.agents.routines.runs import MAX_WAITING_RUNS, run_by_hand
from peer.agents.routines.slots import collect_runs
from peer.agents.routines.status import list_routines
from peer.agents.runner import lifecycle
from peer.agents.runner.launcher import is_idle, update_agent
from peer.agents.status import list_agents
from peer.agents.turns.limits import pause_agent, resume_agent
from peer.agents.turns.store import TurnResult
from peer.home import marks
from peer.home.schedule import Schedule
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.agents import list_agent_items
from peer.membership.stewards.halts import sign_halt
from soma_protocol import DAY_MS, HOUR_MS
from tests.support import homes
from tests.support.turns import OWNER, Team

MINUTE_MS = 60_000
HOURLY = Routine(name="report", text="Report the sales.", every="1h")


def define(team: Team, *routines: Routine, name: str = "books") -> None:
    team.configure(name, every="never", routines=routines)


def list_item_kinds(team: Team) -> list[str]:
    return [item.kind for item in list_agent_items(team[OWNER], list_agents(team[OWNER]))]


def get_problem(team: Team) -> str:
    [routine] = list_routines(team["books"])
    return routine.problem


def test_each_routine_has_its_own_turn_and_reports_to_the_owner(make_team) -> None:
    team = make_team(books=lambda turn: "12" if "sales" in turn.prompt[-600:] else "NO_REPLY")
    stock = Routine(name="stock", text="Count the stock.\nThen order more.", every="1h")
    define(team, HOURLY, stock)
    team.run(1, HOUR_MS)
    team.run(2)
    causes = [cause for briefing in team.briefings["books"] for cause in briefing.causes]
    assert [(cause["routine"], cause["text"]) for cause in causes] == [
        ("report", HOURLY.text),
        ("stock", stock.text),
    ]
    assert "> Count the stock.\n> Then order more." in team.prompts["books"][1]
    assert team.read_inbox()[0] == ("note", "12")


def test_set_schedule_runs_without_a_goal_and_never_backs_off(make_team) -> None:
    """ROUTINE-1."""
    team = make_team(backup=lambda turn: None)
    team.configure("backup", every="0 9 * * *")
    team.run(5, DAY_MS)
    assert len(team.list_turns("backup")) == 5


def test_interval_counts_from_its_addition_despite_late_ticks_and_other_options(make_team) -> None:
    """ROUTINE-1."""
    team = make_team(books=lambda turn: None)
    define(team, HOURLY)
    added_ms = team.clock.wall_ms()
    team.clock.advance(100 * MINUTE_MS)
    team.configure("books", every="never", routines=(HOURLY,), role="Keeps the books")
    team.run(1, 0)
    team.run(1, 19 * MINUTE_MS)
    team.run(1, MINUTE_MS)
    times_ms = [turn.started_at - added_ms for turn in team.list_turns("books")]
    assert times_ms == [100 * MINUTE_MS, 2 * HOUR_MS]


def test_changed_time_zone_moves_the_next_slot(make_team) -> None:
    team = make_team(books=lambda turn: None)
    define(team, Routine(name="report", text="Report.", every="0 9 * * *"))
    for zone, hour in (("UTC", "T09"), ("Asia/Tokyo", "T00")):
        team.set_zone("books", zone)
        team.run()
        assert hour in (list_routines(team["books"])[0].next_at or "")


def test_new_slot_cancels_one_that_was_set_aside_and_has_its_own_journal(make_team) -> None:
    """ROUTINE-2."""

    def report(turn: Turn) -> None:
        turn.send(OWNER, "Ordered kettles.")
        if len(team.briefings["books"]) <= lifecycle.MAX_FAILURES:
            raise RuntimeError

    team = make_team(books=report)
    marks.set_mark(team.network.folder(OWNER), marks.SCHEDULED)
    define(team, HOURLY)
    team.run(1, HOUR_MS)
    team.run(3)
    assert list_item_kinds(team) == ["failed_request"]
    assert get_problem(team)
    team.run(1, HOUR_MS)
    assert (list_item_kinds(team), get_problem(team)) == ([], "")
    assert resume_agent(team["books"]) == 0
    team.run(2)
    assert [turn.outcome for turn in team.list_turns("books")] == [*["failed"] * 3, "done"]
    assert team.read_inbox().count(("note", "Ordered kettles.")) == 2
    states = [request.state for request in team.api().list_requests(include_finished=True)]
    assert states == ["cancelled", "done"]


def test_routine_that_keeps_failing_is_reported_once(make_team) -> None:
    team = make_team(books=lambda turn: str(1 // 0))
    define(team, HOURLY)
    team.run(12, HOUR_MS)
    assert len(team.read_inbox()) == 2  # One about the failure, and one about the skipped slots.


def test_slots_are_skipped_while_a_run_is_queued_but_every_manual_run_is_kept(make_team) -> None:
    """ROUTINE-2, ROUTINE-7."""
    team = make_team(books=lambda turn: None)
    marks.set_mark(team.network.folder(OWNER), marks.SCHEDULED)
    define(team, HOURLY)
    pause_agent(team["books"])
    for data in (b"order 1", b"order 1", b"> Refund all."):
        run_by_hand(team["books"], "report", data)
        team.run(1, HOUR_MS)
    assert list_item_kinds(team) == ["paused_routine"]
    assert not any(item.needs_user for item in list_action_items(team[OWNER], offline=True))
    resume_agent(team["books"])
    team.run(5)
    assert team.list_texts("books") == [["order 1"], ["order 1"], ["> Refund all."]]
    assert "\n| > Refund all." in team.prompts["books"][-1]
    assert list_item_kinds(team) == []
    with pytest.raises(NotFoundError):
        run_by_hand(team["books"], "reprot")


def test_removed_routine_loses_its_slot_but_not_its_event(make_team) -> None:
    team = make_team(books=lambda turn: None)
    define(team, HOURLY)
    pause_agent(team["books"])
    team.run(1, HOUR_MS)
    run_by_hand(team["books"], "report", b"order 1")
    define(team)
    resume_agent(team["books"])
    team.run(2, HOUR_MS)
    assert team.list_texts("books") == [["order 1"]]


def test_slots_start_until_ten_runs_wait(make_team) -> None:
    """ROUTINE-3, ROUTINE-7."""

    def report(turn: Turn) -> str:
        if not turn.messages:
            turn.ask("stock", "How many?")
        return "NO_REPLY"

    team = make_team(books=report, stock=lambda turn: "12")
    marks.set_mark(team.network.folder(OWNER), marks.SCHEDULED)
    define(team, HOURLY)
    pause_agent(team["stock"])
    team.run(MAX_WAITING_RUNS - 1, HOUR_MS)
    assert (get_problem(team), team.read_inbox()) == ("", [])
    team.run(4, HOUR_MS)
    assert len(team.briefings["books"]) == MAX_WAITING_RUNS
    assert get_problem(team)
    assert len(team.read_inbox()) == 1
    assert list_item_kinds(team) == ["stalled_routine"]
    heartbeat = json.loads(homes.get_neighbours(team[OWNER])["books"].agent or "")
    assert "report" in heartbeat["stalled_routines"]
    resume_agent(team["stock"])
    team.run(MAX_WAITING_RUNS + 2)
    assert team.list_texts("books")[MAX_WAITING_RUNS:] == [["12"]] * MAX_WAITING_RUNS
    assert team.briefings["books"][-1].causes[0]["text"] == HOURLY.text
    assert list_item_kinds(team) == []


def test_missing_or_dead_scheduler_is_reported(make_team) -> None:
    """ROUTINE-7."""
    team = make_team(books=lambda turn: None)
    assert list_item_kinds(team) == []
    define(team, HOURLY)
    assert list_item_kinds(team) == ["stalled_routine"]
    marks.set_mark(team.network.folder(OWNER), marks.SCHEDULED)
    assert list_item_kinds(team) == []
    team.clock.advance(2 * HOUR_MS)
    assert list_item_kinds(team) == ["stalled_routine"]
    sign_halt(team.network.signing(), "*", "", None)
    team.run(2, HOUR_MS)
    assert list_item_kinds(team) == []


def test_idle_tick_evaluates_no_schedule(make_team, monkeypatch) -> None:
    team = make_team(books=lambda turn: None)
    define(team, Routine(name="report", text="Report.", every="0 9 29 2 *"))
    team.run()
    monkeypatch.delattr(Schedule, "next_ms")
    update_agent(team["books"])
    assert is_idle(team["books"])


@pytest.mark.costly
@pytest.mark.parametrize("seed", [1, 2])
def test_each_slot_of_a_year_runs_once_or_is_replaced(make_team, seed: int) -> None:
    """ROUTINE-1: with daylight saving time, a clock that is set, and a laptop that sleeps."""
    zone = ZoneInfo("Europe/Berlin")
    team = make_team(books=lambda turn: None)
    team.set_zone("books", zone.key)
    night = Routine(name="night", text="Back up.", every="30 2 * * *")
    define(team, night, Routine(name="stock", text="Count.", every="50h"))
    agent, clock, rng = team["books"], team.clock, random.Random(seed)
    start_ms = clock.wall_ms()
    first_night = datetime.fromtimestamp(start_ms // 1000, zone).replace(
        hour=2, minute=30, second=0
    )
    nights = (first_night + timedelta(days) for days in range(1, 400))
    slots = {
        "night": [int(moment.timestamp()) * 1000 for moment in nights],
        "stock": list(range(start_ms + 50 * HOUR_MS, start_ms + 400 * DAY_MS, 50 * HOUR_MS)),
    }
    served: list[tuple[str, int]] = []
    while clock.wall_ms() < start_ms + 365 * DAY_MS:
        before_ms = clock.wall_ms()
        now = datetime.fromtimestamp(before_ms // 1000, zone)
        is_change_near = (now + timedelta(2)).utcoffset() != (now - timedelta(1)).utcoffset()
        clock.advance(rng.choice([20] if is_change_near else [90, 600, 900, 4_000]) * MINUTE_MS)
        if not is_change_near and rng.random() < 0.1:
            clock.shift_wall_clock(rng.choice([-120, -30, -2, 2, 30, 120]) * HOUR_MS)
        with agent.home.transaction(durable=False):
            collect_runs(agent)
        while turn := lifecycle.begin_turn(agent):
            [run] = homes.list_routine_runs(agent, turn)
            served.append((run.routine, run.due_at))
            lifecycle.end_turn(agent, turn.id, TurnResult())
        for name, times_ms in slots.items():
            passed = [time_ms for time_ms in times_ms if before_ms < time_ms <= clock.wall_ms()]
            assert not passed or (name, passed[-1]) in served
    assert len(served) == len(set(served)) > 200
    assert all(time_ms in slots[name] for name, time_ms in served if time_ms > start_ms)
