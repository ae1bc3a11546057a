"""Explain a failed baseline, and find the task that repairs it.

An agent can change only files. A repair is therefore suggested only if the repository's check has
run and failed, and not if the machine or the sandbox is at fault. Detected commands may be wrong,
so a draft is suggested before it.
"""

from __future__ import annotations

from typing import Literal

from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.task_messages import CheckSummary
from peer.kernel.base.local_peer import LocalPeer

Cause = Literal["tests", "setup", "refusal", "program", "timeout", "task_check"]

CANNOT_RUN_STATUSES = (126, 127)  # From a shell: the program is not executable, or not found.
TIMEOUT_STATUS = 124  # As reported by timeout(1).
DRAFT_HINT = "have an agent draft .peer.toml with `peer task init --draft`"
DRAFT_QUESTION = "Have an agent draft .peer.toml from your workflows and guides?"
MISSING_FILE_HINT = "if the check needs an uncommitted file, commit it or use `copy` in .peer.toml"
_REBASE = "run `peer task rebase`"
_REMEDIES: dict[Cause, str] = {
    "tests": "have an agent repair it first with `peer task retry {id} --repair`, or commit a fix "
    f"and {_REBASE}",
    "setup": f"commit a fix for setup or install its tools on {{machine}}, then {_REBASE}",
    "refusal": f"once the command has the access that it needs, {_REBASE}",
    "program": f"install the program on {{machine}} or commit another check, then {_REBASE}",
    "timeout": f"commit a higher `timeout` or a faster command in .peer.toml, then {_REBASE}",
    "task_check": f"commit the files that its own check needs, then {_REBASE}",
}


def has_check_failed(check: CheckSummary | None) -> bool:
    """Return whether setup passed, and the check could be started and then failed."""
    return bool(check and not check.is_setup and check.status not in (0, *CANNOT_RUN_STATUSES))


def classify_failure(peer: LocalPeer, task: Task) -> Cause:
    """Return the cause of the failed baseline that has paused a task."""
    state = peer.home[MergeQueueStore].get(task.code.queue).state
    check = task.result_metadata.check or CheckSummary(is_setup=True)
    is_refused = not all(refusal.is_guess for refusal in check.refusals)
    causes: dict[Cause, object] = {
        "task_check": state.baseline != "failed",
        "refusal": is_refused and check.status not in CANNOT_RUN_STATUSES,
        "timeout": check.status == TIMEOUT_STATUS,
        "setup": check.is_setup,
        "program": check.status in CANNOT_RUN_STATUSES,
    }
    return next((cause for cause, applies in causes.items() if applies), "tests")


def can_repair(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task waits for a failed baseline for which a repair is suggested."""
    is_paused = task.state == "needs_input" and task.code.needs_baseline
    return is_paused and classify_failure(peer, task) == "tests"


def can_draft(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task's baseline has failed with commands that were only detected."""
    state = peer.home[MergeQueueStore].get(task.code.queue).state
    return state.baseline == "failed" and bool(state.config.detected)


def describe_remedy(peer: LocalPeer, task: Task) -> str:
    """Return the next steps for a task that its baseline has paused, one on each line."""
    short_id = task.id[:8]
    cause = classify_failure(peer, task)
    machine = peer.short_name(task.coordinator or peer.address)
    steps = [_REMEDIES[cause].format(id=short_id, machine=machine)]
    if cause in ("tests", "setup", "program"):
        steps.append(MISSING_FILE_HINT)
    if cause == "refusal" and has_check_failed(task.result_metadata.check):
        steps.append(f"if the tests fail for another reason: `peer task retry {short_id} --repair`")
    if can_draft(peer, task):
        steps.insert(0, f"the commands are only a guess; {DRAFT_HINT}, commit it and {_REBASE}")
    return "\n".join([*steps, f"to start anyway: `peer task retry {short_id} --start-anyway`"])


def find_active_repair(peer: LocalPeer, queue_id: str) -> Task | None:
    """Return the oldest unfinished repair in a merge queue, if there is one."""
    tasks = peer.home[TaskStore].list_by_queue(queue_id)
    return next((task for task in tasks if task.origin.is_repair and not task.is_finished), None)


def list_merge_predecessors(peer: LocalPeer, task: Task) -> list[Task]:
    """Return a task's dependencies, and any unmerged repair without which its check would fail."""
    predecessors = peer.home[TaskStore].list_dependencies(task)
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None or queue.state.baseline != "repaired" or task.origin.is_repair:
        return predecessors
    return predecessors + [
        other
        for other in peer.home[TaskStore].list_by_queue(queue.id)
        if other.origin.is_repair and other.code.landed and not other.is_merged
    ]
