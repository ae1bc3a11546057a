"""Explain how to get past a failed baseline."""

from __future__ import annotations

from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer

CANNOT_RUN_STATUSES = (126, 127)  # From a shell: the program is not executable, or not found.
TIMEOUT_STATUS = 124  # As reported by timeout(1).
DRAFT_HINT = "have an agent draft .peer.toml with `peer task init --draft`"
DRAFT_QUESTION = "Have an agent draft .peer.toml from your workflows and guides?"
_INIT = "run `peer task init`, which writes those of your manifests to .peer.toml if they pass"
_REBASE = "run `peer task rebase`"


def describe_remedy(peer: LocalPeer, task: Task) -> str:
    """Return the next steps for a task that its baseline has paused, one on each line."""
    state = peer.home[MergeQueueStore].get(task.code.queue).state
    machine = peer.short_name(task.coordinator or peer.address)
    steps = [
        f"commit a fix or install any missing tools on {machine}, then {_REBASE}",
        "in .peer.toml, `copy` provides uncommitted files and `timeout` allows more time",
        f"to start anyway: `peer task retry {task.id[:8]} --start-anyway`",
    ]
    if state.baseline == "failed" and state.config.detected:
        is_from_ci = state.config.detected[0].startswith("job ")
        fix = f"{_INIT}, or {DRAFT_HINT}" if is_from_ci else DRAFT_HINT
        steps.insert(0, f"the commands are only a guess; {fix}, commit it and {_REBASE}")
    return "\n".join(steps)
