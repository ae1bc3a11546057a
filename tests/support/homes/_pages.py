"""Pages, streams and receipts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_records, _read_rows


class SentPageRow(NamedTuple):
    """A page that a home formed."""

    n: int
    epoch: str
    audience: str
    seq: int
    digest: str
    data: bytes
    covered_at: int | None
    refused: str | None

    @property
    def is_open(self) -> bool:
        """Whether somebody should say to have it, and has not."""
        return self.covered_at is None and self.audience != "all"


class StreamRow(NamedTuple):
    """What a home knows of a stream of somebody else."""

    n: int
    author: str
    epoch: str
    audience: str
    frozen: str | None
    announced: int
    announced_hash: str | None


class ReceivedPageRow(NamedTuple):
    """A page of somebody else that a home took in; `stream` is the number of its `Stream`."""

    stream: int
    seq: int
    digest: str
    refused: str | None


class ReceiptRow(NamedTuple):
    """The newest receipt of an epoch of a reader; `over`: it counts no more."""

    reader: str
    n: int
    data: bytes
    over: int


def list_pages(owner: ReadableHome, audience: str | None = None) -> list[SentPageRow]:
    """The pages that it formed, for an address or for all, oldest first."""
    found = _read_records(owner, SentPageRow, "own_page", "JOIN own_page_data USING (n) ORDER BY n")
    return [page for page in found if audience in (None, page.audience)]


def count_open_pages(owner: HomeOwner, audience: str) -> int:
    """How many pages for an address no receipt covers."""
    return len(_get_home(owner).sent.list_open_pages(audience))


def list_stream_seqs(owner: ReadableHome) -> list[list[int]]:
    """The numbers that it gave to its pages, ascending, for each of its streams."""
    streams: dict[tuple[str, str], list[int]] = {}
    for page in sorted(list_pages(owner), key=lambda page: (page.epoch, page.audience, page.seq)):
        streams.setdefault((page.epoch, page.audience), []).append(page.seq)
    return list(streams.values())


def list_streams(owner: ReadableHome) -> list[StreamRow]:
    """The streams of others that it knows of."""
    return _read_records(owner, StreamRow, "stream", "ORDER BY n")


def list_received_pages(owner: ReadableHome) -> list[ReceivedPageRow]:
    """The pages of others that it took in."""
    return _read_records(owner, ReceivedPageRow, "page", "ORDER BY stream, seq")


def list_receipts(owner: ReadableHome) -> list[ReceiptRow]:
    """What readers say to have, as it believes."""
    return _read_records(owner, ReceiptRow, "receipt", "ORDER BY reader, epoch")


def list_stopped_streams(owner: ReadableHome) -> list[str]:
    """The addresses to which it sends nothing any more, as their receipts make no sense."""
    return [
        to for (to,) in _read_rows(owner, "SELECT audience FROM own_stream WHERE stopped NOT NULL")
    ]


def delete_received_pages(owner: HomeOwner) -> None:
    """It holds no page of others any more, and says so."""
    db = _get_home(owner).db
    with db.atomic():
        db.write("UPDATE stream SET received = 0, kept = 1, head = NULL")
        db.write("DELETE FROM page")


def mark_pages_refused(owner: HomeOwner, rule: str) -> None:
    """Whoever got its pages has refused them by a rule, a second after they were formed."""
    db = _get_home(owner).db
    with db.atomic():
        db.write("UPDATE own_page SET covered_at = formed_at + 1000, refused = ?", rule)


def list_damaged(owner: ReadableHome) -> list[tuple[str, str, str, int]]:
    """(author, epoch, reader, number) of pages that it found unreadable where they belong."""
    return _read_rows(owner, "SELECT author, epoch8, audience, seq FROM damage ORDER BY 1, 2, 3, 4")


def has_published(owner: HomeOwner) -> bool:
    """Whether it ever formed a page for all."""
    return _get_home(owner).sent.get_feed_head() is not None


def filter_received_pages(
    owner: HomeOwner, author: str, audience: str, names: Sequence[tuple[str, int]]
) -> set[tuple[str, int]]:
    """Those of these pages, each (epoch, number) as in a file's name, that it ever took in."""
    return _get_home(owner).received.filter_received(author, audience, names)


def list_feeds_ahead(owner: HomeOwner) -> list[str]:
    """Who has announced pages for all that it does not hold."""
    return _get_home(owner).received.list_feeds_ahead()


def get_witnessed_header(owner: HomeOwner, max_bytes: int) -> bytes | None:
    """The newest page of the first feed that it reads, as its heartbeat would show it."""
    return _get_home(owner).received.sample_feed_header(0, max_bytes)


def get_receipt_number(owner: HomeOwner, author: str) -> int:
    """The number of its newest receipt for an author."""
    return _get_home(owner).received.get_receipt_number(author)


def list_damaged_by(owner: HomeOwner, author: str) -> list[tuple[str, str, int]]:
    """(epoch, reader, number) of those of one author."""
    return _get_home(owner).received.list_damaged(author)


def stop_stream(owner: HomeOwner, audience: str, reason: str) -> None:
    """Let it form no more pages for an address."""
    with _get_home(owner).db.atomic():
        _get_home(owner).sent.stop_stream(_get_home(owner).state.epoch, audience, reason)


def mark_unwritten(owner: HomeOwner, page: SentPageRow) -> None:
    """Let it think that a page of its own is not on the share yet."""
    with _get_home(owner).db.atomic():
        _get_home(owner).sent.mark_unwritten([page.n])
