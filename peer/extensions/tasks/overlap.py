"""Announce a task before its agent starts, and point out the work that it overlaps.

Heartbeats are exchanged first, within a short deadline, because the last tick may be an hour old.
If the shared folder is unavailable, the stored announcements are used and the task goes ahead.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from peer.extensions.sessions.runtime.exchange import publish_presence
from peer.extensions.tasks.dispatch.announcements import record_announcements
from peer.extensions.tasks.dispatch.team_work import find_overlapping_work
from peer.extensions.tasks.policy.provenance import list_readers
from peer.extensions.tasks.repository.repositories import identify_task_repository
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.untrusted import quote_untrusted
from peer.kernel.tick.receiving import fetch_presence
from peer.knowledge.insights.team_work import AnnouncedWork
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, allows

_STATE_PHRASES = {
    "queued": "has queued a similar task",
    "running": "is running a similar task",
    "done": "has completed a similar task within the last day",
    "announced": "has announced similar work",
}


def publish_announcements(peer: LocalPeer) -> None:
    """Write a heartbeat now if the local peer's announced tasks have changed."""
    if _has_other_members(peer):
        record_announcements(peer)
        publish_presence(peer)


def announce_start(peer: LocalPeer, task: Task) -> list[AnnouncedWork]:
    """Announce a task whose agent is about to start, and return the work that it overlaps."""
    if task.origin.review_of or not _has_other_members(peer):
        return []
    publish_announcements(peer)
    fetch_presence(peer)
    repository = identify_task_repository(peer, task)
    return _select_for_agent(
        peer, task, find_overlapping_work(peer, task.text, repository=repository)
    )


def _select_for_agent(
    peer: LocalPeer, task: Task, matches: Sequence[AnnouncedWork]
) -> list[AnnouncedWork]:
    """Return the overlapping work that a task's agent is told about.

    That is none if the public or another cluster reads its result (ANN-2). It excludes the tasks
    of the same submitter, which include this one and are often alike on purpose.
    """
    if not matches or task.origin.is_public:
        return []
    if not allows(peer, Action.RECEIVE_LOCAL, "", *list_readers(peer, task)):
        return []
    submitter = peer.home[TaskStore].list_ancestry(task)[-1].submitter
    return [work for work in matches if work.submitter != submitter]


def describe_overlaps(matches: Sequence[AnnouncedWork]) -> Iterator[str]:
    """Yield two lines for each piece of overlapping work, with its text quoted as untrusted."""
    for work in matches:
        yield f"{work.peer} {_STATE_PHRASES[work.state]} ({work.id[:8]}):"
        yield quote_untrusted(work.text)


def _has_other_members(peer: LocalPeer) -> bool:
    return bool(get_authorization(peer).active_members - {peer.name})
