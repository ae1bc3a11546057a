"""The autonomous week: the team meets its targets, and misses them without each mechanism."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from peer.demo.sample import StoppedClock
from peer.simulation.week.run import DAYS, set_up_week
from peer.simulation.week.score import WeekScore, score_week
from soma_protocol.cache import enable_cache

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def run_week(folder: Path, seed: int, settings: dict[str, str]) -> WeekScore:
    with (
        enable_cache(4_000),
        closing(set_up_week(str(folder), seed, StoppedClock(), settings)) as week,
    ):
        for _ in range(DAYS):
            week.run_day()
        return score_week(week)


@pytest.mark.parametrize("seed", range(1, 11))
def test_team_meets_every_target_without_commands(tmp_path: Path, seed: int) -> None:
    score = run_week(tmp_path, seed, {})
    assert all(score.check_targets().values()), score
    assert min(score.answerable, score.topical_tasks) >= 15, "the shares need enough cases"


@pytest.mark.parametrize(
    ("setting", "value", "target"),
    [
        ("memory.inject", "no", "injection"),
        ("memory.feedback", "no", "injection"),
        ("work.routing", "load", "routing"),
    ],
)
def test_team_misses_a_target_if_a_mechanism_is_disabled(
    tmp_path: Path, setting: str, value: str, target: str
) -> None:
    score = run_week(tmp_path, 1, {setting: value})
    assert score.migrated > 0
    assert not score.check_targets()[target], score
