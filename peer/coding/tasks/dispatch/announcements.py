"""Select the tasks that the local peer announces to its cluster.

Tasks are announced in heartbeats, not as items. An announcement therefore ends with its task, never
enters an inbox or the knowledge graph, and is not forwarded over a link. The submitter announces a
task from its submission, and so does the worker that runs it, because the submitter may be asleep.
`peer.coding.tasks.dispatch.team_work` is the readers' side.

Every member can read a heartbeat, so only a task's first line and labels are disclosed, and only
while the cluster has no guest (ANN-1).
"""

from __future__ import annotations

from hashlib import sha256

from peer.coding.tasks.heartbeat.sections import is_announcing, store_own_tasks
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_secrets import open_detector
from peer.coding.tasks.wire.heartbeat import AnnouncedTask
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.team_work import extract_title
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import build_classifier
from soma_protocol import limits
from soma_protocol.relay import cluster_of, linked_clusters


def digest_repository(identifier: str | None) -> str | None:
    """Hash a repository's identifier, so that heartbeats can be compared without naming it."""
    return sha256(identifier.encode()).hexdigest() if identifier else None


def _digest_task_repository(peer: LocalPeer, task: Task) -> str | None:
    """Apply `digest_repository` to a task's repository, without running git."""
    state = peer.home[MergeQueueStore].find_submitted_state(task.code.queue)
    return digest_repository(state.scope if state else None)


def may_announce_new_task(peer: LocalPeer, parent: Task | None) -> bool:
    """Return whether a task that is being submitted may be announced (ANN-1).

    An agent's subtask is covered by its parent, and its text could carry data out of a sandbox.

    Args:
        peer: The submitter.
        parent: The task whose agent submits it, if any.
    """
    return parent is None and is_announcing(peer)


def _is_announceable(peer: LocalPeer, task: Task) -> bool:
    """Return whether a task may be announced (ANN-1).

    Commands and reviews are not work that another peer could duplicate.
    """
    if task.options.private or task.origin.review_of or not uses_agent(peer, task.method):
        return False
    return task.is_own or cluster_of(task.submitter) == peer.identity.cluster


def _may_announce(peer: LocalPeer) -> bool:
    authorization, classifier = get_authorization(peer), build_classifier(peer)
    members = filter(None, map(authorization.find_member, authorization.other_members))
    has_guest = any(
        classifier.is_guest(member.name)
        for member in members
        if not linked_clusters(member.roles)  # A bridge forwards no heartbeat.
    )
    return authorization.may_act and not has_guest and is_announcing(peer)


def record_announcements(peer: LocalPeer) -> None:
    """Select the tasks for the next heartbeat: running ones first, then queued."""
    recent = peer.home[TaskStore].list_announceable()
    selected = [task for task in recent if _is_announceable(peer, task)]
    if selected and not _may_announce(peer):
        selected = []
    detector = open_detector(peer, *selected[: limits.announced_tasks_max])
    announcements = [
        AnnouncedTask(
            id=task.id,
            title=extract_title(task.text, detector.mask),
            state="queued" if task.state in ("submitted", "waiting", "open") else "running",
            labels=tuple(label for label in task.options.labels if not detector.find(label)),
            repository=_digest_task_repository(peer, task),
            submitter=task.submitter or None,
        )
        for task in selected[: limits.announced_tasks_max]
    ]
    store_own_tasks(peer, announcements)
