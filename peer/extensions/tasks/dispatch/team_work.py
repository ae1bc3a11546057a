"""List the work that other peers have announced, in heartbeats or with `peer task announce`.

Only the announcements of trusted peers are used, because they reach prompts. The submitter and the
worker of a task both announce it, so announcements are merged by the task's id.
"""

from __future__ import annotations

from collections.abc import Iterator

from peer.extensions.tasks.dispatch.announcements import digest_repository, extract_title
from peer.extensions.tasks.heartbeat import announced_tasks
from peer.kernel.base.local_peer import LocalPeer
from peer.knowledge.insights.beliefs import ANNOUNCEMENT_ACTIVE_DAYS
from peer.knowledge.insights.overlap import MAX_OVERLAPS, measure_overlap
from peer.knowledge.insights.visibility import filter_visible
from peer.trust.governance.trusted_peers import is_trusted_name
from soma_protocol.messages import Announcement
from soma_protocol.records import record

_MAX_MANUAL_ANNOUNCEMENTS = 100
_STATE_ORDER = ("queued", "running", "done")


@record(kw_only=True)
class AnnouncedWork:
    """Work that another peer has announced. `text` is untrusted.

    Attributes:
        id: The id of the task, or of the item from `peer task announce`.
        peer: The short name of the announcing peer.
        submitter: The full address of the peer that asked for the work, according to `peer`.
        text: The task's first line, or the text of the item.
        state: `queued`, `running` or `done` for a task, or `announced` for an item.
        topics: The task's labels, or the item's topics.
        repository: The result of `digest_repository`, or None if the repository is unknown.
    """

    id: str
    peer: str
    submitter: str
    text: str
    state: str
    topics: tuple[str, ...] = ()
    repository: str | None = None


def list_active_work(peer: LocalPeer, *, include_finished: bool = False) -> list[AnnouncedWork]:
    """Return the current announcements of trusted peers, without the local peer's own tasks.

    The result must not be shown to a reader in another cluster.

    Args:
        peer: The local peer.
        include_finished: Also return the tasks that were completed within the last day.
    """
    work_by_id: dict[str, AnnouncedWork] = {}
    for work in sorted(_list_tasks(peer), key=_rank_announcement):
        work_by_id[work.id] = work
    tasks = sorted(work_by_id.values(), key=lambda work: (work.state == "done", work.peer))
    return [
        *(work for work in tasks if include_finished or work.state != "done"),
        *_list_manual_announcements(peer),
    ]


def find_overlapping_work(
    peer: LocalPeer,
    text: str,
    *,
    repository: str | None = None,
    include_finished: bool = False,
) -> list[AnnouncedWork]:
    """Return up to three announcements of other peers that overlap a task, the closest first.

    Args:
        peer: The local peer.
        text: The task description.
        repository: The identifier of its repository. Work in another repository never overlaps.
        include_finished: Also consider the tasks that were completed within the last day.
    """
    title = extract_title(text)
    digest = digest_repository(repository)
    scored = [
        (measure_overlap(title, work.text), work)
        for work in list_active_work(peer, include_finished=include_finished)
        if digest is None or work.repository in (None, digest)
    ]
    scored.sort(key=lambda entry: -entry[0])
    return [work for score, work in scored if score][:MAX_OVERLAPS]


def _rank_announcement(work: AnnouncedWork) -> tuple[int, bool]:
    """Rank the announcements of one task: a later state wins, and then the worker's."""
    return _STATE_ORDER.index(work.state), work.submitter.partition("@")[0] != work.peer


def _list_tasks(peer: LocalPeer) -> Iterator[AnnouncedWork]:
    """Yield the tasks in the heartbeats of the trusted neighbours that are still running."""
    for name in announced_tasks.list_announcers(peer):
        neighbour = peer.home.neighbours.all().get(name)
        if (
            neighbour is None
            or neighbour.state in ("dead", "halted")
            or not is_trusted_name(peer, name)
        ):
            continue
        for task in announced_tasks.load_tasks(peer, name):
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


def _list_manual_announcements(peer: LocalPeer) -> Iterator[AnnouncedWork]:
    """Yield the recent, unretracted `peer task announce` items of trusted peers."""
    nodes = peer.home.knowledge.list_by_author(
        None, (Announcement.kind,), _MAX_MANUAL_ANNOUNCEMENTS
    )
    first_day = peer.home.state.age_days - ANNOUNCEMENT_ACTIVE_DAYS
    for node in filter_visible(peer, (), nodes):
        name = peer.short_name(node.author)
        body = node.item.body
        assert isinstance(body, Announcement)
        if node.received_day >= first_day and name != peer.name and is_trusted_name(peer, name):
            title = extract_title(body.text)
            yield AnnouncedWork(
                id=node.id,
                peer=name,
                submitter=node.author,
                text=title,
                state="announced",
                topics=body.topics,
            )
