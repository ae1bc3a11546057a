"""An agent's task has at most the agent's rights, and stops with the agent."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from peer import Turn
from peer.agents.runner.control import cancel_turn
from peer.agents.turns.limits import compute_remaining_budget, pause_agent, resume_agent
from peer.coding.tasks.dispatch.candidates import list_candidates
from peer.coding.tasks.equipment.selection import may_use_personal_files
from peer.coding.tasks.lifecycle.context_files import format_charter
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.policy.permissions import check_calling_task
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.turns.task_records import list_hidden_directories
from peer.coding.tasks.turns.tasks import add_task
from peer.coding.tasks.worker.attempt import Attempt
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.prompt import build_prompt
from peer.home.agent_facts import HOST_FILE
from peer.home.local_peer import LocalPeer
from peer.membership.stewards.charter_toml import CharterDraft
from peer.membership.stewards.charters import add_goal, sign_draft
from peer.membership.stewards.delegation import revoke_keys
from peer.membership.stewards.halts import sign_halt, sign_resume
from peer.trust.governance.refresh import read_local_documents
from soma_protocol import DAY_MS
from soma_protocol.errors import HumanNeededError
from soma_protocol.governance.documents import Budget
from tests.agents.conftest import make_team
from tests.support.homes import tasks as homes
from tests.support.tasks import submit
from tests.support.tasks.lessons import finish_tasks, list_lessons
from tests.support.tasks.network import run_ready_tasks
from tests.support.turns import OWNER, Team

__all__ = ["make_team"]

pytestmark = pytest.mark.costly

AGENT = "books"
ADDRESS = f"{AGENT}@lab.eu"
TEXT = "Count the invoices"
Change = Callable[[Team], object]


def delegate(turn: Turn) -> None:
    if turn.messages:
        add_task(turn.peer.local, TEXT)


@pytest.fixture
def team(make_team) -> Team:
    """Return a team whose agent waits for one task."""
    team: Team = make_team(books=delegate, sales=lambda turn: None)
    team.configure(AGENT, function="", engines=("ollama:small", "codex:mini"))
    team.api().send(AGENT, "Do the books.")
    team.run()
    return team


def get_task(team: Team) -> Task:
    [task] = homes.list_agent_tasks(team[OWNER], AGENT)
    return task


def test_task_cannot_act_as_the_host(team: Team) -> None:
    """TEAM-80."""
    host, task = team[OWNER], get_task(team)
    with pytest.raises(HumanNeededError):
        check_calling_task(host, f"{task.id}:1")
    with pytest.raises(HumanNeededError):
        submit.add_task(host, "Send the figures.", parent=task)
    assert not may_use_personal_files(host, task)


def test_task_publishes_nothing(team: Team) -> None:
    """TEAM-80."""
    team.run()
    assert TEXT not in str(homes.get_neighbours(team["sales"]))
    finish_tasks(team[OWNER])
    team.run()
    assert (get_task(team).state, list_lessons(team[OWNER])) == ("done", [])


def test_task_gets_none_of_the_hosts_insights(team: Team) -> None:
    """TEAM-80."""
    host = team[OWNER]
    team.api().share("Count the invoices with the password of the safe.")
    team.run()
    for task, is_shown in ((get_task(team), False), (submit.add_task(host, TEXT), True)):
        attempt = Attempt(host, task, None, lambda line: None)
        attempt.sandbox_mode = "on"
        Path(attempt.folder).mkdir(parents=True, exist_ok=True)
        assert ("of the safe" in build_prompt(attempt, None)) == is_shown


def test_task_has_the_engines_and_the_charter_of_its_agent(team: Team) -> None:
    """TEAM-80."""
    host, task = team[OWNER], get_task(team)
    candidates = list_candidates(host, task.options, task.origin, failed_attempts=2)
    assert candidates == [("ollama", "small"), ("codex", "mini")]
    add_goal(team.network.signing(), ADDRESS, "tidy", "Keep the ledger tidy")
    add_goal(team.network.signing(), host.address, "sell", "Sell the shop")
    read_local_documents(host)
    charter = format_charter(host, task)
    assert ("ledger" in charter, "Sell" in charter) == (True, False)


def test_task_cannot_read_the_directories_of_other_agents(team: Team) -> None:
    """TEAM-80."""
    host = team[OWNER]
    assert list_hidden_directories(host, [get_task(team)]) == (str(team.network.base / "sales"),)
    assert not list_hidden_directories(host, [submit.add_task(host, "Paint the fence")])


def test_cost_of_a_task_counts_against_the_agents_charter(team: Team) -> None:
    host = team[OWNER]
    budget = Budget(resource="money", amount=1_000_000, window_ms=DAY_MS)
    sign_draft(team.network.signing(), ADDRESS, CharterDraft(budgets=(budget,)))
    team.run()
    run = homes.start_run(host, get_task(team), "stub", team.clock.wall_ms())
    homes.set_run_usage(host, run, 1, 400_000)
    assert compute_remaining_budget(team[AGENT]) == 600_000


def interrupt_attempt(team: Team, change: Change) -> None:
    """Apply a change while the task runs, which must end the attempt."""

    def run(peer: LocalPeer, task: Task) -> AttemptOutcome:
        attempt = Attempt(peer, task, None, lambda line: None)
        Path(attempt.folder).mkdir(parents=True, exist_ok=True)
        team.clock.advance(2_000)
        assert attempt.check_interrupt() is None
        change(team)
        team.clock.advance(2_000)
        outcome = attempt.check_interrupt()
        assert outcome is not None
        return outcome

    assert run_slot(team[OWNER], 0, run) == 1


def prevent_attempt(team: Team, change: Change) -> None:
    change(team)
    assert run_ready_tasks(team[OWNER]) == []


def tick_host(team: Team, change: Change) -> None:
    change(team)
    team.network.tick(OWNER)


SLOW_PREVENTION = pytest.param(prevent_attempt, marks=pytest.mark.slow)
SLOW_INTERRUPTION = pytest.param(interrupt_attempt, marks=pytest.mark.slow)
HOLDS: dict[str, tuple[Change, Change]] = {
    "pause": (lambda team: pause_agent(team[AGENT]), lambda team: resume_agent(team[AGENT])),
    "halt": (
        lambda team: sign_halt(team.network.signing(), ADDRESS, "stop"),
        lambda team: sign_resume(team.network.signing(), ADDRESS),
    ),
    "budget": (
        lambda team: team.configure(AGENT, budget_micro_usd=0),
        lambda team: team.configure(AGENT),
    ),
}


@pytest.mark.parametrize("apply", [interrupt_attempt, SLOW_PREVENTION])
@pytest.mark.parametrize("name", HOLDS)
def test_task_waits_while_its_agent_is_stopped(team: Team, name: str, apply) -> None:
    """TEAM-81."""
    host = team[OWNER]
    stop, resume = HOLDS[name]
    apply(team, stop)
    team.run()
    assert (run_ready_tasks(host), get_task(team).failed_attempts) == ([], 0)
    assert not homes.has_active_task(host), "it must not keep the machine awake"
    resume(team)
    team.run()
    assert run_ready_tasks(host) == [TEXT]


def revoke(team: Team) -> None:
    revoke_keys(team.network.signing(), [team[AGENT].signer.key], "lab.eu", "stolen")


ENDS: dict[str, Change] = {
    "cancel": lambda team: cancel_turn(team[AGENT]),
    "revoke": revoke,
    "remove": lambda team: Path(team.network.folder(AGENT), HOST_FILE).unlink(),
}


@pytest.mark.parametrize("apply", [SLOW_INTERRUPTION, prevent_attempt, tick_host])
@pytest.mark.parametrize("name", ENDS)
def test_task_is_cancelled_with_its_agent_or_its_request(team: Team, name: str, apply) -> None:
    """TEAM-81."""
    apply(team, ENDS[name])
    assert get_task(team).state == "cancelled"
