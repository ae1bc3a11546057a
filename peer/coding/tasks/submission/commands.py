"""Carry out the user's commands on a task: tell, answer, accept, reject, retry, cancel and more.

`submit_command` applies a command at once if the local peer coordinates the task, and otherwise
sends it to the coordinator. Either way, `apply_command` makes the change.
"""

from __future__ import annotations

import re
from typing import Any

from peer.coding.tasks.budgets.limits import MAX_BUDGET_DOLLARS, to_micro_usd
from peer.coding.tasks.dispatch import assign, assignee
from peer.coding.tasks.lifecycle import kept_work, merge_state, transitions
from peer.coding.tasks.lifecycle.states import is_unaccepted
from peer.coding.tasks.policy import acceptance, permissions, user_review
from peer.coding.tasks.policy.confinement import runs_unconfined
from peer.coding.tasks.policy.forge_rights import restrict_for_command
from peer.coding.tasks.policy.provenance import get_calling_task
from peer.coding.tasks.storage.events import EventStore
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.sync import TaskSyncStore
from peer.coding.tasks.transfer import artifacts, submissions
from peer.coding.tasks.wire.task_messages import MAX_CHAT_MESSAGES
from peer.coding.tasks.wire.task_records import MergeQueueState
from peer.coding.tasks.wire.tasks import PLAN, Event
from peer.home.caller import format_author, get_agent_name, require_user
from peer.home.local_peer import LocalPeer
from peer.home.validation import validate_text
from peer.trust.governance.secret_screening import refuse_secrets
from peer.trust.members import is_own_machine
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import HumanNeededError, UsageError
from soma_protocol.messages import Attachment
from soma_protocol.records import replace
from soma_protocol.remote_text import RemoteText

_EVENTS: dict[str, Event] = {
    "answer": "answered",
    "accept": "accepted",
    "reject": "rejected",
    "retry": "retried",
    "cancel": "cancelled",
}
ACTIONS = (*_EVENTS, "tell", "rebase", "merged", "stop")
# These refer to what the user has seen of one attempt, and must not apply to a later one.
ATTEMPT_ACTIONS = ("answer", "accept", "reject", "merged")
# An agent may use these only on a task that runs in a sandbox.
STEERING_ACTIONS = ("tell", "answer", "retry")
_SPENDING_STATES = ("waiting", "open", "running", "reviewing")
_NOTE_ACTIONS = ("tell", "answer", "reject")


def submit_command(
    peer: LocalPeer, task: Task, action: str, text: str = "", data: dict[str, Any] | None = None
) -> Task:
    """Apply a user's command, or send it to the task's coordinator, and return the task.

    Args:
        peer: The local peer.
        task: The task.
        action: One of `ACTIONS`.
        text: The note, answer or reason.
        data: For `rebase`, `queue` is the dumped `MergeQueueState` with the new root, and for
            `merged` it is the one at the user's commit; `merged` is False after a reset, and
            `final` is True if a forge has merged the task, whatever its state. For
            `retry`, `baseline` is False to skip the baseline, and `budget` or `plan_budget` is a
            new limit in millionths of a dollar. With text from a forge, `forge` is the dumped
            `ForgeOrigin`. A command with the same `chat_message` is applied only once.

    Raises:
        UsageError: The command does not apply to the task, or the task belongs to another peer.
        HumanNeededError: The calling agent may not change or instruct this task.
    """
    files: tuple[Attachment, ...] = ()
    if action == "rebase" and task.is_replica and task.is_own:
        state = wire.trusted(MergeQueueState, (data or {})["queue"])
        files = artifacts.pack_rebase(peer, task, state)
    with peer.home.transaction():
        stage_command(peer, task, action, text, data, files=files)
    assign.sync_tasks(peer, [task])
    return peer.home[TaskStore].get_by_row_id(task.row_id)


def stage_command(
    peer: LocalPeer,
    task: Task,
    action: str,
    text: str = "",
    data: dict[str, Any] | None = None,
    *,
    files: tuple[Attachment, ...] = (),
) -> None:
    """Do what `submit_command` does inside a transaction, without delivering any message.

    `files` are the stored attachments that another coordinator needs for the command.
    """
    permissions.check_can_modify(peer, task, is_note=action == "tell")
    refuse_secrets(peer, text, "the text", is_public=peer.caller.is_agent)
    data = data or {}
    if action in ("accept", "reject"):
        require_user(peer.caller, f"{action} a result")
    if action in _NOTE_ACTIONS:
        text = validate_text(text)
    sender = _identify_sender(peer, task, action)
    if agent := get_agent_name(peer.caller):
        data = data | {"agent": agent}
        if action == "cancel" and get_calling_task(peer) is None:
            text = f"cancelled by {format_author(peer.name, agent)}" + (f": {text}" if text else "")
    task = peer.home[TaskStore].get_by_row_id(task.row_id)
    message_id = data.get("chat_message", "")
    if task.is_coordinated_here and not record_chat_message(peer, task, message_id):
        return
    if task.is_foreign and action in ("answer", "retry") and _acts_for_submitter(peer, task):
        apply_command(peer, task, action, text, data, sender)
        return
    if task.is_foreign:
        _apply_to_foreign_task(peer, task, action, text, sender)
        return
    _check_draft(peer, task, action)
    task = restrict_for_command(peer, task, data)
    _set_budgets(peer, task, data)
    user_review.record_command(peer, task, action)
    acceptance.record_command(peer, task, action)
    if task.is_coordinated_here:
        apply_command(peer, task, action, text, data, sender)
        if "queue" in data:  # The tasks continue from this commit if they move.
            peer.home[MergeQueueStore].set_submitted_state(
                wire.trusted(MergeQueueState, data["queue"])
            )
    elif is_unaccepted(task):
        _apply_to_unaccepted_task(peer, task, action)
    else:
        _queue_command(peer, task, action, text, data, files=files)


def _queue_command(
    peer: LocalPeer,
    task: Task,
    action: str,
    text: str,
    data: dict[str, Any],
    *,
    files: tuple[Attachment, ...],
) -> None:
    """Queue a command for another coordinator, and store the part that only the submitter knows."""
    _check_remote_command(peer, task, action, data)
    if action == "reject":  # The coordinator's record keeps the outcome of a finished attempt.
        peer.home[TaskStore].record_verdict(task, "rejected")
    if action == "merged":
        merge_state.mark_merged(peer, task, is_merged=data.get("merged") is not False)
    if "queue" in data:  # Later submissions and takeovers start from this commit.
        state = wire.trusted(MergeQueueState, data["queue"])
        path = peer.home[MergeQueueStore].get(state.id).path
        submissions.store_own_queue(peer, task.coordinator, state, path)
    submissions.queue_command(peer, task, action, text, data, files)
    for problem in peer.home.problems.list_open("denied_command"):
        if problem.subject == task.id[:8]:
            now_ms = peer.clock.wall_ms()
            peer.home.problems.resolve(problem.kind, now_ms, problem.subject, problem.author)


def _check_draft(peer: LocalPeer, task: Task, action: str) -> None:
    """Raise UsageError if a draft would be accepted without its tasks being added."""
    if (
        task.method == PLAN
        and action == "accept"
        and not peer.home[TaskStore].list_by_plan(task.id)
    ):
        raise UsageError(f"task {task.id[:8]} drafts a plan; use `peer task accept {task.id[:8]}`")


def _acts_for_submitter(peer: LocalPeer, task: Task) -> bool:
    """Return whether this peer coordinates a task of another machine of its user (ORDER-2)."""
    return task.is_coordinated_here and is_own_machine(peer, task.submitter)


def _apply_to_foreign_task(
    peer: LocalPeer, task: Task, action: str, text: str, sender: str
) -> None:
    """Let a machine's owner stop or advise another peer's task, but not decide about its result."""
    has_attempt = assignee.holds_attempt(peer, task)
    if action not in ("cancel", "tell") or (task.is_replica and not has_attempt):
        raise UsageError(
            f"task {task.id[:8]} belongs to {peer.short_name(task.submitter)}; only that peer can "
            f"{'change' if action in ('cancel', 'tell') else action} it"
        )
    if task.is_coordinated_here:
        reason = f"{peer.name} cancelled the task" + (f": {text}" if text else "")
        apply_command(peer, task, action, text if action == "tell" else reason, {}, sender)
    elif action == "cancel":
        transitions.end_assignment(peer, task, "decline", f"{peer.name} cancelled the task")
    else:
        peer.home[TaskStore].add_note(task, sender, text, peer.clock.wall_ms())


def _apply_to_unaccepted_task(peer: LocalPeer, task: Task, action: str) -> None:
    """Retry or dismiss a task that its coordinator refused or never got."""
    _check_state(task, action)
    if action == "retry":
        transitions.check_dependencies(task.method, peer.home[TaskStore].list_dependencies(task))
        submissions.resubmit_task(peer, task)
    elif action == "cancel":
        peer.home[TaskStore].set_replica_state(task, "cancelled", peer.clock.wall_ms())
        peer.home[TaskSyncStore].set_standbys(task.row_id, task.standbys)


def _check_remote_command(peer: LocalPeer, task: Task, action: str, data: dict[str, Any]) -> None:
    """Raise UsageError if a replica already shows that its coordinator would refuse a command."""
    if _only_changes_budget(task, action, data):
        return
    if action in _EVENTS and action == task.pending_action:
        raise UsageError(
            f"`{action}` was already sent for task {task.id[:8]}; wait until "
            f"{peer.short_name(task.coordinator)} has applied it"
        )
    if (task.state, action) == ("submitted", "reject"):  # The command follows the submission.
        task = task._replace(state=peer.home[TaskSyncStore].get_resume_state(task.row_id))
    # The state is about to change after these commands.
    is_changing = task.pending_action in _EVENTS and action not in ATTEMPT_ACTIONS
    if not is_changing and not (task.state == "submitted" and action == "cancel"):
        _check_state(task, action)


def _check_state(task: Task, action: str) -> None:
    """Raise UsageError if a command does not apply to a task in its current state."""
    short_id = task.id[:8]
    if merge_state.is_paused_by_baseline(task) and action in ("answer", "retry"):
        if action == "answer":
            raise UsageError(
                f"task {short_id} is waiting for the initial check to pass, not for an answer; "
                "commit a fix and run `peer task rebase`, or run "
                f"`peer task retry {short_id} --start-anyway`"
            )
    elif action in _EVENTS and not transitions.is_allowed(task, _EVENTS[action]):
        raise transitions.wrong_state_error(task, _EVENTS[action])
    elif action == "tell" and task.is_finished:
        remedy = f"restart it with `peer task retry {short_id}`"
        if merge_state.has_unmerged_commits(task):
            remedy = f"send it back with `peer task reject {short_id} TEXT`"
        elif task.state == "done":
            remedy = f"continue from its result with `peer do --after {short_id} TEXT`"
        raise UsageError(f"task {short_id} has finished, so no agent would read the note; {remedy}")


def apply_command(
    peer: LocalPeer, task: Task, action: str, text: str, data: dict[str, Any], sender: str
) -> None:
    """Apply a command to a task that the local peer coordinates, inside a transaction.

    Args:
        peer: The local peer.
        task: The task's current row.
        action: One of `ACTIONS`.
        text: The note, answer or reason.
        data: The command's further arguments, which may come from another peer.
        sender: The author of any note that the command adds, or "" for the local user.

    Raises:
        UsageError: The command does not apply to the task.
    """
    if _only_changes_budget(task, action, data):
        _record_command(peer, task, action, data, sender)
        _set_budgets(peer, task, data)
        return
    _check_state(task, action)
    _record_command(peer, task, action, data, sender)
    task = restrict_for_command(peer, task, data)
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    if action == "tell":
        store.add_note(task, sender, text, now_ms)
    elif action == "answer":
        kept_work.refuse_earlier_work(peer, task)
        store.apply_event(task, "answered", now_ms)
        store.add_note(task, sender, text, now_ms, task.question or "")
    elif action == "accept":
        transitions.apply_acceptance(peer, task)
    elif action == "reject":
        transitions.apply_rejection(peer, task, text)
        store.add_note(task, sender, f"Your result was rejected: {text}", now_ms)
    elif action == "retry":
        _retry_task(peer, task, data)
    elif action == "cancel":
        transitions.apply_cancellation(peer, task, text or "cancelled", "" if text else "stopped")
    elif action == "merged":
        is_merged = data.get("merged") is not False
        transitions.apply_merge(peer, task, is_merged=is_merged, is_final=data.get("final") is True)
    else:
        state = wire.validate(MergeQueueState, canonical.encode(data.get("queue", {})), "TEAM-70")
        if state.id != task.code.queue:
            raise UsageError(f"task {task.id[:8]} belongs to another branch")
        merge_state.rebase_queue(peer, state)


def _record_command(
    peer: LocalPeer, task: Task, action: str, data: dict[str, Any], sender: str
) -> None:
    """Add a command to a task's events, without its text."""
    kind, text = "command", f'gave the command "{action}"'
    if action == "merged" and data.get("merged") is False:
        kind, text = "unmerged", "no longer has it on the user's branch"
    elif action == "merged":
        kind, text = "merged", "reported it as merged"
    elif data.get("agent"):
        text += " through an agent"
    machine = sender.partition("/")[0] if "@" in sender else ""
    peer.home[EventStore].append(task, kind, text, peer.clock.wall_ms(), machine)
    peer.home[TaskSyncStore].raise_revision(task.row_id)


def _only_changes_budget(task: Task, action: str, data: dict[str, Any]) -> bool:
    has_budget = "budget" in data or "plan_budget" in data
    return action == "retry" and has_budget and task.state in _SPENDING_STATES


def _set_budgets(peer: LocalPeer, task: Task, data: dict[str, Any]) -> None:
    """Store the new budgets that a retry names."""
    store = peer.home[TaskStore]
    budget = data.get("budget")
    if isinstance(budget, int) and 0 <= budget <= limits.int_abs_max:
        store.update(task.row_id, options=replace(task.options, budget=budget))
    budget = data.get("plan_budget")
    if task.plan and isinstance(budget, int) and 0 <= budget <= limits.int_abs_max:
        store.set_plan_budget(task.plan, budget)


def _retry_task(peer: LocalPeer, task: Task, data: dict[str, Any]) -> None:
    """Requeue a task, and the tasks that failed only because of it."""
    store = peer.home[TaskStore]
    now_ms = peer.clock.wall_ms()
    skip_baseline = data.get("baseline") is False
    _set_budgets(peer, task, data)
    if merge_state.is_paused_by_baseline(task):
        merge_state.admit_task(peer, task, skip_baseline=skip_baseline)
        return
    transitions.check_dependencies(task.method, store.list_dependencies(task))
    if task.origin.wait_failure:
        raise UsageError(
            f"task {task.id[:8]} cannot start: {task.origin.wait_failure}",
            "retry that work, which queues this task too, or add a new task",
        )
    for revived in store.retry(task, now_ms):
        merge_state.admit_task(peer, revived, skip_baseline=skip_baseline)
    if cron := task.options.every:
        store.update(
            task.row_id,
            not_before_ms=transitions.next_occurrence_ms(peer, cron, now_ms),
            since_ms=now_ms,
        )


def record_chat_message(peer: LocalPeer, task: Task, message_id: str) -> bool:
    """Note a command's chat message, if any, in a transaction. Return False for a repetition."""
    message_ids = task.chat_messages.split()
    if message_id in message_ids:
        return False
    if re.fullmatch(r"[0-9a-f]{12}", message_id):
        latest = [*message_ids, message_id][-MAX_CHAT_MESSAGES:]
        peer.home[TaskStore].update(task.row_id, chat_messages=" ".join(latest))
    return True


def report_denied_command(peer: LocalPeer, task: Task, reason: str) -> None:
    """Tell the user that a command which was sent to a coordinator has had no effect."""
    short_id = task.id[:8]
    text = f"your command on task {short_id} was not applied: {reason[:300]}"
    peer.home.problems.open_or_update(
        "denied_command",
        "warn",
        RemoteText(text, task.coordinator) if task.coordinator else text,
        f"see its state with `peer task show {short_id}`",
        peer.clock.wall_ms(),
        task.id[:8],
    )


def _identify_sender(peer: LocalPeer, task: Task, action: str) -> str:
    """Return the sender of a command: a task's ID, `ADDRESS/AGENT`, or "" for the user.

    Raises:
        HumanNeededError: A connected agent wants to instruct a task that has the user's rights.
    """
    if parent := get_calling_task(peer):
        return parent.id[:8]
    if not (agent := get_agent_name(peer.caller)):
        return ""
    if action in STEERING_ACTIONS and runs_unconfined(peer, task):
        raise HumanNeededError(
            f"task {task.id[:8]} runs without a sandbox, so only its user may instruct it"
        )
    return format_author(peer.address, agent)


def cancel_plan(peer: LocalPeer, prefix: str, reason: str = "") -> list[Task]:
    """Cancel the unfinished and failed tasks of a plan, and return them.

    Args:
        peer: The local peer.
        prefix: The ID of any task of the plan, or a unique prefix of it.
        reason: An optional explanation to store with the tasks.

    Raises:
        UsageError: The task belongs to no plan, or nothing is left to cancel.
    """
    store = peer.home[TaskStore]
    with peer.home.transaction():
        cancelled = [
            task
            for task in _list_modifiable_tasks(peer, prefix)
            if task.state not in ("done", "cancelled") and task.pending_action != "cancel"
        ]
        # Dependents go first, because cancelling their dependency would mark them as failed.
        for task in reversed(cancelled):
            stage_command(peer, task, "cancel", reason)
    if not cancelled:
        raise UsageError("every task of this plan is already done or cancelled")
    assign.sync_tasks(peer, cancelled)
    return [store.get_by_row_id(task.row_id) for task in cancelled]


def validate_new_budget(peer: LocalPeer, dollars: float) -> int:
    """Return the budget of a retry in millionths of a dollar.

    Raises:
        UsageError: It is out of range.
        HumanNeededError: The caller is an agent.
    """
    if get_agent_name(peer.caller):
        raise HumanNeededError("only the user can change a budget; remove --budget")
    if not 0 <= dollars <= MAX_BUDGET_DOLLARS:
        raise UsageError(f"invalid budget {dollars}; use 0 to {MAX_BUDGET_DOLLARS} dollars")
    return to_micro_usd(dollars)


def retry_plan(peer: LocalPeer, prefix: str, budget: float | None = None) -> list[Task]:
    """Requeue the failed and cancelled tasks of a plan, and return them.

    Args:
        peer: The local peer.
        prefix: The ID of any task of the plan, or a unique prefix of it.
        budget: The plan's new budget in dollars, including the cost so far. Zero is no limit.

    Raises:
        UsageError: The task belongs to no plan, nothing can be retried, or a dependency outside the
            plan has failed.
        HumanNeededError: An agent wants to change the budget.
    """
    store = peer.home[TaskStore]
    data = {} if budget is None else {"plan_budget": validate_new_budget(peer, budget)}
    with peer.home.transaction():
        tasks = _list_modifiable_tasks(peer, prefix)
        retried = [task for task in tasks if _can_retry(task)]
        active = [task for task in tasks if _only_changes_budget(task, "retry", data)]
        for task in active:
            if task not in retried:
                stage_command(peer, task, "retry", data=data)
        if not retried and not active:
            raise UsageError("no task of this plan has failed or was cancelled")
        if budget is not None:
            store.set_plan_budget(tasks[0].plan or "", to_micro_usd(budget))
        retried_ids = {task.id for task in retried}
        for task in retried:
            current = store.get_by_row_id(task.row_id)
            predecessor_ids = {other.id for other in store.list_dependencies(task)}
            # A failed task is requeued with its dependency, also by a remote coordinator.
            is_revived = (
                task.state == "failed" and task.open_dependencies and predecessor_ids & retried_ids
            )
            if _can_retry(current) and not (task.is_replica and is_revived):
                stage_command(peer, current, "retry", data=data)
    retried = retried or active
    assign.sync_tasks(peer, retried)
    return [store.get_by_row_id(task.row_id) for task in retried]


def _can_retry(task: Task) -> bool:
    has_ended = task.state in ("failed", "cancelled") or task.pending_action == "cancel"
    return (has_ended or merge_state.is_paused_by_baseline(task)) and task.pending_action != "retry"


def _list_modifiable_tasks(peer: LocalPeer, prefix: str) -> list[Task]:
    """Return all tasks of a task's plan, after checking that the caller may modify them."""
    member = peer.home[TaskStore].get(prefix)
    # An accepted plan has the ID of the task that drafted it.
    tasks = peer.home[TaskStore].list_by_plan(member.plan or member.id)
    if not tasks or not (member.plan or member.is_own):
        raise UsageError(f"task {member.id[:8]} is not part of a plan; remove --plan")
    for task in tasks:
        permissions.check_can_modify(peer, task)
    return tasks
