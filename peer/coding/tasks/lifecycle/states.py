"""Classify tasks by their stored state. The module `transitions` changes that state."""

from __future__ import annotations

from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.tasks import State

# In these states, a task needs a machine rather than its user.
ACTIVE_STATES: tuple[State, ...] = (
    "submitted",
    "waiting",
    "open",
    "running",
    "merging",
    "reviewing",
)
OPEN_STATES: tuple[State, ...] = (*ACTIVE_STATES, "scheduled", "needs_input", "review")


def is_unaccepted(task: Task) -> bool:
    """Return whether a task of the local peer has ended without its coordinator accepting it."""
    return task.is_replica and task.is_own and task.revision < 0 and task.is_finished


def is_ready(task: Task) -> bool:
    """Return whether a task is done, and the user has neither returned nor cancelled it since."""
    actions = {command.action for command in task.pending_commands}
    return task.state == "done" and actions.isdisjoint(("reject", "cancel"))
