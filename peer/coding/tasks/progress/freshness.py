"""Decide whether this machine's copy of the tasks is known to be behind (PROGRESS-1).

These functions read only the home, so the caller syncs first. No reason has untrusted text.
"""

from __future__ import annotations

from peer.coding.tasks.progress import machines
from peer.coding.tasks.progress.assess import lacks_commits
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.storage.transfers import TransferStore
from peer.coding.tasks.wire.task_messages import TaskEvent, TaskState, TaskSubmission
from peer.coding.tasks.wire.tasks import SETTLED_STATES
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.text import one_line
from soma_protocol import HOUR_MS


def find_record_lag(peer: LocalPeer) -> str | None:
    """Return why the stored states of tasks are not up to date, or None."""
    kinds = (TaskState.kind, TaskEvent.kind, TaskSubmission.kind)
    if any(map(peer.home.received.has_unprocessed, kinds)):
        return "messages about tasks are still unprocessed; run `peer tick`"
    if peer.home.problems.get_outage() and peer.home[TaskStore].has_shared():
        return machines.describe_outage(peer, "unknown").reason
    delayed = set(peer.home.state.list_suffixes(state_keys.DOWNLOAD_BLOCKED_TICK))
    replicas = peer.home[TaskStore].list_replicas() if delayed else []
    if any(delayed.intersection((task.coordinator, *task.standbys)) for task in replicas):
        return "a message from a coordinator is waiting for its attachments"
    changing = peer.home[TaskStore].list_changing_replicas()
    reasons = (_find_replica_lag(peer, task) for task in changing)
    return next(filter(None, reasons), None)


def _find_replica_lag(peer: LocalPeer, task: Task) -> str | None:
    # A machine that has no part in the new term may never get another record.
    has_just_moved = task.has_moved and peer.clock.wall_ms() - task.since_ms < HOUR_MS
    if task.origin.announced_term > task.term or (has_just_moved and task.options.squad):
        return f"the new coordinator of task {task.id[:8]} has not reported yet"
    if task.state in SETTLED_STATES:
        return None
    if lost := machines.find_lost_contact(peer, task):
        return lost.reason
    absence = machines.find_absence(peer, peer.short_name(task.coordinator), task.submitter)
    # A coordinator that is known to be absent has no news, and its tasks are shown as stalled.
    if absence and absence.state == "unknown" and absence.code != "other_cluster":
        return absence.reason
    return None


def find_commit_lag(peer: LocalPeer) -> str | None:
    """Return why the commits of the user's results are not up to date, or None."""
    packed = {each.task for each in peer.home[TransferStore].list_pending() if each.channel}
    for task in peer.home[TaskStore].list_own_replicas():
        if lacks_commits(peer, task):
            return f"the commits of task {task.id[:8]} have not arrived"
        if task.id in packed and task.code.landed and not task.is_merged:
            return f"the commits of task {task.id[:8]} are not unpacked yet"
    return None


def format_lag(reason: str | None) -> list[str]:
    """Return the first line of a view that is not up to date, or no line without a reason."""
    return [f"Not up to date: {one_line(reason, 500)}"] if reason else []
