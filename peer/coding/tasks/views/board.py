"""Describe this machine's tasks as rows of the board, in the six states of requests.

A result is open work until it is merged, accepted or taken back, so only then is its row `done`.
Every tick compares the open rows with their listings. Nothing here may therefore run git or read
the finished tasks, and no text may change with the time alone.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from peer.agents.peers import open_host
from peer.agents.requests.kinds import (
    Need,
    RequestState,
    RequestSummary,
    Selection,
    Wait,
    format_time,
)
from peer.agents.turns.store import TurnStore
from peer.coding.tasks.lifecycle.evidence import derive_evidence, describe_evidence, qualify_state
from peer.coding.tasks.lifecycle.merge_records import find_pull_request, is_stranded
from peer.coding.tasks.lifecycle.merge_state import is_paused_by_baseline
from peer.coding.tasks.policy.provenance import may_show_task
from peer.coding.tasks.progress.assess import assess_tasks
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.views.results import (
    find_holders,
    is_unmerged,
    list_open_results,
    needs_acceptance,
)
from peer.coding.tasks.views.tasks import (
    describe_agent,
    get_displayed_state,
    is_hidden_task,
    name_peer,
)
from peer.coding.tasks.wire.tasks import SHELL
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.text import format_minute, one_line
from peer.knowledge.insights.team_work import extract_title
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import list_own_machines

_REASON_CHARS = 240
_SILENCE_CODES = ("failover", "no_tick", "outdated", "silent")  # Their reasons have a duration.
_SIDE_ACTIONS = ("tell", "merged")  # These leave the state as it is.
_REVISIONS_PER_TERM = 1 << 24


class _Status(NamedTuple):
    state: RequestState
    reason: str = ""
    needs: Need | None = None


def list_board_rows(viewer: LocalPeer, selection: Selection) -> list[RequestSummary]:
    """Return the rows of the selected tasks. An agent sees only those that it has started."""
    if not is_agent_home(viewer.home):
        tasks = [task for task in _select(viewer, selection) if not is_hidden_task(viewer, task)]
        return list(_describe_tasks(viewer, tasks))
    with open_host(viewer) as host:
        tasks = [task for task in _select(host, selection) if task.origin.turn_agent == viewer.name]
        # The name is not enough, because a removed agent may have had it.
        own = [task for task in tasks if viewer.home[TurnStore].find_cause("task", task.id)]
        return list(_describe_tasks(host, own))


def _select(host: LocalPeer, selection: Selection) -> list[Task]:
    store = host.home[TaskStore]
    if selection.prefixes:
        tasks = [task for prefix in selection.prefixes for task in store.list_by_prefix(prefix)]
    else:
        tasks = [*store.list_unsettled(), *list_open_results(host)]
        machines = {*map(host.full_address, list_own_machines(host))}
        coordinated = store.list_checkable_results(is_own=False)
        tasks += [task for task in coordinated if task.submitter in machines and is_unmerged(task)]
        tasks += [task for task in store.list_handoffs() if task.is_open_handoff]
        if selection.since_ms is not None:
            tasks += store.list_finished_since(selection.since_ms)
    return list({task.id: task for task in tasks}.values())


def _describe_tasks(host: LocalPeer, tasks: list[Task]) -> Iterator[RequestSummary]:
    store = host.home[TaskStore]
    unfinished = [task for task in tasks if not task.is_finished]
    progress = assess_tasks(host, unfinished)
    # One task of each repository is enough for the secrets in that.
    mask = open_detector(
        host, *unfinished, *{task.options.repo: task for task in tasks}.values()
    ).mask
    goals = [goal.id for goal in get_authorization(host).policy.goals]
    machines = {host.name, *list_own_machines(host)}
    for task in tasks:
        holder = name_peer(host, task.submitter)
        status = _derive_status(host, task, holder, is_users=holder in machines)
        if (assessed := progress.get(task.id)) and assessed.is_troubled:
            label = "stalled" if assessed.state == "stalled" else "it may be stalled"
            is_timed = assessed.code in _SILENCE_CODES
            cause = f"there is no news of {assessed.machine}" if is_timed else assessed.reason
            status = status._replace(reason=f"{label}: {cause}")
        if orders := [each for each in task.pending_commands if each.action not in _SIDE_ACTIONS]:
            reason = f"{name_peer(host, task.coordinator)} has yet to confirm `{orders[-1].action}`"
            status = _Status(status.state, reason)
        if holder not in machines:
            status = status._replace(needs=None)
        usage = store.sum_task_usage(task)
        is_coordinated_apart = task.coordinator != task.submitter and task.state != "submitted"
        yield RequestSummary(
            id=task.id,
            kind="task",
            holder=holder,
            agent=task.origin.turn_agent,
            sender=task.origin.turn_agent or holder,
            title=": ".join(
                filter(None, [task.name, extract_title(task.text or task.method, mask)])
            ),
            state=status.state,
            created_at=format_time(task.added_at),
            updated_at=format_time(task.since_ms),
            parent=task.cause if task.cause and store.exists(task.cause) else None,
            waiting_for=tuple(_list_waits(host, task)),
            reason=one_line(mask(status.reason), _REASON_CHARS),
            needs=status.needs,
            goal=next((label for label in task.options.labels if label in goals), None),
            priority=task.priority,
            cost=usage.micro_usd / 1e6,
            tokens=usage.tokens,
            has_unknown_cost=usage.charge > 0,
            labels=tuple(label for label in task.options.labels if mask(label) == label),
            attempt=task.attempt,
            coordinator=name_peer(host, task.coordinator) if is_coordinated_apart else "",
            is_private=has_private_title(task),
            is_cancelling=task.pending_action == "cancel" and task.state != "cancelled",
            version=_compute_version(task),
        )


def has_private_title(task: Task) -> bool:
    """Return whether a task is private, a subtask or a command, none of which is announced."""
    return task.options.private or bool(task.cause) or task.method == SHELL


def _compute_version(task: Task) -> int | None:
    """Return a number that orders the submitter's and the coordinator's views of a task."""
    if task.is_foreign and task.is_replica:
        return None  # A worker knows only its own attempt.
    is_shared = task.is_foreign or task.is_replica
    return task.term * _REVISIONS_PER_TERM + (task.revision + 1 if is_shared else 0)


def _derive_status(host: LocalPeer, task: Task, holder: str, *, is_users: bool) -> _Status:
    state, reason = get_displayed_state(host, task)
    # Agents and sessions read the board, also on other machines.
    reason = reason if reason and may_show_task(host, task) else ""
    if task.is_open_handoff and state in ("done", "cancelled"):
        return _Status("waiting", f"ready to be taken back on {holder}", "merge")
    if state == "done":
        return _describe_result(host, task, holder) if is_users else _Status("done")
    if state in ("cancelled", "moved"):
        return _Status("cancelled", reason)
    if state == "running":
        runner = describe_agent(host, task) or host.short_name(task.assignee or host.address)
        return _Status("running", f"run by {runner}")
    if state == "needs_input" and is_paused_by_baseline(task):
        return _Status("waiting", f"it cannot start: {reason}", "repair")
    person = "your" if is_users else "its submitter's"
    is_blocked = any(_list_waits(host, task))
    return {
        "submitted": _Status("queued", f"{name_peer(host, task.coordinator)} has yet to accept it"),
        "scheduled": _Status("waiting"),
        "waiting": _Status("waiting" if is_blocked else "queued", reason),
        "open": _Status("queued", reason),
        "merging": _Status("running", "checking"),
        "reviewing": _Status("running", "with its reviewer"),
        "needs_input": _Status("waiting", f"it needs {person} answer", "answer"),
        "review": _Status("waiting", qualify_state(task, f"it needs {person} review"), "review"),
        # A task that has failed with its dependency is retried with it.
        "failed": _Status("failed", reason, None if task.open_dependencies else "repair"),
    }[state]


def _describe_result(host: LocalPeer, task: Task, holder: str) -> _Status:
    """Return the status of a done task. Only its holder has the repository and the acceptances."""
    if task.is_foreign and task.is_replica:
        return _Status("done")
    if is_stranded(host, task):
        return _Status("waiting", f"it cannot be merged on {holder}", "review")
    needs_user = needs_acceptance(host, task)
    if needs_user and not is_unmerged(task):
        return _Status("waiting", qualify_state(task, f"ready to accept on {holder}"), "review")
    if not is_unmerged(task):
        return _Status("done", describe_evidence(kind) if (kind := derive_evidence(task)) else "")
    if needs_user:
        reason = qualify_state(task, f"ready to merge on {holder} once you accept it")
        return _Status("waiting", reason, "merge")
    if earlier := find_holders(host, [task])[task.id]:
        return _Status("waiting", f"its merge on {holder} waits for task {earlier[0].id[:8]}")
    if (pull_request := find_pull_request(host, task)) and not pull_request.is_behind:
        return _Status("waiting", "its pull request waits to be merged")
    return _Status("waiting", qualify_state(task, f"ready to merge on {holder}"), "merge")


def _list_waits(host: LocalPeer, task: Task) -> Iterator[Wait]:
    store, since = host.home[TaskStore], format_time(task.since_ms)
    if task.state == "scheduled":
        start = format_minute(format_time(task.not_before_ms))
        yield Wait("reminder", "", since, f"its start on {start} UTC")
    if task.is_finished:
        return
    if task.awaiting_approval or task.is_awaiting_access or store.is_held_by_assignee(task):
        yield Wait("approval", "", since, "an approval")
    for other in store.list_dependencies(task) if task.state == "waiting" else ():
        if not other.is_finished:
            yield Wait("task", other.id, since, "the end of a task")
    for each in task.origin.awaits:
        yield Wait(each.kind, each.id, since, f"the end of a {each.kind}")
