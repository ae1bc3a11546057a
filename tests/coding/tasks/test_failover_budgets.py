"""A coordinator counts the reported usage of all terms, and may spend the remainder."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import pytest

from peer.coding.tasks.budgets.limits import remaining_micro_usd
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.progress.start import assess_start
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.worker.agent_run import check_budget
from peer.coding.tasks.worker.loop import run_slot
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError
from tests.support.homes import tasks as homes
from tests.support.tasks.network import submit_plan_file
from tests.support.tasks.squad import STANDBYS, WORKERS, Squad

TOTAL = 8_000_000
SQUAD = 'squad = "dev"'

pytestmark = pytest.mark.integration  # Loading a plan runs git.
any_budget = pytest.mark.parametrize("kind", ["task", "plan"])


class Night(Squad):
    """Work with one kind of budget, whose agents spend all that they may and never finish."""

    def __init__(self, kind: str, folder: Path, targets: Sequence[str] = (SQUAD,)) -> None:
        super().__init__()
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
            self.charge(peer, task, remaining_micro_usd(peer, task))
        return outcome

    def charge(self, peer: LocalPeer, task: Task, amount: int) -> None:
        run_id = homes.start_run(peer, task, "mine", peer.clock.wall_ms())
        homes.set_run_usage(peer, run_id, 0, amount)
        self.cost += amount

    def end_attempts(self, outcome: AttemptOutcome, *names: str) -> None:
        """Let the assigned agents spend a little, and deliver their reports."""

        def run(peer: LocalPeer, task: Task) -> AttemptOutcome:
            self.charge(peer, task, 300_000)
            return outcome

        before = self.cost
        for name in names:
            run_slot(self[name], 0, run)
        assert self.cost > before
        self.tick(*names, minutes=3)

    def spend(self, *names: str) -> None:
        """Run until the task ends. Interrupted attempts are retried with a growing delay."""
        for _ in range(90):
            self.tick(*names)
            for name in names:
                run_slot(self[name], 0, self.run_agent)
            if self.get(self.task, names[0]).state == "failed":
                return

    def spend_unreported(self) -> str:
        """Let the assigned worker spend its portion in silence, and return its name."""
        name = self["core"].short_name(self.get(self.task, "scout").assignee or "scout")
        self.run_agent(self[name], self.get(self.task, name))
        assert self.cost
        return name


@any_budget
def test_start_warns_that_each_side_may_spend_the_budget(tmp_path: Path, kind: str) -> None:
    assert assess_start(Night(kind, tmp_path)["core"]).budget_warning


def test_start_does_not_warn_without_a_budget_or_a_second_coordinator() -> None:
    squad = Squad()
    squad.submit("paint")
    squad.submit("sweep", squad="", on="scout", budget=TOTAL)
    assert not assess_start(squad["core"]).budget_warning


@any_budget
def test_first_coordinator_counts_all_usage_once_in_a_later_term(tmp_path: Path, kind: str) -> None:
    """FAILOVER-5."""
    night = Night(kind, tmp_path)
    night.end_attempts(AttemptOutcome(error="crashed"), *WORKERS)
    night.tick(*STANDBYS, minutes=10)
    night.end_attempts(AttemptOutcome(error="crashed"), *STANDBYS)
    night.tick(*WORKERS, minutes=2)
    night.tick("scout", "core", minutes=15)
    task = night.get(night.task, "scout")
    assert (task.is_coordinated_here, task.has_failed_over) == (True, True)
    night.spend("scout")
    assert night.cost == TOTAL


@pytest.mark.parametrize(("kind", "is_coordinator_lost"), [("plan", False), ("task", True)])
def test_portion_of_a_dead_worker_is_not_held_back(
    tmp_path: Path, kind: str, *, is_coordinator_lost: bool
) -> None:
    """FAILOVER-5."""
    night = Night(kind, tmp_path)
    lost = {night.spend_unreported(), "scout" if is_coordinator_lost else ""}
    unreported = night.cost
    night.spend("core", *(name for name in WORKERS if name not in lost))
    assert night.cost == unreported + TOTAL


def test_late_usage_reaches_the_standby_while_the_submitter_sleeps(tmp_path: Path) -> None:
    """FAILOVER-5."""
    night = Night("plan", tmp_path)
    night.end_attempts(AttemptOutcome(error="crashed"), "first")  # Only scout gets the report.
    night.tick("core", "second", minutes=12)
    night.tick("first", "second", minutes=3)
    night.spend("second", "scout")
    assert night.cost == TOTAL


@pytest.mark.parametrize(("kind", "destination"), [("plan", "second"), ("task", "core")])
def test_move_from_a_live_coordinator_keeps_the_whole_budget(
    tmp_path: Path, kind: str, destination: str
) -> None:
    """FAILOVER-5."""
    night = Night(kind, tmp_path)
    night.spend_unreported()
    takeover.move_tasks(night["core"], "scout", destination)
    night.spend("core", *WORKERS)
    assert night.cost == TOTAL


def test_move_from_one_worker_does_not_duplicate_a_plans_budget(tmp_path: Path) -> None:
    """FAILOVER-5."""
    night = Night("plan", tmp_path, ['on = "scout"', 'on = "first"'])
    takeover.move_tasks(night["core"], "scout", "second")
    night.spend("core", *WORKERS)
    assert night.cost == TOTAL


def test_new_term_for_one_task_does_not_duplicate_a_plans_budget(tmp_path: Path) -> None:
    """FAILOVER-5: the former coordinator must not keep a task of the plan."""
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
