"""The simulated week: the team meets its targets, and idle agents take few turns."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path

import pytest

from peer.cli import main
from peer.demo.sample import StoppedClock
from peer.simulation.week.demo import count_idle_turns, run_week
from peer.simulation.week.run import Week
from peer.simulation.week.team import GOAL_ID, Project
from peer.views.agents import list_agent_turns


@pytest.mark.integration
def test_idle_agent_takes_few_turns_unless_it_has_a_checklist(tmp_path: Path) -> None:
    counts = count_idle_turns(str(tmp_path), StoppedClock())
    assert 0 < counts["goal"] <= 10
    assert (counts["nothing"], counts["checklist"]) == (0, 7 * 4)


@pytest.mark.integration
def test_seed_determines_the_turns_and_their_ids(tmp_path: Path) -> None:
    def run_first_day(folder: str) -> list[object]:
        project = Project(1)
        with closing(Week(folder, 1, StoppedClock(), project.list_agents())) as week:
            week.network.set_goal(GOAL_ID, project.describe_goal())
            week.run_day(project.run_task)
            assert project.migrated
            return [list_agent_turns(agent, -1) for agent in week.agents.values()]

    assert run_first_day(f"{tmp_path}/first") == run_first_day(f"{tmp_path}/second")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_demo_meets_every_target_and_leaves_the_agents_paused(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    assert main(["demo", "--week", "--json", str(tmp_path)]) == 0
    captured = capfd.readouterr()
    assert all(json.loads(captured.out)["targets"].values())
    assert all(len(line) <= 80 for line in captured.err.splitlines() if "--home" not in line)
    assert main(["agent", "list", "--json", "--home", f"{tmp_path}/home", "--as", "laptop"]) == 0
    assert [agent["state"] for agent in json.loads(capfd.readouterr().out)] == ["paused"] * 5


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [2, 3])
def test_team_meets_every_target_with_other_seeds(tmp_path: Path, seed: int) -> None:
    score = run_week(str(tmp_path), seed, StoppedClock(), lambda line: None)
    assert all(score.check_targets().values()), score


@pytest.mark.parametrize("options", [["--seed", "2"], ["--week", "--clusters", "3"]])
def test_demo_rejects_conflicting_options(tmp_path: Path, options: list[str]) -> None:
    assert main(["demo", *options, str(tmp_path)]) == 2
    assert not any(tmp_path.iterdir())
