"""Classify and describe the state of a task for the dashboard."""

from __future__ import annotations

from peer.extensions.tasks.views.models import TaskSummary

_PHASE_LABELS = {
    "submitted": "not accepted yet",
    "merging": "being checked",
    "reviewing": "with its reviewer",
    "review": "waiting for your review",
    "needs_input": "waiting for your answer",
    "baseline": "initial check failed",
    "foreign": "with its submitter",
    "unmerged": "ready to merge",
    "pull_request": "published",
    "open": "queued",
}


def classify_task(task: TaskSummary) -> str:
    """Return a task's phase, which decides its label, its section in the list and its buttons.

    Returns:
        `pending` if the coordinator has not confirmed a command that changes the task, `foreign`
        if it waits for another user, `baseline` if its baseline failed, `unmerged` or `merged` if
        it is done and has a commit, `unaccepted` if it has none and needs acceptance,
        `pull_request` if it is to be merged through one, and otherwise its state.
    """
    if task.pending_answer or task.pending_action not in (None, "tell", "merged"):
        return "pending"
    if not task.is_own and (task.is_unmerged or task.state in ("needs_input", "review")):
        return "foreign"
    if task.state == "needs_input" and task.question is None:
        return "baseline"
    if task.reverted:
        return "reverted"
    if task.awaited_pull_request:
        return "unaccepted" if task.needs_acceptance else "pull_request"
    if task.state == "done" and task.commit:
        return "merged" if task.merged else "unmerged"
    return "unaccepted" if task.needs_acceptance else task.state


def describe_state(task: TaskSummary) -> str:
    """Describe a task's state in a few words, such as "waiting for your review"."""
    if task.progress.is_troubled and not task.awaiting_approval:
        return "stalled" if task.progress.state == "stalled" else "progress unknown"
    phase = "stranded" if task.stranded else classify_task(task)
    if phase == "pending":
        return f"“{task.pending_action}” sent"
    if task.needs_acceptance:
        return "awaiting acceptance"
    if task.pull_request and task.pull_request.is_behind and phase == "pull_request":
        return "not published yet"
    if task.held_by and phase == "unmerged":
        return "held by an earlier task"
    if task.awaiting_approval and phase == "waiting":
        return "waiting for approval"
    return _PHASE_LABELS.get(phase, phase)
