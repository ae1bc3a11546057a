"""Money that is unaccounted for counts as spent until it is reported or the budget is raised."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from peer.extensions.tasks.budgets.limits import remaining_micro_usd
from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.progress.assess import assess_progress
from peer.extensions.tasks.replication import takeover
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.submission import commands
from peer.extensions.tasks.worker.agent_run import check_budget
from peer.extensions.tasks.worker.loop import run_slot
from peer.kernel.base.local_peer import LocalPeer
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Budget
from tests.support.homes import tasks as homes
from tests.support.network import DAY_MS
from tests.support.tasks.network import submit_plan_file
from tests.support.tasks.squad import STANDBYS, WORKERS, Squad

TOTAL = 8_000_000
SQUAD = 'squad = "dev"'

pytestmark = pytest.mark.integration  # Loading a plan runs git.
any_budget = pytest.mark.parametrize("kind", ["task", "plan", "charter"])


class Night(Squad):
    """Work with one kind of budget, whose agents spend all that they may and never finish."""

    def __init__(self, kind: str, folder: Path, targets: Sequence[str] = (SQUAD,)) -> None:
        charter = Budget(resource="money", amount=TOTAL, window_ms=DAY_MS)
        super().__init__((charter,) if kind == "charter" else ())
        self.cost = 0
        if kind == "plan":
            path = folder / "plan.toml"
            entries = (
                f'[[task]]\nname = "t{index}"\ntext = "paint"\n{target}\n'
                for index, target in enumerate(targets)
            )
            path.write_text("budget = 8\n" + "".join(entries))
            self.task = submit_plan_file(self["core"], str(path))[0]
        else:
            self.task = self.submit("paint", budget=TOTAL if kind == "task" else 0)
        self.tick(*WORKERS, minutes=2)

    def run_agent(self, peer: LocalPeer, task: Task) -> AttemptOutcome:
        while (outcome := check_budget(peer, task)) is None:
            amount = remaining_micro_usd(peer, task)
            run_id = homes.start_run(peer, task, "mine", peer.clock.wall_ms())
            homes.set_run_usage(peer, run_id, 0, amount)
            self.cost += amount
        return outcome

    def spend(self, *names: str, minutes: int = 25) -> None:
        for _ in range(minutes):
            self.tick(*names)
            for name in names:
                run_slot(self[name], 0, self.run_agent)
            if self.get(self.task).is_finished:
                return

    def spend_unreported(self) -> str:
        """Let the assigned worker spend its portion in silence, and return its name."""
        name = self["core"].short_name(self.get(self.task, "scout").assignee or "scout")
        self.run_agent(self[name], self.get(self.task, name))
        assert self.cost
        return name


def test_healthy_night_uses_a_tasks_whole_budget(tmp_path: Path) -> None:
    night = Night("task", tmp_path)
    night.spend(*WORKERS)
    assert (night.cost, night.get(night.task, "scout").state) == (TOTAL, "failed")


@pytest.mark.parametrize("is_coordinator_lost", [False, True])
def test_replacement_does_not_spend_a_tasks_budget_again(
    tmp_path: Path, *, is_coordinator_lost: bool
) -> None:
    """FAILOVER-5."""
    night = Night("task", tmp_path)
    lost = {night.spend_unreported(), "scout" if is_coordinator_lost else ""}
    night.spend("core", *(name for name in WORKERS if name not in lost))
    assert TOTAL / 2 < night.cost <= TOTAL


@any_budget
@pytest.mark.parametrize("destination", ["second", "core"])
def test_move_from_a_live_coordinator_keeps_the_whole_budget(
    tmp_path: Path, kind: str, destination: str
) -> None:
    """FAILOVER-6: one share of the charter's budget stays for local agents."""
    night = Night(kind, tmp_path)
    night.spend_unreported()
    takeover.move_tasks(night["core"], "scout", destination)
    night.spend("core", *WORKERS)
    assert TOTAL * (7 / 8 if kind == "charter" else 1) <= night.cost <= TOTAL


@any_budget
def test_move_holds_the_part_of_a_silent_coordinator(tmp_path: Path, kind: str) -> None:
    """FAILOVER-6."""
    night = Night(kind, tmp_path)
    takeover.move_tasks(night["core"], "scout", "second")
    night.spend("core", *STANDBYS)
    assert TOTAL / 4 < night.cost <= TOTAL * (9 / 16 if kind == "charter" else 1 / 2)


@pytest.mark.parametrize("kind", ["task", "plan"])
def test_held_task_is_stalled_until_a_raise_or_a_report(tmp_path: Path, kind: str) -> None:
    """FAILOVER-6, PROGRESS-1."""
    night = Night(kind, tmp_path)
    core = night["core"]
    takeover.move_tasks(core, "scout", "second")
    night.spend("core", *STANDBYS, minutes=16)
    progress = assess_progress(core, night.get(night.task))
    assert (progress.state, progress.code) == ("stalled", "budget_held")
    assert ("--plan" in progress.remedy) == (kind == "plan")
    if kind == "plan":
        commands.retry_plan(core, night.task.id, 9)
    else:
        commands.submit_command(core, night.get(night.task), "retry", data={"budget": 9_000_000})
    night.spend("core", *STANDBYS, minutes=6)
    assert night.cost == 5_000_000
    night.spend("core", *WORKERS)
    assert night.cost == 9_000_000


def test_move_from_one_worker_does_not_duplicate_a_plans_budget(tmp_path: Path) -> None:
    """FAILOVER-6."""
    night = Night("plan", tmp_path, ['on = "scout"', 'on = "first"'])
    takeover.move_tasks(night["core"], "scout", "second")
    night.spend("core", *WORKERS)
    assert night.cost == TOTAL


def test_new_term_for_one_task_does_not_duplicate_the_standbys_parts(tmp_path: Path) -> None:
    """FAILOVER-6: the ranks return their parts, so they must not keep a task of the plan."""
    night = Night("plan", tmp_path, [SQUAD, SQUAD])
    core = night["core"]
    night.tick("core")
    with core.home.transaction():
        takeover.hand_over(core, [night.get(night.task)], night["second"].address)
    night.spend("core", *WORKERS)
    assert night.cost == TOTAL


def test_plan_that_shares_its_budget_with_a_local_task_cannot_leave(tmp_path: Path) -> None:
    night = Night("plan", tmp_path, ['on = "scout"', ""])
    with pytest.raises(UsageError):
        takeover.move_tasks(night["core"], "scout", "second")
    assert takeover.move_tasks(night["core"], "scout", "core")
