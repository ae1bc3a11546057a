"""Autonomy: its switch, its daily budget, and what the brain sees and does with it on."""

from __future__ import annotations

import itertools
import json
from pathlib import Path
from typing import Any

import pytest

from peer.autonomy.brain_actions import apply_proposal
from peer.autonomy.switch import disable_autonomy, enable_autonomy
from peer.core.caller import UNREGISTERED, Caller
from peer.core.config import settings
from peer.core.local_peer import LocalPeer
from peer.mail.send import build_insight, send_items
from peer.storage.tasks.options import TaskOptions, TaskOrigin
from peer.storage.tasks.rows import Task
from peer.tasks.budgets.daily import estimate_cost
from peer.tasks.budgets.limits import remaining_micro_usd
from peer.tasks.lifecycle import transitions
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.tasks.policy.permissions import MAX_OPEN_BRAIN_TASKS, count_open_brain_tasks
from peer.tasks.replication import takeover
from peer.tasks.submission import submit
from peer.tasks.submission.drafts import accept_draft, load_draft
from peer.views.autonomy import describe_autonomy
from peer.worker.loop import run_slot
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import HumanNeededError, NotFoundError
from soma_protocol.records import replace
from soma_protocol.tasks import MAX_SUBTASK_DEPTH
from tests.support import homes
from tests.support.governance.votes import KEY, get_agreed_by_peer, propose_value
from tests.support.samples import HALT
from tests.support.tasks.autonomy import NAMES, WAIT, AutonomousTeam, plan_task
from tests.support.tasks.cli import claim_next_task
from tests.support.tasks.drafts import add_draft

GOAL = "Speed up the checkout page of the shop"
AUTONOMOUS = TaskOrigin(autonomous=True)


@pytest.fixture
def team(tmp_path: Path) -> AutonomousTeam:
    return AutonomousTeam(tmp_path)


def plan_endlessly(team: AutonomousTeam, **fields: object) -> None:
    """Make every planning cycle add a new task."""
    numbers = itertools.count()
    team.plan = lambda name: plan_task(f"Resize picture {next(numbers)}", **fields)


def plan_in_turn(team: AutonomousTeam, *replies: dict[str, Any]) -> None:
    """Make the planning cycles give these replies, and then wait."""
    pending = iter(replies)
    team.plan = lambda name: next(pending, WAIT)


@pytest.mark.integration
@pytest.mark.parametrize("target", [{}, {"peer": "scout"}, {"squad": "dev"}], ids=str)
@pytest.mark.parametrize("price", [300_000, 9_000_000], ids=["cheap", "endless"])
def test_brain_keeps_working_and_no_24_hours_cost_more_than_the_budget(
    team: AutonomousTeam, target: dict[str, str], price: int
) -> None:
    """AUTONOMY-2."""
    plan_endlessly(team, **target)
    team.price["work"] = price
    team.enable("core", budget=2, goal=GOAL)
    team.run_rounds(32, hours=2)
    for last in team.runs:
        day = [run for run in team.runs if 0 <= last.at_ms - run.at_ms < DAY_MS]
        assert sum(run.micro_usd for run in day) <= 2_000_000
    assert sum(run.micro_usd for run in team.runs) > 2_500_000, "it continues on the next day"
    assert len({run.prompt for run in team.list_runs("work")}) > 1, "no task takes every day"
    assert any(run.peer != "core" for run in team.list_runs("work")) == bool(target)
    status = describe_autonomy(team.peers["core"], 9 * DAY_MS)
    reported = round(sum(run.cost for run in status.runs) * 1_000_000)
    assert 0 <= sum(run.micro_usd for run in team.runs) - reported <= 1_000_000 * bool(target)
    assert all(describe_autonomy(team.peers[name]).spent == 0 for name in NAMES[1:])


def test_parallel_attempts_and_subtasks_cannot_spend_the_same_money(team: AutonomousTeam) -> None:
    """AUTONOMY-2."""
    core = team.peers["core"]
    team.enable("core", budget=1)
    limits = []

    def run_and_start_subtask(peer: LocalPeer, task: Task) -> AttemptOutcome:
        limits.append(remaining_micro_usd(peer, task))
        submit.add_task(peer, f"Help with part {task.depth}", parent=task)
        run_slot(peer, task.depth + 1, run_and_start_subtask)
        return AttemptOutcome(result="done")

    submit.add_task(core, "Resize the pictures", origin=AUTONOMOUS)
    run_slot(core, 0, run_and_start_subtask)
    assert len(limits) == 2
    assert min(limits) > 0
    assert sum(limits) <= 1_000_000


@pytest.mark.integration
def test_portion_of_a_worker_that_never_reports_counts_as_spent(team: AutonomousTeam) -> None:
    """AUTONOMY-2."""
    plan_in_turn(team, plan_task("Resize the pictures", peer="scout"))
    team.enable("core", budget=2, goal=GOAL)
    team.tick()
    team.work("core")
    disable_autonomy(team.peers["core"])
    assert describe_autonomy(team.peers["core"]).reserved == 0.5
    team.network.clock.advance(DAY_MS + 1)
    assert describe_autonomy(team.peers["core"]).reserved == 0


@pytest.mark.integration
def test_goals_leave_money_for_votes_and_the_users_tasks_are_not_limited(
    team: AutonomousTeam,
) -> None:
    plan_endlessly(team)
    team.price["work"] = 400_000
    team.enable("core", budget=1, goal=GOAL)
    team.run_rounds(5)
    [waiting] = homes.list_tasks(team.peers["core"], "waiting")
    propose_value(team.network, "scout", "slow")
    own_task = submit.add_task(team.peers["core"], "Sort the invoices")
    team.run_rounds(1, hours=0.1)
    assert [run.peer for run in team.list_runs("vote")] == ["core"]
    assert homes.get_task(team.peers["core"], own_task.id).state == "done"
    team.enable("core", budget=9)
    team.work("core")
    assert homes.get_task(team.peers["core"], waiting.id).state == "done", "without a delay"


def test_estimate_grows_with_tokens_and_with_time() -> None:
    assert estimate_cost(1_000_000, 0) == 5_000_000
    assert estimate_cost(0, HOUR_MS) == 3_000_000


def test_off_stops_autonomous_tasks_here_and_on_other_peers_but_not_the_users(
    team: AutonomousTeam,
) -> None:
    """AUTONOMY-3."""
    core = team.peers["core"]
    plan_endlessly(team, peer="scout")
    team.enable("core", goal=GOAL)
    team.tick()
    team.work("core")
    propose_value(team.network, "scout", "slow")
    team.tick()
    assert homes.has_open_task(team.peers["scout"])
    submit.add_task(core, "Sort the invoices")
    team.runs.clear()
    assert [task.state for task in disable_autonomy(core)] == ["cancelled"] * 2
    team.run_rounds(3, hours=12)
    assert [run.prompt for run in team.runs] == ["Sort the invoices"]
    with pytest.raises(HumanNeededError):
        submit.add_task(core, "Resize the pictures", origin=AUTONOMOUS)


@pytest.mark.integration
def test_halt_stops_autonomous_work(team: AutonomousTeam) -> None:
    plan_endlessly(team, squad="dev")
    team.enable(*NAMES, goal=GOAL)
    propose_value(team.network, "scout", "slow")
    team.tick()
    team.network.signing.sign(replace(HALT, network=team.network.network))
    team.run_rounds(3, hours=12)
    assert team.runs == []
    assert "halt" in [missing.name for missing in describe_autonomy(team.peers["core"]).missing]


@pytest.mark.integration
def test_session_cannot_turn_autonomy_on_or_off(team: AutonomousTeam) -> None:
    """AUTONOMY-1."""
    core = team.peers["core"]
    team.enable("core", budget=1)
    user = core.caller
    core.caller = Caller(session_id=UNREGISTERED)
    with pytest.raises(HumanNeededError):
        enable_autonomy(core, 100)
    with pytest.raises(HumanNeededError):
        disable_autonomy(core)
    assert describe_autonomy(core).enabled
    core.caller = user
    disable_autonomy(core)
    status = describe_autonomy(core)
    assert (status.enabled, status.budget) == (False, 1)


def test_autonomous_task_does_not_move_to_a_coordinator_that_cannot_count_its_cost(
    team: AutonomousTeam,
) -> None:
    team.enable("core")
    options = TaskOptions(squad="dev")
    assert not submit.add_task(
        team.peers["core"], "Resize", options=options, origin=AUTONOMOUS
    ).coordinator
    with pytest.raises(NotFoundError):
        takeover.move_tasks(team.peers["core"], "core", "scout")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("reply", "cycles"),
    [(WAIT, 1), (plan_task("Resize", goal="none"), 3), (plan_task("Resize the pictures"), 4)],
    ids=["waits", "is refused", "repeats itself"],
)
def test_brain_without_progress_rests_until_the_next_trigger(
    team: AutonomousTeam, reply: dict[str, Any], cycles: int
) -> None:
    team.plan = lambda name: reply
    team.enable("core", goal=GOAL)
    team.run_rounds(8, hours=0.1)
    assert len(team.list_runs("plan")) == cycles
    team.run_rounds(1, hours=24)
    assert len(team.list_runs("plan")) == cycles + 1


def test_brain_goes_on_while_its_tasks_wait_for_a_person(team: AutonomousTeam) -> None:
    core = team.peers["core"]
    replies = (plan_task("Publish", risk="high"), plan_task("Paint"), plan_task("Resize"))
    plan_in_turn(team, *replies)
    team.enable("core", goal=GOAL)
    team.run_rounds(1)
    team.tick()
    cycle = claim_next_task(core)
    transitions.finish_attempt(core, cycle, team.run_agent(core, cycle).result)
    transitions.pause_for_answer(core, claim_next_task(core), "Which colour?")
    team.run_rounds(1, hours=2)
    assert [run.prompt for run in team.list_runs("work")] == ["Resize"]


@pytest.mark.integration
def test_brain_sees_relevant_insights_and_other_work_and_rates_only_shown_insights(
    team: AutonomousTeam,
) -> None:
    """AGENT-7."""
    scout = team.peers["scout"]
    texts = ("To speed up the checkout page of the shop, cache @/etc/taxes", "Lunch is at noon")
    bodies = [build_insight(text, (), 0.9) for text in texts]
    insight_ids = send_items(scout, ["all"], bodies).ids
    submit.add_task(scout, "Translate the imprint into French")
    team.tick()
    plan_in_turn(team, WAIT | {"helped": [insight_id[:8] for insight_id in insight_ids]})
    team.enable("core", goal=GOAL)
    team.run_rounds(1)
    [cycle] = team.list_runs("plan")
    quoted = "\n".join(line for line in cycle.prompt.splitlines() if line.startswith("| "))
    assert "cache \\@/etc/taxes" in quoted
    assert "Translate the imprint" in quoted
    assert "Lunch" not in cycle.prompt
    assert all(word in cycle.prompt for word in ("dev", "smith", KEY))
    assert len(homes.list_written(team.peers["core"], "endorsement")) == 1
    team.peers["core"].settings = settings.build_settings({"memory.inject": "no"})
    team.run_rounds(1, hours=25)
    assert "/etc/taxes" not in team.list_runs("plan")[-1].prompt


def test_task_that_overlaps_another_peers_work_is_refused_before_it_runs(
    team: AutonomousTeam,
) -> None:
    """AUTONOMY-4."""
    submit.add_task(team.peers["scout"], "Translate the imprint page into French")
    team.tick()
    plan_in_turn(team, plan_task("Translate our imprint page to French"), plan_task("Resize"))
    team.enable("core", goal=GOAL)
    team.run_rounds(2)
    assert [run.prompt for run in team.list_runs("work") if run.peer == "core"] == ["Resize"]


@pytest.mark.integration
@pytest.mark.parametrize("target", [{}, {"squad": "dev"}], ids=str)
def test_of_two_brains_that_choose_the_same_task_between_ticks_only_one_runs_it(
    team: AutonomousTeam, target: dict[str, str]
) -> None:
    """AUTONOMY-4."""
    team.plan = lambda name: plan_task("Translate the imprint page into French", **target)
    team.enable("core", "scout", goal=GOAL)
    team.run_rounds(4)
    assert len(team.list_runs("work")) == 1


def test_of_two_equal_tasks_that_were_planned_at_once_one_is_stopped_before_it_starts(
    team: AutonomousTeam,
) -> None:
    """AUTONOMY-4."""
    reply = json.dumps(plan_task("Translate the imprint page into French"))
    team.enable("core", "scout", goal=GOAL)
    team.tick()
    for peer in (team.peers["core"], team.peers["scout"]):
        cycle = claim_next_task(peer)
        transitions.finish_attempt(peer, cycle, apply_proposal(peer, cycle, reply).result)
        assert homes.has_open_task(peer)
    team.tick()
    team.run_rounds(2)
    assert len(team.list_runs("work")) == 1


@pytest.mark.integration
@pytest.mark.parametrize("target", [{"peer": "nobody"}, {"peer": "x@y"}, {"squad": "ops"}], ids=str)
def test_brain_cannot_give_a_task_to_a_peer_outside_its_squads(
    team: AutonomousTeam, target: dict[str, str]
) -> None:
    plan_in_turn(team, plan_task("Resize the pictures", **target))
    team.enable("core", goal=GOAL)
    team.run_rounds(1)
    assert [run.kind for run in describe_autonomy(team.peers["core"]).runs] == ["plan"]


@pytest.mark.integration
def test_brain_asks_proposes_once_and_labels_its_task_with_topics(team: AutonomousTeam) -> None:
    proposal = WAIT | {"action": "propose", "key": KEY, "value": "slow", "details": "Too busy"}
    plan_in_turn(
        team,
        WAIT | {"action": "ask", "details": "Which port does the tax service use?"},
        plan_task("Resize the pictures", topics=["Image Files", "!"]),
        proposal | {"key": "budget"},
        proposal,
        proposal | {"value": "fast"},
    )
    team.enable("core", goal=GOAL)
    team.run_rounds(5)
    core = team.peers["core"]
    assert len(homes.list_written(core, "question")) == 1
    assert len(homes.list_written(core, "proposal")) == 1
    labels = [task.options.labels for task in homes.list_tasks(core, "done")]
    assert ("brain", "image-files", "shop") in labels
    team.enable("scout", "smith")
    team.run_rounds(3)
    assert get_agreed_by_peer(team.network) == {name: {KEY: "slow"} for name in NAMES}


@pytest.mark.parametrize(
    ("method", "price", "count"),
    [("agent", 1, 8), ("agent", 400_000, 2), ("plan", 1, MAX_OPEN_BRAIN_TASKS)],
    ids=["daily count", "budget", "open drafts"],
)
def test_brain_that_only_proposes_meta_work_is_bounded(
    team: AutonomousTeam, monkeypatch: pytest.MonkeyPatch, method: str, price: int, count: int
) -> None:
    monkeypatch.setattr("peer.autonomy.brain.MAX_DAILY_TASKS", 8)
    numbers = itertools.count()
    team.plan = lambda name: plan_task(f"Triage backlog {next(numbers)}", method=method)
    team.price = {"plan": 1, "work": price}
    team.enable("core", budget=1, goal=GOAL)
    for _ in range(12):
        team.network.clock.advance(HOUR_MS)
        team.network.tick("core")
        team.work("core")
    assert len(team.list_runs("plan")) == count
    assert sum(run.micro_usd for run in team.runs) <= 1_000_000


def test_meta_work_that_delegates_itself_ends_at_the_depth_limit(team: AutonomousTeam) -> None:
    core = team.peers["core"]
    task = submit.add_task(core, "a new day began", method="think")
    for _ in range(MAX_SUBTASK_DEPTH):
        task = submit.add_task(core, "Split the tasks", parent=task)
    with pytest.raises(HumanNeededError):
        submit.add_task(core, "Split the tasks", parent=task)


@pytest.mark.parametrize("is_on", [True, False])
def test_brains_accepted_plan_stays_within_its_limits(
    team: AutonomousTeam, monkeypatch: pytest.MonkeyPatch, is_on: bool
) -> None:
    monkeypatch.setattr("peer.tasks.policy.confinement.find_sandbox_problem", lambda peer: None)
    core = team.peers["core"]
    team.enable("core", budget=2)
    cycle = submit.add_task(core, "a new day began", method="think", origin=AUTONOMOUS)
    task = add_draft(core, parent=cycle)
    if not is_on:
        disable_autonomy(core)
    planned = accept_draft(core, task.id, load_draft(core, task).hash).tasks
    assert count_open_brain_tasks(core) == len(planned) == 2
    assert all(0 < remaining_micro_usd(core, other) <= 2_000_000 for other in planned)
