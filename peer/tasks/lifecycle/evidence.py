"""Derive how far a result can be trusted from the recorded facts about its checks.

Every view takes its wording from this module. An agent's own account of its work is not evidence.
"""

from __future__ import annotations

from typing import Literal

from peer.storage.tasks.rows import Task

Evidence = Literal["checked", "unchecked", "flaky", "tests_changed", "no_change"]

_DESCRIPTIONS: dict[Evidence, str] = {
    "checked": "checked",
    "unchecked": "unchecked",
    "flaky": "passed only on repeat",
    "tests_changed": "passed only with its own changes to the tests",
    "no_change": "no change needed, according to its agent",
}


def derive_evidence(task: Task) -> Evidence | None:
    """Return the evidence for a task's result.

    Returns:
        None if the task has no result yet, or if there is nothing to check: it is a plan or a
        review, or it has neither a repository nor a check.
    """
    if task.state not in ("done", "review", "reviewing") or task.discards_changes:
        return None
    if not (task.code.queue or task.options.check):
        return None
    if task.code.queue and not (task.code.landed or task.result_metadata.changed):
        return "no_change"
    check = task.result_metadata.check
    if check is None or check.is_setup or check.status:
        return "unchecked"
    if check.base_status:
        return "tests_changed"
    return "flaky" if check.is_flaky else "checked"


def describe_evidence(evidence: Evidence) -> str:
    """Return the phrase that follows a task's state or title in a view."""
    return _DESCRIPTIONS[evidence]
