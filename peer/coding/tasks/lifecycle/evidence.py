"""Derive how far a result can be trusted from the recorded facts about its checks.

Every view takes its wording from this module. An agent's own account of its work is not evidence.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Literal

from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.storage.rows import Task
from peer.engines.omissions import Omission
from peer.home.text import format_count

Evidence = Literal["checked", "builds_only", "unchecked", "flaky", "tests_changed", "no_change"]

_DESCRIPTIONS: dict[Evidence, str] = {
    "checked": "checked",
    "builds_only": "builds only",
    "unchecked": "unchecked",
    "flaky": "passed only on repeat",
    "tests_changed": "passed only with its own changes to the tests",
    "no_change": "made no change",
}


def derive_evidence(task: Task) -> Evidence | None:
    """Return the evidence for a task's result.

    Returns:
        None if the task has no result yet, or if there is nothing to check: it is a plan, a
        review or a report, or it has neither a repository nor a check.
    """
    if task.state not in ("done", "review", "reviewing") or task.is_auxiliary:
        return None
    if task.is_foreign and task.is_replica and task.state != "done":
        return None  # A worker is not told what a result under review has changed.
    # Commits that a coordinator claims for a report still need evidence.
    is_only_text = task.discards_changes and not task.code.landed
    if is_only_text or not (task.code.queue or task.options.check):
        return None
    is_about_to_land = task.state != "done" and task.result_metadata.changed
    if task.code.queue and not (task.code.landed or is_about_to_land):
        return "no_change"
    check = task.result_metadata.check
    if check is None or check.is_setup or check.status:
        return "unchecked"
    if check.base_status:
        return "tests_changed"
    if check.is_flaky:
        return "flaky"
    return check.coverage


def describe_evidence(evidence: Evidence) -> str:
    """Return the phrase that follows a task's state or title in a view."""
    return _DESCRIPTIONS[evidence]


def qualify_state(task: Task, state: str = "") -> str:
    """Return a task's state, or another label for it, with its evidence: "done (unchecked)"."""
    evidence = derive_evidence(task)
    return (state or task.state) + (f" ({describe_evidence(evidence)})" if evidence else "")


def list_changed_tests(task: Task) -> tuple[str, ...]:
    """Return the untrusted paths of the existing tests and check files that a result changed."""
    check = task.result_metadata.check
    return check.check_inputs if check and derive_evidence(task) else ()


def list_check_omissions(tasks: Iterable[Task]) -> tuple[Omission, ...]:
    """Return the changed parts and the steps that the checks of some results left out."""
    checks = filter(None, (task.result_metadata.check for task in tasks))
    return tuple(dict.fromkeys(omission for check in checks for omission in check.omissions))


def get_tests_passed(task: Task) -> int:
    """Return the number of tests that a result has passed, or 0 if it is unknown."""
    check = task.result_metadata.check
    return check.tests_passed if check and not check.status else 0


def describe_result(evidence: Evidence, changed_tests: Sequence[str], tests_passed: int = 0) -> str:
    """Return the phrase for some evidence, its number of tests, and the first changed tests."""
    phrase = describe_evidence(evidence)
    if tests_passed and evidence == "checked":
        phrase += f", {format_count(tests_passed, 'test')} passed"
    if not changed_tests:
        return phrase
    label = "" if evidence == "tests_changed" else "; changes existing tests or their setup"
    return f"{phrase}{label}: {format_paths(changed_tests)}"


def summarize_evidence(values: Iterable[Evidence | None]) -> str:
    """Count results by evidence, as in " (2 checked; 1 unchecked)", or return "" without any."""
    counts = Counter(values)
    parts = [f"{counts[name]} {phrase}" for name, phrase in _DESCRIPTIONS.items() if counts[name]]
    return f" ({'; '.join(parts)})" if parts else ""
