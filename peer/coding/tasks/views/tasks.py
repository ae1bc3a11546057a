"""Read-only summaries of tasks, as the rows of a list."""

from __future__ import annotations

import sys
from collections import Counter
from typing import get_args

from peer.coding.tasks.lifecycle.evidence import (
    derive_evidence,
    get_tests_passed,
    list_changed_tests,
    list_check_omissions,
)
from peer.coding.tasks.lifecycle.merge_records import (
    find_pull_request,
    is_stranded,
)
from peer.coding.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.coding.tasks.lifecycle.states import ACTIVE_STATES
from peer.coding.tasks.policy.provenance import may_show_task
from peer.coding.tasks.progress.assess import assess_progress, assess_tasks
from peer.coding.tasks.storage.rows import (
    AgentRun,
    Task,
    get_run_engine,
)
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.worker_files import slot_lock_name
from peer.coding.tasks.views.models import TaskSummary
from peer.coding.tasks.views.results import (
    find_holders,
    get_handoff_state,
    list_open_results,
    needs_acceptance,
)
from peer.coding.tasks.wire.tasks import Lifecycle, State
from peer.coding.tasks.workspace.hints import list_task_hints
from peer.engines.selection.candidate import Candidate
from peer.home.caller import format_author
from peer.home.local_peer import LocalPeer
from peer.home.lock import is_held
from peer.home.text import Row, format_timestamp
from peer.home.validation import format_label, parse_label
from peer.trust.governance.squads import describe_squad
from soma_protocol import wire
from soma_protocol.errors import HumanNeededError

HIDDEN_STATES = ("done", "cancelled")  # `peer task list` omits these, unless they need the user.
MAX_LISTED_TASKS = 5  # Further tasks that need attention are summarized in one item.


def _select_awaited(task: Task, dependencies: list[Task]) -> list[Task]:
    """Return the dependencies for which a task waits, or with which it has failed."""
    if task.state == "failed" and task.open_dependencies:
        return [other for other in dependencies if other.state in ("failed", "cancelled")]
    return [other for other in dependencies if task.state == "waiting" and not other.is_finished]


def summarize_task(peer: LocalPeer, task: Task, details: Row | None = None) -> TaskSummary:
    """Convert a stored task to its API model, with any additional values as its `details`."""
    require_visible_task(peer, task)
    runs = peer.home[TaskStore].list_runs(task)
    attempts = peer.home[TaskStore].list_attempts(task)
    dependencies = peer.home[TaskStore].list_dependencies(task)
    is_waiting = task.state == "waiting"
    awaited_ids = [each.id for each in task.origin.awaits]
    awaited = awaited_ids if is_waiting or task.state == "failed" else []
    is_asking = task.state == "needs_input" and not is_paused_by_baseline(task)
    has_start_time = task.state == "scheduled" or (is_waiting and task.not_before_ms)
    state, reason = get_displayed_state(peer, task)
    ran = _find_last_engine(runs)
    answers = (command.text for command in task.pending_commands if command.action == "answer")
    return TaskSummary(
        id=task.id,
        text=task.text,
        method=task.method,
        state=state,
        progress=assess_progress(peer, task),
        name=task.name,
        plan=task.plan,
        question=task.question if is_asking else None,
        reason=reason or None,
        reason_code=task.reason_code or None,
        hints=list_task_hints(peer, task),
        result=task.result,
        evidence=derive_evidence(task),
        tests_passed=get_tests_passed(task),
        not_checked=list_check_omissions([task]),
        changed_tests=list_changed_tests(task),
        needs_acceptance=needs_acceptance(peer, task),
        held_by=tuple(other.id for other in find_holders(peer, [task])[task.id]),
        submitter=name_peer(peer, task.submitter),
        submitted_by=format_author(name_peer(peer, task.submitter), task.origin.agent),
        coordinator=name_peer(peer, task.coordinator),
        worker=name_peer(peer, attempts[-1].worker) if attempts else None,
        after=(*(other.id for other in dependencies), *awaited_ids),
        commit=task.code.landed[-1] if task.code.landed else None,
        merged=task.is_merged and bool(task.code.landed),
        stranded=is_stranded(peer, task),
        handoff=get_handoff_state(task),
        pull_request=find_pull_request(peer, task),
        pending_action=task.pending_action,
        is_saving=task.is_saving,
        pending_answer=next(answers, None),
        agent=str(ran or runs[-1].engine) if runs else None,
        engine=ran.engine if ran else None,
        model=ran.model or None if ran else None,
        lacks=tuple(map(wire.dump, task.result_metadata.lacks or ())),
        lifecycle=_get_agent_lifecycle(peer, task, runs),
        priority=task.priority,
        labels=tuple(map(format_label, task.options.labels)),
        added_at=format_timestamp(task.added_at),
        since=format_timestamp(task.since_ms),
        starts_at=format_timestamp(task.not_before_ms) if has_start_time else None,
        waits_for=(*(other.id for other in _select_awaited(task, dependencies)), *awaited),
        awaiting_approval=bool(task.awaiting_approval)
        or peer.home[TaskStore].is_held_by_assignee(task),
        tokens=sum(run.tokens for run in runs),
        cost=sum(run.micro_usd for run in runs) / 1_000_000,
        details=details or {},
        runner=describe_runner(peer, task),
        is_own=task.is_own,
    )


def _find_last_engine(runs: list[AgentRun]) -> Candidate | None:
    return get_run_engine(runs[-1]) if runs else None


def describe_agent(peer: LocalPeer, task: Task) -> str | None:
    """Return the engine and model that last ran a task, and their peer if it is another one."""
    runs = peer.home[TaskStore].list_runs(task)
    if (ran := _find_last_engine(runs)) is None:
        return None
    worker = runs[-1].engine
    return f"{ran} on {peer.short_name(worker)}" if "@" in worker else str(ran)


def select_tasks(peer: LocalPeer, everything: bool, label: str, limit: int) -> list[Task]:
    """Return the unfinished, failed and unmerged tasks, newest first.

    Args:
        peer: The local peer.
        everything: Whether to include all other tasks.
        label: If not empty, only tasks with this label are returned.
        limit: The maximum number of tasks.
    """
    states = [state for state in get_args(State) if everything or state not in HIDDEN_STATES]
    tasks = peer.home[TaskStore].list_by_state(states, parse_label(label), limit)
    if not everything:
        tasks += list_open_results(peer, label)
        handoffs = [] if label else peer.home[TaskStore].list_handoffs()
        tasks += [task for task in handoffs if task.is_open_handoff and task not in tasks]
    tasks = [task for task in tasks if not is_hidden_task(peer, task)]
    return sorted(tasks, key=lambda task: -task.row_id)[:limit]


def count_tasks(peer: LocalPeer, everything: bool, label: str) -> int:
    """Return the number of tasks from which `select_tasks` chooses."""
    if everything:
        return sum(peer.home[TaskStore].count_by_state(parse_label(label)).values())
    return len(select_tasks(peer, False, label, sys.maxsize))


def count_displayed_states(peer: LocalPeer) -> dict[str, int]:
    """Count tasks as lists show them: as `stalled` or `unknown`, or else by displayed state."""
    store = peer.home[TaskStore]
    counts = Counter(store.count_by_state())
    tasks = store.list_by_state(ACTIVE_STATES)
    tasks += [task for task in store.list_open_replicas() if task.state not in ACTIVE_STATES]
    results = assess_tasks(peer, tasks)
    for task in tasks:
        progress = results[task.id]
        counts[task.state] -= 1
        counts[progress.state if progress.is_troubled else get_displayed_state(peer, task)[0]] += 1
    return dict(+counts)


def is_hidden_task(peer: LocalPeer, task: Task) -> bool:
    """Return whether the caller is an agent, and the policy keeps a task's texts from it."""
    return peer.caller.is_agent and not may_show_task(peer, task)


def require_visible_task(peer: LocalPeer, task: Task) -> None:
    """Raise `HumanNeededError` if `is_hidden_task` applies."""
    if is_hidden_task(peer, task):
        raise HumanNeededError(
            f"task {task.id[:8]} is from an untrusted peer; only your user can see it, with `peer "
            f"task show {task.id[:8]}` in a terminal"
        )


def get_displayed_state(peer: LocalPeer, task: Task) -> tuple[str, str]:
    """Return the state to show for a task, and the reason for it.

    An assigned task is stored as running, but it waits while its worker holds it for approval.
    An open task waits while no peer offers its engine.
    """
    if task.has_moved:
        return "moved", task.reason
    if peer.home[TaskStore].is_held_by_assignee(task):
        name = peer.short_name(task.assignee or "")
        return "waiting", task.reason or f"has not started: {name} held it for an approval"
    if task.state == "open" and task.reason_code == "engine_missing":
        return "waiting", task.reason
    causes = (task.reason, task.not_before_ms, task.open_dependencies, task.awaiting_approval)
    if task.state == "waiting" and not any(causes) and task.code.needs_baseline:
        return "waiting", "waits for the initial check"
    return task.state, task.reason


def _get_agent_lifecycle(peer: LocalPeer, task: Task, runs: list[AgentRun]) -> Lifecycle | None:
    """Return the state of a task's latest local agent; `dead` if its slot lock is free."""
    # An address means another peer, not a local agent.
    if not runs or task.is_finished or "@" in runs[-1].engine:
        return None
    run = runs[-1]
    # Only the run of another peer has this state.
    assert run.state != "held"
    if run.ended_at or run.reason:
        return run.state
    is_current = task.slot is not None and run.attempt == task.attempt
    return (
        run.state if is_current and is_held(peer.folder, slot_lock_name(task.slot or 0)) else "dead"
    )


def name_peer(peer: LocalPeer, address: str) -> str:
    """Return the short name of a peer, given its address or "" for the local peer."""
    return peer.short_name(address or peer.address)


def describe_runner(peer: LocalPeer, task: Task) -> str:
    """Return a short label for the peer or engine that runs, will run or last ran a task."""
    options = task.options
    attempts = peer.home[TaskStore].list_attempts(task)
    is_pending = not attempts or task.state in ("submitted", "waiting", "open")
    if is_pending and not task.runs_here and (options.on or options.squad):
        return peer.short_name(options.on) or describe_squad(peer, options.squad)
    if attempts and attempts[-1].worker not in ("", peer.address):
        return peer.short_name(attempts[-1].worker)
    runs = peer.home[TaskStore].list_runs(task)
    engine = runs[-1].engine if runs else task.method
    if runs and "@" not in engine:
        return str(get_run_engine(runs[-1]))
    return peer.short_name(engine)
