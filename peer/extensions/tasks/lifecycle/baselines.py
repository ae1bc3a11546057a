"""Explain a failed baseline."""

from __future__ import annotations

import re
from typing import Literal

from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.wire.task_messages import CheckSummary
from peer.kernel.base.local_peer import LocalPeer

Cause = Literal["tests", "setup", "refusal", "program", "timeout", "detection", "task_check"]

CANNOT_RUN_STATUSES = (126, 127)  # From a shell: the program is not executable, or not found.
TIMEOUT_STATUS = 124  # As reported by timeout(1).
# Test runners print these if the project does not use them.
_WRONG_RUNNER = re.compile(
    r"no tests ran|Ran 0 tests|No tests (were )?found|no test specified|Missing script"
    r"|No module named '?pytest|Failed to spawn|command not found|Don't know how to build task",
    re.IGNORECASE,
)
_MISSING_FILE_HINT = "if the check needs an uncommitted file, commit it or use `copy` in .peer.toml"
_REBASE = "run `peer task rebase`"
_REMEDIES: dict[Cause, str] = {
    "tests": f"commit a fix and {_REBASE}",
    "setup": f"commit a fix for setup or install its tools on {{machine}}, then {_REBASE}",
    "refusal": f"once the command has the access that it needs, {_REBASE}",
    "program": f"install the program on {{machine}} or commit another check, then {_REBASE}",
    "timeout": f"commit a higher `timeout` or a faster command in .peer.toml, then {_REBASE}",
    "detection": f"commit a check that runs this project's tests, then {_REBASE}",
    "task_check": f"commit the files that its own check needs, then {_REBASE}",
}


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
        "detection": state.config.detected and _WRONG_RUNNER.search(check.output),
    }
    return next((cause for cause, applies in causes.items() if applies), "tests")


def describe_remedy(peer: LocalPeer, task: Task) -> str:
    """Return the next steps for a task that its baseline has paused, one on each line."""
    short_id = task.id[:8]
    cause = classify_failure(peer, task)
    machine = peer.short_name(task.coordinator or peer.address)
    steps = [_REMEDIES[cause].format(machine=machine)]
    if cause in ("tests", "setup", "program"):
        steps.append(_MISSING_FILE_HINT)
    if (
        cause != "task_check"
        and peer.home[MergeQueueStore].get(task.code.queue).state.config.detected
    ):
        steps.append("to correct the detected commands, write .peer.toml with `peer task init`")
    return "\n".join([*steps, f"to start anyway: `peer task retry {short_id} --no-baseline`"])
