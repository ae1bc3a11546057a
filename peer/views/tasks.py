"""Read-only summaries of tasks: list rows, details, daily totals and items that need attention."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import get_args

from peer.agents.selection.ranking import Candidate, get_run_engine
from peer.core.caller import format_author
from peer.core.labels import format_label, parse_label
from peer.core.local_peer import LocalPeer
from peer.core.lock import is_held
from peer.core.task_environment import slot_lock_name
from peer.core.task_paths import get_task_dir
from peer.core.text import Row, format_timestamp, one_line
from peer.git.user_repository import name_integration_branch
from peer.governance.squads import describe_squad
from peer.governance.trusted_peers import is_hidden_from_caller
from peer.storage import statistics
from peer.storage.tasks.rows import LOCAL_WORKERS, UNASSIGNED, AgentRun, Task
from peer.tasks.budgets.cluster import find_exhausted_reason
from peer.tasks.lifecycle import baselines
from peer.tasks.lifecycle.context_files import expand_note
from peer.tasks.lifecycle.evidence import derive_evidence, list_changed_tests, qualify_state
from peer.tasks.lifecycle.merge_records import is_reverted, is_stranded
from peer.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.tasks.lifecycle.methods import uses_agent
from peer.tasks.policy.permissions import is_approved
from peer.tasks.progress.assess import assess_progress
from peer.tasks.workspace.hints import list_task_hints, prepend_hints
from peer.terminal.state import is_attached
from peer.views import models
from peer.views.models import ActionItem, ActionKind, make_action_item
from peer.views.progress import summarize_incidents
from peer.views.questions import is_awaiting_user, list_task_questions
from peer.views.results import find_holders, is_on_peer_branch, list_open_results, needs_acceptance
from soma_protocol import DAY_MS, wire
from soma_protocol.errors import HumanNeededError
from soma_protocol.records import project, replace
from soma_protocol.task_messages import SharedMetadata
from soma_protocol.tasks import PLAN, Lifecycle, State

HIDDEN_STATES = ("done", "cancelled")  # `peer task list` omits these, unless they need the user.
MAX_LISTED_TASKS = 5  # Further tasks that need attention are summarized in one item.


def summarize_task(peer: LocalPeer, task: Task, details: Row | None = None) -> models.TaskSummary:
    """Convert a stored task to its API model.

    Args:
        peer: The local peer.
        task: The stored task.
        details: Additional values, which become the model's `details`.
    """
    if is_hidden_task(peer, task):
        raise HumanNeededError(
            f"task {task.id[:8]} is from an untrusted peer; only your user can see it, with `peer "
            f"task show {task.id[:8]}` in a terminal"
        )
    runs = peer.home.tasks.list_runs(task)
    attempts = peer.home.tasks.list_attempts(task)
    dependencies = peer.home.tasks.list_dependencies(task)
    is_waiting = task.state == "waiting"
    awaited = [other for other in dependencies if is_waiting and not other.is_finished]
    if task.state == "failed" and task.open_dependencies:
        awaited = [other for other in dependencies if other.state in ("failed", "cancelled")]
    is_asking = task.state == "needs_input" and not is_paused_by_baseline(task)
    has_start_time = task.state == "scheduled" or (is_waiting and task.not_before_ms)
    state, reason = get_displayed_state(peer, task)
    ran = _find_last_engine(runs)
    answers = (command.text for command in task.pending_commands if command.action == "answer")
    return models.TaskSummary(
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
        result=_get_visible_result(peer, task),
        evidence=derive_evidence(task),
        changed_tests=list_changed_tests(task),
        needs_acceptance=needs_acceptance(peer, task),
        held_by=tuple(other.id for other in find_holders(peer, [task])[task.id]),
        submitter=_name_peer(peer, task.submitter),
        submitted_by=format_author(_name_peer(peer, task.submitter), task.origin.agent),
        coordinator=_name_peer(peer, task.coordinator),
        worker=_name_peer(peer, attempts[-1].worker) if attempts else None,
        after=tuple(dependency.id for dependency in dependencies),
        commit=task.code.landed[-1] if task.code.landed else None,
        merged=task.is_merged and bool(task.code.landed) and not is_reverted(peer, task),
        reverted=is_reverted(peer, task),
        stranded=is_stranded(peer, task),
        pending_action=task.pending_action,
        pending_answer=next(answers, None),
        agent=str(ran or runs[-1].engine) if runs else None,
        engine=ran.engine if ran else None,
        model=(ran.model if ran else task.origin.model) or None,
        worker_models=None if ran else task.origin.worker_models,
        lacks=_list_lacks(task),
        lease_renewed_at=_get_last_renewal(peer, task),
        lifecycle=_get_agent_lifecycle(peer, task, runs),
        priority=task.priority,
        labels=tuple(map(format_label, task.options.labels)),
        added_at=format_timestamp(task.added_at),
        since=format_timestamp(task.since_ms),
        starts_at=format_timestamp(task.not_before_ms) if has_start_time else None,
        waits_for=tuple(other.id for other in awaited),
        awaiting_approval=bool(task.awaiting_approval) or peer.home.tasks.is_held_by_assignee(task),
        terminal=task.options.terminal,
        attached=task.state == "running" and is_attached(peer, task),
        tokens=sum(run.tokens for run in runs),
        cost=sum(run.micro_usd for run in runs) / 1_000_000,
        details=details or {},
        runner=_describe_runner(peer, task),
        is_own=task.is_own,
        is_claimed_by_user=task.assignee == peer.address,
        is_claimable=_is_claimable(task),
    )


def _list_lacks(task: Task) -> tuple[Row, ...]:
    """Combine the submitter's prediction with the report of the worker, which knows the engine."""
    reported = task.result_metadata.lacks
    expected = [lack for lack in task.origin.lacks if reported is None or lack.kind != "engine"]
    return tuple(map(wire.dump, dict.fromkeys([*expected, *(reported or ())])))


def _get_visible_result(peer: LocalPeer, task: Task) -> str | None:
    """Return a task's result. An agent gets no stored report, which may quote untrusted peers."""
    if task.result and task.method == "report" and peer.caller.is_agent:
        return "only the user can read this report; run `peer status report` instead"
    return task.result


def _find_last_engine(runs: list[AgentRun]) -> Candidate | None:
    return get_run_engine(runs[-1]) if runs else None


def describe_agent(peer: LocalPeer, task: Task) -> str | None:
    """Return the engine and model that last ran a task, and their peer if it is another one."""
    runs = peer.home.tasks.list_runs(task)
    if (ran := _find_last_engine(runs)) is None:
        return None
    worker = runs[-1].engine
    return f"{ran} on {peer.short_name(worker)}" if "@" in worker else str(ran)


def _name_peer(peer: LocalPeer, address: str) -> str:
    """Return the short name of a peer, given its address or "" for the local peer."""
    return peer.short_name(address or peer.address)


def list_tasks(peer: LocalPeer, everything: bool, label: str, limit: int) -> list[Task]:
    """Return the unfinished, failed and unmerged tasks, newest first.

    Args:
        peer: The local peer.
        everything: Whether to include all other tasks.
        label: If not empty, only tasks with this label are returned.
        limit: The maximum number of tasks.
    """
    states = [state for state in get_args(State) if everything or state not in HIDDEN_STATES]
    tasks = peer.home.tasks.list_by_state(states, parse_label(label), limit)
    if not everything:
        tasks += list_open_results(peer, label)
    tasks = [task for task in tasks if not is_hidden_task(peer, task)]
    return sorted(tasks, key=lambda task: -task.row_id)[:limit]


def is_hidden_task(peer: LocalPeer, task: Task) -> bool:
    """Return whether the caller is an agent, and an untrusted peer sent a task unapproved."""
    parties = (task.submitter, task.coordinator) if task.is_foreign else ()
    is_untrusted = any(is_hidden_from_caller(peer, address) for address in parties)
    return is_untrusted and not is_approved(peer, task)


def get_displayed_state(peer: LocalPeer, task: Task) -> tuple[State, str]:
    """Return the state to show for a task, and the reason for it.

    An assigned task is stored as running, but it waits while its worker holds it for approval.
    An open task waits while the cluster's budget lets no agent start, or no peer offers its engine.
    """
    if peer.home.tasks.is_held_by_assignee(task):
        name = peer.short_name(task.assignee or "")
        return "waiting", task.reason or f"has not started: {name} held it for an approval"
    if task.state == "open" and task.reason_code == "engine_missing":
        return "waiting", task.reason
    causes = (task.reason, task.not_before_ms, task.open_dependencies, task.awaiting_approval)
    if task.state == "waiting" and not any(causes) and task.code.needs_baseline:
        queue = peer.home.merge_queues.find(task.code.queue)
        if queue is not None and queue.state.baseline == "repairing":
            return "waiting", "waits for the repair of the failing check"
        return "waiting", "waits for the baseline check"
    is_open = task.state == "open" and task.assignee != peer.address
    reason = find_exhausted_reason(peer) if is_open else ""
    if reason and uses_agent(peer, task.method):
        return "waiting", reason
    return task.state, task.reason


def _get_agent_lifecycle(peer: LocalPeer, task: Task, runs: list[AgentRun]) -> Lifecycle | None:
    """Return the state of a task's latest local agent; `dead` if its slot lock is free."""
    # An address means another peer or a user, not a local agent.
    if not runs or task.is_finished or "@" in runs[-1].engine:
        return None
    run = runs[-1]
    # Only the run of another peer has these states.
    assert run.state != "lease-expired"
    assert run.state != "held"
    if run.ended_at or run.reason:
        return run.state
    is_current = task.slot is not None and run.attempt == task.attempt
    return (
        run.state if is_current and is_held(peer.folder, slot_lock_name(task.slot or 0)) else "dead"
    )


def _is_claimable(task: Task) -> bool:
    """Return whether the coordinator of another peer's task has only advertised it."""
    return task.state == "open" and task.is_foreign and task.is_replica and task.is_unassigned


def _describe_runner(peer: LocalPeer, task: Task) -> str:
    """Return a short label for the peer, user or engine that runs, will run or last ran a task."""
    options = task.options
    if task.assignee == peer.address:
        return "you"
    if _is_claimable(task):
        return "none"
    attempts = peer.home.tasks.list_attempts(task)
    is_pending = not attempts or task.state in ("submitted", "waiting", "open")
    if is_pending and not task.runs_here and (options.on or options.squad):
        return peer.short_name(options.on) or describe_squad(peer, options.squad)
    if attempts and attempts[-1].worker not in ("", peer.address):
        return peer.short_name(attempts[-1].worker)
    runs = peer.home.tasks.list_runs(task)
    engine = runs[-1].engine if runs else task.method
    if runs and "@" not in engine:
        return str(get_run_engine(runs[-1]))
    return "you" if engine == peer.address else peer.short_name(engine)


def _get_last_renewal(peer: LocalPeer, task: Task) -> str | None:
    """Return when the remote worker's heartbeat last renewed a task's lease, if it has."""
    if task.state != "running" or task.assignee in (LOCAL_WORKERS, UNASSIGNED, peer.address):
        return None
    neighbour = peer.home.neighbours.all().get(peer.short_name(task.assignee or ""))
    return (
        format_timestamp(neighbour.seen_wall_ms - (neighbour.delay_ms or 0))
        if neighbour and task.lease_id in neighbour.work
        else None
    )


def get_task_details(peer: LocalPeer, task: Task) -> Row:
    """Return a task's non-default options, attempts, check, notes and result metadata."""
    queue = peer.home.merge_queues.find(task.code.queue)
    # Only the submitter has the branch, and the field `commit` replaces the one in the metadata.
    shared = project(
        SharedMetadata,
        task.result_metadata,
        branch=None,
        commit=None,
        commit_message=None,
        lacks=None,
    )
    metadata = dict(sorted(wire.dump_changed(shared).items()))
    if queue is not None and is_on_peer_branch(peer, task) and not queue.state.snapshot:
        coordinator = _name_peer(peer, queue.coordinator)
        metadata["branch"] = name_integration_branch(coordinator, queue.state.target)
    return {
        "options": wire.dump_changed(task.options),
        "destination": describe_squad(peer, task.options.squad) if task.options.squad else None,
        "origin": wire.dump_changed(
            replace(task.origin, account="", model="", worker_models=None, lacks=())
        ),
        "failed_attempts": task.failed_attempts,
        "key": task.key,
        "attempts": _summarize_attempts(peer, task),
        "incidents": summarize_incidents(peer, [task]),
        "check": get_check_result(task),
        "can_repair": baselines.can_repair(peer, task),
        "notes": [
            {
                "at": format_timestamp(note.at),
                "from": format_author(peer.short_name(note.author), note.agent)
                if note.agent
                else note.sender,
                "text": expand_note(note),
                "delivered": bool(note.delivered) or (None if _is_delegated(task) else False),
            }
            for note in peer.home.tasks.list_notes(task)
        ],
        "result_metadata": metadata,
        "folder": get_task_dir(peer, task.id),
    }


def get_check_result(task: Task) -> Row | None:
    """Return the exit `status` and the `output` of a task's latest check, or None."""
    check = task.result_metadata.check
    return None if check is None else {"status": check.status, "output": check.output}


def _is_delegated(task: Task) -> bool:
    """Return whether another peer coordinates an own task, and so alone tracks its notes."""
    return task.is_replica and task.is_own


def _summarize_attempts(peer: LocalPeer, task: Task) -> list[Row]:
    runs = peer.home.tasks.list_runs(task)
    attempts = {attempt.attempt: attempt for attempt in peer.home.tasks.list_attempts(task)}
    choices = peer.home.tasks.get_choices(task)
    times = peer.home.tasks.get_attempt_times(task)
    return [
        {"attempt": number, "worker": _name_peer(peer, worker), "outcome": outcome}
        | {"choice": choices.get(number), "remote": worker not in ("", peer.address)}
        | {
            name: format_timestamp(time_ms) if time_ms else None
            for name, time_ms in zip(("started_at", "ended_at"), times[number], strict=True)
        }
        | _summarize_runs([run for run in runs if run.attempt == number])
        for number, worker, outcome in sorted(attempts.values())
    ]


def _summarize_runs(runs: list[AgentRun]) -> Row:
    """Return the agent and total usage of an attempt, which may have had no agent."""
    usage = {
        "tokens": sum(run.tokens for run in runs),
        "cost": sum(run.micro_usd for run in runs) / 1_000_000,
    }
    if not runs:
        return dict.fromkeys(("engine", "model", "session_id", "reason")) | usage
    last = runs[-1]
    engine, model = get_run_engine(last) or (last.engine, "")
    return usage | {
        "engine": engine,
        "model": model,
        "session_id": last.session_id,
        "reason": last.reason or None,
    }


def summarize_last_day(peer: LocalPeer) -> Row:
    """Return the task outcomes and usage of the last day, assignments and the user's work."""
    since_ms = peer.clock.wall_ms() - DAY_MS
    finished = peer.home.tasks.count_finished_since(since_ms)
    tokens, micro_usd = peer.home.tasks.sum_usage(since_ms)
    counts_by_assignee = Counter(
        peer.short_name(task.assignee or "") for task in peer.home.tasks.list_dispatched()
    )
    stopped = peer.home.tasks.list_by_state(("needs_input", "review"))
    states = Counter(task.state for task in stopped if is_awaiting_user(task))
    results = [task for task in list_open_results(peer) if not is_stranded(peer, task)]
    accepted = [task for task in results if not needs_acceptance(peer, task)]
    held_count = sum(map(bool, find_holders(peer, accepted).values()))
    return {
        "to_answer": states["needs_input"],
        "to_review": states["review"],
        "to_accept": len(results) - len(accepted),
        "held": held_count,
        "to_merge": len(accepted) - held_count,
        "done": finished.get("done", 0),
        "failed": finished.get("failed", 0),
        "tokens": tokens,
        "cost": micro_usd / 1_000_000,
        "by_assignee": dict(counts_by_assignee),
    }


def list_task_items(
    peer: LocalPeer, *, summarize: bool = True, select: Callable[[Task], bool] = is_awaiting_user
) -> list[ActionItem]:
    """Return the action items of tasks: questions, failures, reviews and unresponsive workers.

    A task that failed only because of a dependency is omitted, since it is retried with it.
    `select` chooses among the stopped tasks; a delegate passes those of its submitters.
    """
    items = list[ActionItem]()
    since_ms = 0
    for task in peer.home.tasks.list_by_state(("failed",)) + peer.home.tasks.list_by_state(
        ("review",)
    ):
        if not select(task):
            continue
        short_id = task.id[:8]
        title = one_line(task.text or task.method, 60)
        by_agent = f" ({agent})" if (agent := describe_agent(peer, task)) else ""
        kind: ActionKind = "review" if task.state == "review" else "failed_task"
        if task.state == "review" and task.method == PLAN:
            kind = "draft"
            text = f"task {short_id}{by_agent} has drafted a plan for you to review: {title}"
            remedy = f"read it with `peer task show {short_id}`, then accept, edit or reject it"
        elif task.state == "review":
            need = qualify_state(task, "needs your review")
            text = f"the result of task {short_id}{by_agent} {need}: {title}"
            remedy = (
                f"review it with `peer task show {short_id}`, then run `peer task accept "
                f"{short_id}` or `peer task reject {short_id} REASON`"
            )
        elif task.open_dependencies:
            continue
        else:
            text = f"task {short_id}{by_agent} failed: {title}: {one_line(task.reason, 100)}"
            remedy = (
                f"read the details with `peer task show {short_id}`, then retry it with `peer task "
                f"retry {short_id}` or dismiss it with `peer task cancel {short_id}`"
            )
            remedy = prepend_hints(peer, task, remedy)
        since_ms = task.since_ms
        items.append(make_action_item(peer, kind, short_id, text, remedy, since_ms))
    if summarize and (omitted_count := len(items) - MAX_LISTED_TASKS) > 1:
        text = f"{omitted_count} more tasks need your review or have failed"
        items[MAX_LISTED_TASKS:] = [
            make_action_item(
                peer, "more_tasks", "", text, "list them with `peer task list`", since_ms
            )
        ]
    return [
        *list_task_questions(peer, select),
        *_list_failed_baselines(peer, select),
        *items,
        *_list_expired_leases(peer),
    ]


def _list_failed_baselines(peer: LocalPeer, select: Callable[[Task], bool]) -> Iterator[ActionItem]:
    """Yield one item for each merge queue whose tasks wait because its baseline failed."""
    tasks_by_queue: dict[str | None, list[Task]] = {}
    for task in reversed(peer.home.tasks.list_by_state(("needs_input",))):
        if is_paused_by_baseline(task) and select(task):
            tasks_by_queue.setdefault(task.code.queue, []).append(task)
    for first, *others in tasks_by_queue.values():
        short_id = first.id[:8]
        subject = f"task {short_id} and {len(others)} more" if others else f"task {short_id}"
        text = f"{subject} cannot start: {one_line(first.reason, 140)}"
        steps = baselines.describe_remedy(peer, first).splitlines()
        remedy = "; ".join([f"read the output with `peer task show {short_id}`", *steps])
        remedy = prepend_hints(peer, first, remedy)
        yield make_action_item(peer, "failed_baseline", short_id, text, remedy, first.since_ms)


def _list_expired_leases(peer: LocalPeer) -> Iterator[ActionItem]:
    """Yield a warning for each lease that expired in the last day, with its task's state."""
    since_ms = peer.clock.wall_ms() - DAY_MS
    progress = {"done": "has finished it", "running": "is running it"}
    for row_id, address, expired_ms in statistics.list_expired_leases(peer.home.db, since_ms):
        task = peer.home.tasks.get_by_row_id(row_id)
        if task.is_foreign:
            continue
        if task.state in progress and not peer.home.tasks.is_held_by_assignee(task):
            runner = _describe_runner(peer, task)
            status = f"{runner} {progress[task.state]}"
        elif task.state in ("open", "waiting"):
            status = "the task has not been reassigned yet"
        else:
            status = f"the task is now {get_displayed_state(peer, task)[0]}"
        text = (
            f"the lease of {peer.short_name(address)} on task {task.id[:8]} expired, and {status}: "
            f"{one_line(task.text, 60)}"
        )
        remedy = f"see its history with `peer task show {task.id[:8]}`"
        yield make_action_item(peer, "expired_lease", task.id[:8], text, remedy, expired_ms, "warn")
