"""Read the work that trusted peers have announced in items, and find the overlaps with it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_secrets
from peer.home.text import one_line
from peer.knowledge.insights.beliefs import ANNOUNCEMENT_ACTIVE_DAYS
from peer.knowledge.insights.overlap import MAX_OVERLAPS, measure_overlap
from peer.knowledge.insights.visibility import filter_visible
from peer.trust.policy import Action, allows
from soma_protocol.messages import Announcement
from soma_protocol.records import record

MAX_TITLE_CHARS = 200
_MAX_SCREENED_CHARS = 4_000  # Secrets are masked first, because a truncated one is not recognised.

_MAX_MANUAL_ANNOUNCEMENTS = 100


@record(kw_only=True)
class AnnouncedWork:
    """Work that another peer has announced. `text` is untrusted.

    Attributes:
        id: The id of the item, or of the work in a heartbeat.
        peer: The short name of the announcing peer.
        submitter: The full address of the peer that asked for the work, according to `peer`.
        text: The first line of its description.
        state: `queued`, `running` or `done` in a heartbeat, or `announced` for an item.
        topics: Its topics or labels.
        repository: A hash of the repository's identifier, or None if that is unknown.
    """

    id: str
    peer: str
    submitter: str
    text: str
    state: str
    topics: tuple[str, ...] = ()
    repository: str | None = None


def list_announced_items(peer: LocalPeer) -> Iterator[AnnouncedWork]:
    """Yield the recent, unretracted announcement items of trusted peers."""
    nodes = peer.home.knowledge.list_by_author(
        None, (Announcement.kind,), _MAX_MANUAL_ANNOUNCEMENTS
    )
    first_day = peer.home.state.age_days - ANNOUNCEMENT_ACTIVE_DAYS
    for node in filter_visible(peer, (), nodes):
        name = peer.short_name(node.author)
        body = node.item.body
        assert isinstance(body, Announcement)
        if (
            node.received_day >= first_day
            and name != peer.name
            and allows(peer, Action.SHOW_TEXT, name, item_id=node.id)
        ):
            title = extract_title(body.text)
            yield AnnouncedWork(
                id=node.id,
                peer=name,
                submitter=node.author,
                text=title,
                state="announced",
                topics=body.topics,
            )


def select_overlapping_work(text: str, works: Iterable[AnnouncedWork]) -> list[AnnouncedWork]:
    """Return up to three announcements that overlap a description, the closest first."""
    title = extract_title(text)
    scored = [(measure_overlap(title, work.text), work) for work in works]
    scored.sort(key=lambda entry: -entry[0])
    return [work for score, work in scored if score][:MAX_OVERLAPS]


def extract_title(text: str, mask: Callable[[str], str] = mask_secrets) -> str:
    """Return the first line of a description, shortened to the length that is announced."""
    first_line = text.strip().splitlines()[0] if text.strip() else ""
    return one_line(mask(first_line[:_MAX_SCREENED_CHARS]), MAX_TITLE_CHARS)
