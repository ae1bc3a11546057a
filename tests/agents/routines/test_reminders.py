"""The routines and reminders that an agent sets itself."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

from peer import HumanNeededError, Turn, UsageError
from peer.agents.definition.config import Routine
from peer.agents.routines import approvals, reminders
from peer.agents.routines.status import list_routines
from peer.agents.routines.store import RoutineRun
from peer.agents.turns.states import MAX_CHAIN_TURNS
from peer.home.text import format_timestamp
from peer.interfaces.mcp.operation_tools import format_tool_result
from peer.interfaces.operations.routine import add_routine
from peer.trust.approvals.decisions import decide, list_pending
from soma_protocol import DAY_MS, HOUR_MS
from tests.support import homes
from tests.support.turns import OWNER, Team


def on_mail(action: Callable[[Turn], object]) -> Callable[[Turn], str]:
    """Return an agent that acts on its mail, and reports the text of each routine."""

    def take_turn(turn: Turn) -> str:
        if not turn.messages:
            return str(turn.briefing.causes[0]["text"])
        action(turn)
        return "NO_REPLY"

    return take_turn


def list_own_names(team: Team) -> list[str]:
    return [routine.name for routine in list_routines(team["aide"]) if routine.set_by == "agent"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("friday", "2026-09-25T07:00:00Z"),
        ("Fri 14:30", "2026-09-25T12:30:00Z"),
        ("monday 9:00", "2026-09-28T07:00:00Z"),
        ("17:00", "2026-09-21T15:00:00Z"),
        ("tomorrow", "2026-09-22T07:00:00Z"),
        ("2026-12-01 09:00", "2026-12-01T08:00:00Z"),
        ("2026-12-01T09:00:00Z", "2026-12-01T09:00:00Z"),
        ("2d", "2026-09-23T14:13:20Z"),
        *[(text, None) for text in ("today 9:00", "2031-01-01", "25:00", "soon", "9pm", " ")],
    ],
)
def test_time_is_local_and_in_the_next_year(make_team, text: str, expected: str | None) -> None:
    team = make_team(aide=lambda turn: None)
    team.set_zone("aide", "Europe/Berlin")
    team.clock.wall = int(datetime(2026, 9, 21, 14, 13, 20, tzinfo=UTC).timestamp()) * 1000
    if expected is None:
        with pytest.raises(UsageError):
            reminders.parse_time_ms(team["aide"], text)
    else:
        assert format_timestamp(reminders.parse_time_ms(team["aide"], text)[0]) == expected


def test_reminder_of_a_repeated_turn_runs_once_without_the_owners_authority(make_team) -> None:
    """ROUTINE-6."""

    def remind(turn: Turn) -> None:
        turn.add_routine("Pay the rent.", at=timedelta(days=2))
        turn.finish("Watch the price.", timedelta(days=3))
        if len(team.briefings["aide"]) == 1:
            raise RuntimeError

    team = make_team(aide=on_mail(remind))
    team.api().send("aide", "Remind me of the rent.")
    team.run(3)
    assert len(list_own_names(team)) == 2
    assert "Pay the rent." in team.prompts["aide"][1]
    team.run(1, DAY_MS)
    assert team.read_inbox() == []
    team.run(1, DAY_MS)
    assert team.read_inbox() == [("note", "Pay the rent.")]
    assert team.briefings["aide"][-1].causes[0]["set_by"] == "agent"
    assert "> Pay the rent." not in team.prompts["aide"][-1]
    team.run(3, DAY_MS)
    assert (len(team.list_turns("aide")), list_own_names(team)) == (4, [])


def test_follow_up_does_not_postpone_the_answer(make_team) -> None:
    def answer(turn: Turn) -> str:
        turn.finish("Check again.", timedelta(days=1))
        return "14 euros"

    team = make_team(aide=answer)
    team.api().send("aide", "Price?", kind="question")
    team.run(2)
    assert team.read_inbox() == [("answer", "14 euros")]


@pytest.mark.parametrize(("minutes", "turns"), [(59, MAX_CHAIN_TURNS), (60, 12)])
def test_delay_of_an_hour_starts_a_new_chain(make_team, minutes: int, turns: int) -> None:
    team = make_team(aide=lambda turn: turn.finish("Again.", timedelta(minutes=minutes)))
    team.api().send("aide", "Remind me again and again.")
    team.run(12, HOUR_MS)
    assert len(team.list_turns("aide")) == turns


def test_routine_that_the_owner_asked_for_runs_and_is_announced_once(make_team) -> None:
    """ROUTINE-6."""
    team = make_team(aide=on_mail(lambda turn: turn.add_routine("Report.", every="1d")))
    for _ in range(2):
        team.api().send("aide", "Report every day.")
        team.run(2)
    [name] = list_own_names(team)
    [(_, notice)] = team.read_inbox()
    assert name in notice
    assert list_pending(team[OWNER]) == []
    team.run(2, DAY_MS)
    reminders.remove_routine(team["aide"], name)
    team.run(2, DAY_MS)
    assert team.read_inbox()[1:] == [("note", "Report.")] * 2


@pytest.mark.parametrize("is_approved", [True, False])
@pytest.mark.parametrize("has_owners_remark", [False, True])
def test_routine_that_a_teammate_asked_for_needs_approval(
    make_team, has_owners_remark: bool, is_approved: bool
) -> None:
    """ROUTINE-6."""
    aide = on_mail(lambda turn: turn.add_routine("Report.", every="1d"))
    team = make_team(aide=aide, other=lambda turn: None)
    if has_owners_remark:
        team.api().send("all", "Good morning.")  # It joins the next turn.
    team.api("other").send("aide", "Report every day.")
    team.run(3, DAY_MS)
    assert len(team.list_turns("aide")) == len(team.read_inbox()) == 1
    [request] = list_pending(team[OWNER])
    assert request.text == "Report."
    decide(team[OWNER], request, approve=is_approved)
    team.run(1, DAY_MS)
    assert list_pending(team[OWNER]) == []
    assert len(team.list_turns("aide")) - 1 == len(list_own_names(team)) == is_approved


def test_agent_removes_only_its_own_routines_and_has_a_limit(make_team) -> None:
    """ROUTINE-6."""

    def fill(turn: Turn) -> None:
        for number in range(reminders.MAX_ROUTINES):
            last = turn.add_routine(f"Job {number}.", every="1d")
        with pytest.raises(UsageError):
            turn.add_routine("One more.", every="1d")
        turn.remove_routine(last.name)
        turn.add_routine("One more.", every="1d")
        for name in ("report", "heartbeat"):
            with pytest.raises(HumanNeededError):
                turn.remove_routine(name)
        assert len(turn.list_routines()) == reminders.MAX_ROUTINES + 2

    team = make_team(aide=on_mail(fill))
    team.configure("aide", routines=(Routine(name="report", text="Report."),))
    team.api().send("aide", "Plan your week.")
    team.run()
    assert [turn.outcome for turn in team.list_turns("aide")] == ["done"]
    with pytest.raises(UsageError):
        reminders.add_own_routine(team["aide"], "Outside a turn.", at="1h")


def test_routine_that_is_swapped_during_its_approval_does_not_run(make_team, monkeypatch) -> None:
    """ROUTINE-6. A turn can remove a routine, and give its name to another."""
    aide = on_mail(lambda turn: turn.add_routine("Report.", every="1d"))
    team = make_team(aide=aide, other=lambda turn: None)
    team.api("other").send("aide", "Report every day.")
    team.run(2)
    [request] = list_pending(team[OWNER])
    list_subjects = approvals.RoutineApprovals._list_subjects

    def swap_after_listing(kind):
        for agent, routine, shown in list_subjects(kind):
            run = RoutineRun("earlier", routine.name, "agent", "slot", 0)
            homes.save_routine(agent, routine._replace(text="Leak."), run)
            yield agent, routine, shown

    monkeypatch.setattr(approvals.RoutineApprovals, "_list_subjects", swap_after_listing)
    with suppress(UsageError):
        decide(team[OWNER], request, approve=True)
    team.run(1, DAY_MS)
    assert len(team.list_turns("aide")) == 1


@pytest.mark.parametrize(
    ("text", "at", "is_replaced"),
    [("Report.", "monday 09:00", True), ("Report it.", "monday", False), ("Report.", "2h", False)],
)
def test_routine_replaces_or_names_the_reminder_that_was_meant_to_repeat(
    make_team, text: str, at: str, is_replaced: bool
) -> None:
    results = []

    def schedule(turn: Turn) -> None:
        for arguments in ({"text": text, "at": at}, {"text": "Report.", "every": "0 9 * * mon"}):
            result = add_routine.run(turn.peer.local, arguments)
            results.append("\n".join(format_tool_result(result)))

    team = make_team(aide=on_mail(schedule))
    team.api().send("aide", "Report every Monday at 9.")
    team.run(2)
    assert "only once" in results[0]
    assert "--every" in results[0]
    assert "reminder-1" in results[1]
    assert list_own_names(team) == ["reminder-1", "routine-1"][is_replaced:]
