"""Store the latest comparison of each task with the user's branch, for views that run no git.

These records never leave the submitter. `peer.coding.code.merging.refresh` keeps them up to
date.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import NamedTuple

from peer.coding.tasks.pull_requests import PullRequestSummary
from peer.coding.tasks.state_keys import MERGE_RECORD
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.home.local_peer import LocalPeer
from soma_protocol.records import replace


class MergeRecord(NamedTuple):
    """The place of a task's commits in the user's repository.

    Attributes:
        branch: The branch to which the task has moved, or "" for the target of its merge queue.
        head: The user's commit with which it was compared.
        arrivals: For each landed commit, the user's commit that brought its change, or "".
        is_stranded: Whether it cannot be merged, because its branch or repository is unusable.
    """

    branch: str = ""
    head: str = ""
    arrivals: Mapping[str, str] = {}
    is_stranded: bool = False

    @property
    def has_arrived(self) -> bool:
        """Whether the branch's history has all the task's commits."""
        return bool(self.arrivals) and all(self.arrivals.values())


def load_merge_record(peer: LocalPeer, task: Task) -> MergeRecord:
    """Return a task's record, which is empty before the first comparison."""
    stored = peer.home.state.get(MERGE_RECORD[task.id])
    return MergeRecord(*json.loads(stored or "[]"))


def store_merge_record(peer: LocalPeer, task: Task, record: MergeRecord) -> None:
    """Replace a task's record, inside or outside a transaction."""
    if record != load_merge_record(peer, task):
        with peer.home.db.atomic():
            peer.home.state.put(MERGE_RECORD[task.id], json.dumps(record))


def get_target(peer: LocalPeer, task: Task) -> str:
    """Return the name of a repository task's branch, which may have been renamed or deleted."""
    moved_to = load_merge_record(peer, task).branch
    return moved_to or peer.home[MergeQueueStore].get(task.code.queue).state.target


def recall_landing(task: Task) -> Task:
    """Return a task that only waits for a rebuild as it was when done, and any other as it is.

    A merge replays and checks the commits itself, so it need not wait (MERGE-17). The copy keeps
    `is_withdrawn`, and must not be stored.
    """
    code = task.code
    is_rebuilding = task.state == "merging" and code.is_withdrawn and not code.landed
    if not is_rebuilding or code.formerly_landed[-1:] != (code.saved,) or task.discards_changes:
        return task
    return task._replace(state="done", code=replace(code, landed=code.formerly_landed, saved=None))


def is_stranded(peer: LocalPeer, task: Task) -> bool:
    """Return whether a done task cannot be merged, for lack of its branch, repository or commit."""
    is_waiting = task.state == "done" and bool(task.code.landed) and not task.is_merged
    return is_waiting and load_merge_record(peer, task).is_stranded


def find_pull_request(peer: LocalPeer, task: Task) -> PullRequestSummary | None:
    """Return the stored state of an own task's pull request, or None if it is not to have one."""
    if task.is_foreign or task.code.queue is None:
        return None
    from peer.coding.forge.pull_requests.state import summarize_pull_request

    return summarize_pull_request(peer, task)


def is_for_pull_request(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task was submitted for a pull request, or has been pushed for one."""
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue and queue.state.pull_request:
        return True
    request = find_pull_request(peer, task)
    return request is not None and request.state in ("pushed", "open")


def list_user_queues(peer: LocalPeer) -> list[MergeQueue]:
    """Return the merge queues of the local user's repositories, on any coordinator."""
    return [queue for queue in peer.home[MergeQueueStore].list_all() if not queue.submitter]
