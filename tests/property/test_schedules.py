"""Every scheduler backend runs at the same minutes as the cron expression, or rejects it."""

from __future__ import annotations

import shutil
import subprocess
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import islice

import pytest
from hypothesis import given, reject, settings

from peer.service.scheduling import cron_fields, crontab, launchd, systemd, windows
from peer.service.scheduling.plan import SchedulePlan
from soma_protocol.errors import UsageError
from tests.support import calendars, strategies
from tests.support.calendars import DAYS, MinutesByDay
from tests.support.strategies import scaled_examples

PLAN = SchedulePlan(
    name="core",
    address="core@lab",
    network="46e1a798" * 8,
    command=("/usr/bin/python3", "-m"),
    test_command=("/usr/bin/python3", "-m"),
    cron="0 */6 * * *",
    zone="",
    is_daemon=False,
    folder="/home/kim/core",
    log="/home/kim/core/schedule.log",
)
SAMPLE_CRONS = [
    "0 */6 * * *",
    "*/5 * * * *",
    "* * * * *",
    "17 4 * * *",
    "0 9-17 * * 1-5",
    "0 12 * * sun",
    "5,20,50 22-2 * * fri-mon",
    "1-59/7 3 * * 7",
    "0 0 * * 0-6",
    "0 0 * * */2",
    "1-1 0 * * *",
]


def make_plan(cron: str) -> SchedulePlan:
    return replace(PLAN, cron=cron)


def assert_same_minutes(plan: SchedulePlan, actual: MinutesByDay) -> None:
    """Check that the run times match croniter's for two years."""
    expected = calendars.evaluate_croniter(plan.cron)
    for day in DAYS:
        assert actual(day) == expected(day), (plan.cron, day)


def get_on_calendar_values(plan: SchedulePlan) -> list[str]:
    lines = systemd.render_timer(plan).splitlines()
    return [line.removeprefix("OnCalendar=") for line in lines if line.startswith("OnCalendar=")]


def get_cron_lines(plan: SchedulePlan) -> list[str]:
    return [line for line in crontab.render_block(plan).splitlines() if not line.startswith("#")]


@pytest.mark.integration
@given(strategies.cron_expressions())
@settings(max_examples=scaled_examples(60))
def test_systemd_timer_matches_cron_expression(cron: str) -> None:
    plan = make_plan(cron)
    assert_same_minutes(plan, calendars.evaluate_systemd(get_on_calendar_values(plan)))


@pytest.mark.slow
@given(strategies.cron_expressions())
@settings(max_examples=scaled_examples(60))
def test_crontab_lines_match_cron_expression_under_vixie_semantics(cron: str) -> None:
    plan = make_plan(cron)
    assert_same_minutes(plan, calendars.evaluate_crontab(get_cron_lines(plan)))


@pytest.mark.slow
@given(strategies.cron_expressions())
@settings(max_examples=scaled_examples(60))
def test_launchd_agent_matches_cron_expression(cron: str) -> None:
    plan = make_plan(cron)
    try:
        entries = launchd.build_plist(plan)["StartCalendarInterval"]
    except UsageError:
        reject()
    assert len(entries) <= launchd.MAX_ENTRIES
    assert_same_minutes(plan, calendars.evaluate_launchd(entries))


@pytest.mark.slow
@given(strategies.cron_expressions())
@settings(max_examples=scaled_examples(60))
def test_windows_task_matches_cron_expression(cron: str) -> None:
    plan = make_plan(cron)
    try:
        document = windows.render_task_xml(plan)
    except UsageError:
        reject()
    assert document.count("<CalendarTrigger>") <= windows.MAX_TRIGGERS
    assert_same_minutes(plan, calendars.evaluate_windows(document))


@pytest.mark.parametrize("cron", SAMPLE_CRONS)
def test_every_scheduler_matches_sample_cron_expression(
    cron: str,
) -> None:
    plan = make_plan(cron)
    assert_same_minutes(plan, calendars.evaluate_systemd(get_on_calendar_values(plan)))
    assert_same_minutes(plan, calendars.evaluate_crontab(get_cron_lines(plan)))
    assert_same_minutes(
        plan, calendars.evaluate_launchd(launchd.build_plist(plan)["StartCalendarInterval"])
    )
    assert_same_minutes(plan, calendars.evaluate_windows(windows.render_task_xml(plan)))


@pytest.mark.integration
@given(strategies.cron_expressions())
@settings(max_examples=scaled_examples(30))
def test_cron_library_gives_the_same_times_of_day_on_each_matching_day(cron: str) -> None:
    """`evaluate_croniter` relies on this, so it is checked against all run times of two days."""
    minutes_by_day = calendars.evaluate_croniter(make_plan(cron).cron)
    days = [day for day in DAYS if minutes_by_day(day)][:2]
    for day in days:
        seen = {
            run_time.hour * 60 + run_time.minute
            for run_time in calendars.list_run_times(cron, day, day)
        }
        assert seen == minutes_by_day(day)


@pytest.mark.integration
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="no systemd-analyze here")
@pytest.mark.parametrize("cron", SAMPLE_CRONS)
def test_systemd_itself_computes_the_same_run_times_as_the_cron_library(cron: str) -> None:
    plan = make_plan(cron)
    actual: set[str] = set()
    for line in get_on_calendar_values(plan):
        process = subprocess.run(
            [
                "systemd-analyze",
                "calendar",
                "--iterations=30",
                "--base-time=2027-01-01 00:00:00 UTC",
                f"{line} UTC",
            ],
            capture_output=True,
            text=True,
            check=True,
            timeout=30,
            env={"LC_ALL": "C", "TZ": "UTC", "PATH": "/usr/bin:/bin"},
        )
        actual |= {
            " ".join(row.split()[-3:-1])
            for row in process.stdout.splitlines()
            if "Next elapse" in row or "Iter." in row
        }
    begin = datetime(2027, 1, 1, tzinfo=UTC)
    expected = calendars.list_run_times(cron, begin.date(), (begin + timedelta(days=3000)).date())
    first = [
        f"{run_time:%Y-%m-%d %H:%M:%S}" for run_time in islice(expected, 31) if run_time > begin
    ][:30]
    assert sorted(actual)[: len(first)] == first


@pytest.mark.parametrize(
    "cron", ["0 0 1 * *", "0 0 * jul *", "0 0 L * *", "0 0 * * 5#2", "0 0 * * L5", "R 0 * * *"]
)
def test_dates_and_extended_cron_syntax_are_rejected(cron: str) -> None:
    with pytest.raises(UsageError):
        cron_fields.parse_cron(cron)
