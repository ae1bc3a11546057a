"""Summarize autonomy: its budget, the tasks that it started, and what keeps it from working."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.selection.login_exposure import find_login_refusal, format_opt_in
from peer.agents.selection.ranking import parse_candidates
from peer.agents.selection.status import list_installed_engines
from peer.autonomy import brain
from peer.autonomy.votes import parse_vote
from peer.core.autonomy import get_autonomy_repository, get_daily_budget, is_autonomous
from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel, format_timestamp, one_line
from peer.git.user_repository import UserRepository
from peer.governance.authorization import get_authorization
from peer.governance.policy import evaluate_run_policy
from peer.governance.squads import describe_squad, list_own_squads
from peer.sandbox.probe import SANDBOX_REMEDY
from peer.scheduling.select import find_tick_runner
from peer.storage.tasks.options import TaskOptions, TaskOrigin
from peer.storage.tasks.rows import Task
from peer.tasks.budgets import daily
from peer.tasks.lifecycle.states import OPEN_STATES
from peer.tasks.policy import confinement
from peer.voting.electorate import get_votable_keys
from soma_protocol import DAY_MS
from soma_protocol.errors import UsageError
from soma_protocol.records import record
from soma_protocol.tasks import AGENT, FINISHED_STATES, THINK

_MICRO_USD_PER_DOLLAR = 1_000_000


@record
class AutonomousRun(JsonModel):
    """A task that autonomy started.

    Attributes:
        kind: `plan`, `goal`, `answer` or `vote`.
        text: The task's description.
        outcome: The start of its result, or the reason for its state. Both texts are untrusted.
            For a finished vote, it is `yes`, `no` or `abstain`.
        worker: The peer that made its latest attempt, or "" if there was none.
        at: The time at which it was added.
        cost: Its cost within the period, in dollars.
    """

    id: str
    kind: str
    state: str
    text: str
    outcome: str
    worker: str
    at: str
    cost: float


@record
class MissingRequirement(JsonModel):
    """Something without which autonomy can do nothing, or only a part of its work.

    Attributes:
        name: `member`, `halt`, `steward`, `charter`, `engine`, `sandbox`, `schedule`, `goal` or
            `repository`.
        text: The problem.
        remedy: The fix.
    """

    name: str
    text: str
    remedy: str


@record
class AutonomyStatus(JsonModel):
    """The state of a peer's autonomy. Amounts are in dollars.

    Attributes:
        budget: The limit for any 24 hours.
        spent: The cost of the last 24 hours.
        reserved: The amount that running attempts may still spend.
        repository: The repository in which tasks for goals work, if any.
        runs_on: The labels of `squads` for the user.
        squads: The squads to whose members the peer can give tasks.
        votable: The keys on which the stewards allow votes.
        missing: The unmet requirements.
        runs: The unfinished tasks and those of the requested period, oldest first.
    """

    peer: str
    enabled: bool
    budget: float
    spent: float
    reserved: float
    repository: str | None
    goals: tuple[str, ...]
    runs_on: tuple[str, ...]
    squads: tuple[str, ...]
    votable: tuple[str, ...]
    missing: tuple[MissingRequirement, ...]
    runs: tuple[AutonomousRun, ...]


def describe_autonomy(peer: LocalPeer, period_ms: int = DAY_MS) -> AutonomyStatus:
    """Return the state of a peer's autonomy, with the tasks of the last `period_ms`."""
    spending = daily.compute_spending(peer)
    return AutonomyStatus(
        peer=peer.name,
        enabled=is_autonomous(peer),
        budget=get_daily_budget(peer) / _MICRO_USD_PER_DOLLAR,
        spent=spending.spent / _MICRO_USD_PER_DOLLAR,
        reserved=spending.reserved / _MICRO_USD_PER_DOLLAR,
        repository=get_autonomy_repository(peer) or None,
        goals=tuple(brain.load_goals(peer)),
        runs_on=tuple(describe_squad(peer, squad) for squad in list_own_squads(peer)),
        squads=list_own_squads(peer),
        votable=tuple(get_votable_keys(peer)),
        missing=(*_list_missing_permissions(peer), *_list_missing_resources(peer)),
        runs=tuple(_list_runs(peer, peer.clock.wall_ms() - period_ms)),
    )


def _list_runs(peer: LocalPeer, since_ms: int) -> Iterator[AutonomousRun]:
    store = peer.home.tasks
    costs = daily.sum_costs(peer, since_ms)
    for task in reversed(store.list_by_state((*OPEN_STATES, *FINISHED_STATES))):
        is_recent = task.since_ms >= since_ms or task.row_id in costs or not task.is_finished
        if not is_recent or not task.is_autonomous:
            continue
        attempts = store.list_attempts(task) if store.list_runs(task) else []
        yield AutonomousRun(
            id=task.id,
            kind=_classify_task(task),
            state=task.state,
            text=task.text,
            outcome=_describe_outcome(task),
            worker=peer.short_name(attempts[-1].worker or peer.address) if attempts else "",
            at=format_timestamp(task.added_at),
            cost=costs.get(task.row_id, 0) / _MICRO_USD_PER_DOLLAR,
        )


def _describe_outcome(task: Task) -> str:
    """Return a task's result or reason. For a vote, it is the choice that the result counts as."""
    if task.origin.proposal_id and task.state == "done":
        return parse_vote(task.result or "")
    return one_line(task.reason or task.result or "", 300)


def _classify_task(task: Task) -> str:
    if task.origin.is_reply:
        return "vote" if task.origin.proposal_id else "answer"
    return "plan" if task.method == THINK else "goal"


def _list_missing_permissions(peer: LocalPeer) -> Iterator[MissingRequirement]:
    """Yield the obstacles that come from the peer's role or from the stewards."""
    authorization = get_authorization(peer)
    if authorization.member is None:
        yield MissingRequirement(
            name="member",
            text=f"{peer.name} is not a member",
            remedy=f"ask a steward to run `peer member admit {peer.name}`",
        )
    if authorization.halted:
        yield MissingRequirement(
            name="halt",
            text=f"{peer.name} is halted, so nothing runs",
            remedy="ask a steward to run `peer resume`",
        )
    decision = evaluate_run_policy(peer, (AGENT, THINK))
    if decision.verdict in ("approve", "forbidden"):
        yield MissingRequirement(
            name="charter",
            text=decision.rule,
            remedy="ask a steward to change the rule that `peer charter show` lists",
        )


def _list_missing_resources(peer: LocalPeer) -> Iterator[MissingRequirement]:
    """Yield the obstacles that the user can remove."""
    candidates = parse_candidates(peer.settings.work.normal)
    installed = list_installed_engines(peer, [name for name, _ in candidates])
    if not installed:
        yield MissingRequirement(
            name="engine",
            text="no engine of the setting work.normal is installed, so nothing runs",
            remedy="see `peer agent list` for instructions",
        )
    elif all(
        find_login_refusal(peer, name, model, is_own_task=False, is_confined=True)
        for name, model in candidates
        if name in installed
    ):
        yield MissingRequirement(
            name="engine",
            text=f"{installed[0]} runs no tasks for goals, because they could read its login",
            remedy=f"to accept that, run `{format_opt_in(peer, installed[:1])}`",
        )
    if not brain.load_goals(peer):
        yield MissingRequirement(
            name="goal",
            text="there is no goal to pursue",
            remedy="a steward can add one with `peer charter goal add ID TEXT`",
        )
    if path := get_autonomy_repository(peer):
        try:
            UserRepository(path)
        except UsageError as error:
            remedy = "choose another repository with `peer autonomy on --repo DIR`"
            yield MissingRequirement(name="repository", text=str(error), remedy=remedy)
    if peer.folder is None:
        return
    if (
        confinement.select_sandbox_mode(
            peer, TaskOptions(), TaskOrigin(by_agent=True), trusted=False
        )
        != "on"
    ):
        yield MissingRequirement(
            name="sandbox",
            text="there is no sandbox, so tasks for goals cannot run commands",
            remedy=SANDBOX_REMEDY,
        )
    if find_tick_runner(peer.folder, peer.identity) is None:
        yield MissingRequirement(
            name="schedule",
            text="no schedule is installed, so work starts only when the peer syncs",
            remedy="run `peer connect cron`, or keep `peer run` running",
        )
