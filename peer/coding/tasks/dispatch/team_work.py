"""List the tasks that other peers have announced in their heartbeats.

Only the announcements of trusted peers are used, because they reach prompts. The submitter and the
worker of a task both announce it, so announcements are merged by the task's id.
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.coding.tasks.dispatch.announcements import digest_repository
from peer.coding.tasks.heartbeat.sections import list_announcers, load_tasks
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.team_work import (
    AnnouncedWork,
    select_overlapping_work,
)
from peer.trust.policy import Action, allows

_STATE_ORDER = ("queued", "running")


def list_active_work(peer: LocalPeer) -> list[AnnouncedWork]:
    """Return the current announcements of trusted peers, without the local peer's own tasks.

    The result must not be shown to a reader in another cluster.
    """
    work_by_id = {work.id: work for work in sorted(_list_tasks(peer), key=_rank_announcement)}
    return sorted(work_by_id.values(), key=lambda work: work.peer)


def find_overlapping_work(
    peer: LocalPeer, text: str, *, repository: str | None = None
) -> list[AnnouncedWork]:
    """Return up to three announcements of other peers that overlap a task, the closest first.

    Args:
        peer: The local peer.
        text: The task description.
        repository: The identifier of its repository. Work in another repository never overlaps.
    """
    digest = digest_repository(repository)
    works = list_active_work(peer)
    return select_overlapping_work(
        text, (work for work in works if digest is None or work.repository in (None, digest))
    )


def _rank_announcement(work: AnnouncedWork) -> tuple[int, bool]:
    """Rank the announcements of one task: a later state wins, and then the worker's."""
    return _STATE_ORDER.index(work.state), work.submitter.partition("@")[0] != work.peer


def _list_tasks(peer: LocalPeer) -> Iterator[AnnouncedWork]:
    """Yield the tasks in the heartbeats of the trusted neighbours that are still running."""
    for name in list_announcers(peer):
        neighbour = peer.home.neighbours.all().get(name)
        if (
            neighbour is None
            or neighbour.state in ("dead", "halted")
            or not allows(peer, Action.SHOW_TEXT, name)
        ):
            continue
        for task in load_tasks(peer, name):
            if task.state not in _STATE_ORDER or task.submitter == peer.address:
                continue
            yield AnnouncedWork(
                id=task.id,
                peer=name,
                submitter=task.submitter or peer.full_address(name),
                text=task.title,
                state=task.state,
                topics=task.labels,
                repository=task.repository,
            )
