"""Other peers, and a wrong clock, cannot take an autonomous peer's budget or private tasks."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from peer import Peer
from peer.autonomy.brain_prompt import build_planning_prompt
from peer.governance.muting import set_muted
from peer.integrations.mcp.task_tools import AttemptTools
from peer.storage.tasks.options import TaskOptions
from peer.tasks.submission import submit
from peer.views.autonomy import describe_autonomy
from soma_protocol import DAY_MS
from soma_protocol.messages import Question
from soma_protocol.tasks import THINK
from tests.support.tasks.autonomy import AutonomousTeam

pytestmark = pytest.mark.integration


@pytest.fixture
def team(tmp_path: Path) -> AutonomousTeam:
    """Return a team in which core is autonomous, and trusts scout but not smith."""
    team = AutonomousTeam(tmp_path)
    team.network.roles = dict.fromkeys(("core", "scout"), ("squad/dev",))
    team.network.sign_roster(team.network.members())
    team.enable("core", budget=4)
    team.run_rounds(1)
    return team


def ask_core(team: AutonomousTeam, asker: str, count: int) -> None:
    for number in range(count):
        team.network.send(asker, "core", Question(text=f"Where is the shard {number} of {asker}?"))


@pytest.mark.parametrize("price", [10_000, 900_000], ids=["cheap", "expensive"])
def test_untrusted_peer_leaves_answers_and_money_for_trusted_ones(
    team: AutonomousTeam, price: int
) -> None:
    """ASKED-6, AUTONOMY-2."""
    team.price["work"] = price
    ask_core(team, "smith", 20)
    team.run_rounds(3)
    assert not team.runs
    ask_core(team, "scout", 1)
    team.run_rounds(3)
    assert "answer" in [row.kind for row in team.network.messages("scout")]


def test_one_question_costs_at_most_one_portion(team: AutonomousTeam) -> None:
    """AUTONOMY-2."""
    team.price["work"] = 9_000_000
    ask_core(team, "scout", 1)
    team.run_rounds(5)
    assert sum(run.micro_usd for run in team.runs) == 1_000_000


@pytest.mark.parametrize("is_queued", [False, True])
def test_muted_peer_starts_no_agent(team: AutonomousTeam, is_queued: bool) -> None:
    """ASKED-6."""
    core = team.peers["core"]
    ask_core(team, "scout", 1)
    if is_queued:
        team.tick()
        team.tick()
    set_muted(core.home, team.peers["scout"].address)
    team.run_rounds(3)
    assert team.runs == []


def test_cost_under_a_clock_far_ahead_does_not_count_after_its_correction(
    team: AutonomousTeam, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = team.peers["core"]
    ask_core(team, "scout", 1)
    team.run_rounds(3)
    assert describe_autonomy(core).spent > 0
    corrected_ms = core.clock.wall_ms() - 400 * DAY_MS
    monkeypatch.setattr(type(core.clock), "wall_ms", lambda clock: corrected_ms)
    assert describe_autonomy(core).spent == 0


def test_brain_is_not_shown_private_tasks(team: AutonomousTeam) -> None:
    core = team.peers["core"]
    team.enable("core", goal="Open the shop")
    submit.add_task(core, "Draft the merger", options=TaskOptions(private=True))
    assert "merger" not in build_planning_prompt(core, "")
    team.work("core")
    team.run_rounds(2)
    prompts = [run.prompt for run in team.list_runs("plan")]
    assert prompts
    assert not any("merger" in prompt for prompt in prompts)


def test_brain_recalls_neither_private_tasks_nor_other_peers_questions(
    team: AutonomousTeam,
) -> None:
    core = team.peers["core"]
    submit.add_task(core, "Move the shard", options=TaskOptions(private=True))
    public = submit.add_task(core, "Count each shard")
    ask_core(team, "smith", 1)
    team.run_rounds(3)
    cycle = submit.add_task(core, "a new day began", method=THINK)
    owner = SimpleNamespace(local=core, home=core.home, address=core.address)
    tools = AttemptTools(f"{cycle.id}:1", lambda: cast(Peer, owner))
    output = "\n".join(tools.recall(cast(Peer, owner), "shard"))
    assert (public.text in output, "Move" in output, "smith" in output) == (True, False, False)
