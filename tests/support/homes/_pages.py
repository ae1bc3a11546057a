"""Read and modify a home's pages, streams and receipts. Row fields are column names."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_records, _read_rows


class SentPageRow(NamedTuple):
    """An outgoing page."""

    row_id: int
    epoch: str
    audience: str
    seq: int
    hash: str
    data: bytes
    acknowledged_at: int | None
    refused: str | None

    @property
    def is_open(self) -> bool:
        """Whether the page is a direct one that has not been acknowledged."""
        return self.acknowledged_at is None and self.audience != "all"


class StreamRow(NamedTuple):
    """An incoming stream."""

    row_id: int
    author: str
    epoch: str
    audience: str
    frozen: str | None
    announced_seq: int
    announced_hash: str | None


class ReceivedPageRow(NamedTuple):
    """A received page. `stream_row_id` is the row id of its `StreamRow`."""

    stream_row_id: int
    seq: int
    hash: str
    refused: str | None


class ReceiptRow(NamedTuple):
    """The latest receipt from one epoch of a recipient."""

    reader: str
    seq: int
    data: bytes
    epoch_ended: int


def list_pages(owner: ReadableHome, audience: str | None = None) -> list[SentPageRow]:
    """Return the outgoing pages, optionally for one audience, oldest first."""
    pages = _read_records(
        owner,
        SentPageRow,
        "outgoing_page",
        "JOIN outgoing_page_data USING (row_id) ORDER BY row_id",
    )
    return [page for page in pages if audience in (None, page.audience)]


def count_open_pages(owner: HomeOwner, audience: str) -> int:
    """Count the unacknowledged pages for an audience."""
    return len(_get_home(owner).sent.list_open_pages(audience))


def list_stream_seqs(owner: ReadableHome) -> list[list[int]]:
    """Return the sorted sequence numbers of the stored pages of each outgoing stream."""
    streams: dict[tuple[str, str], list[int]] = {}
    for page in sorted(list_pages(owner), key=lambda page: (page.epoch, page.audience, page.seq)):
        streams.setdefault((page.epoch, page.audience), []).append(page.seq)
    return list(streams.values())


def list_streams(owner: ReadableHome) -> list[StreamRow]:
    """Return the incoming streams."""
    return _read_records(owner, StreamRow, "incoming_stream", "ORDER BY row_id")


def list_received_pages(owner: ReadableHome) -> list[ReceivedPageRow]:
    """Return the received pages."""
    return _read_records(owner, ReceivedPageRow, "incoming_page", "ORDER BY stream_row_id, seq")


def list_receipts(owner: ReadableHome) -> list[ReceiptRow]:
    """Return the stored receipts from recipients."""
    return _read_records(owner, ReceiptRow, "incoming_receipt", "ORDER BY reader, epoch")


def list_stopped_streams(owner: ReadableHome) -> list[str]:
    """Return the recipients whose stream was stopped because of an impossible receipt."""
    return [
        audience
        for (audience,) in _read_rows(
            owner, "SELECT audience FROM outgoing_stream WHERE stop_reason NOT NULL"
        )
    ]


def delete_received_pages(owner: HomeOwner) -> None:
    """Delete all received pages and reset their streams."""
    db = _get_home(owner).db
    with db.atomic():
        db.write("UPDATE incoming_stream SET received = 0, first_kept_seq = 1, head = NULL")
        db.write("DELETE FROM incoming_page")


def mark_pages_refused(owner: HomeOwner, rule: str) -> None:
    """Mark all outgoing pages as rejected under a rule, one second after their delivery."""
    db = _get_home(owner).db
    with db.atomic():
        db.write(
            "UPDATE outgoing_page SET acknowledged_at = delivered_at + 1000, refused = ?", rule
        )


def list_damaged(owner: ReadableHome) -> list[tuple[str, str, str, int]]:
    """Return (author, epoch prefix, audience, seq) for every page found unreadable."""
    return _read_rows(
        owner, "SELECT author, epoch_prefix, audience, seq FROM damaged_page ORDER BY 1, 2, 3, 4"
    )


def has_published(owner: HomeOwner) -> bool:
    """Return whether the home has a feed page."""
    return _get_home(owner).sent.get_feed_head() is not None


def filter_received_pages(
    owner: HomeOwner, author: str, audience: str, names: Sequence[tuple[str, int]]
) -> set[tuple[str, int]]:
    """Return a set that includes those (epoch prefix, seq) pairs that were ever received."""
    return _get_home(owner).received.filter_received(author, audience, names)


def list_feeds_ahead(owner: HomeOwner) -> list[str]:
    """Return the authors that announced feed pages that have not been received."""
    return _get_home(owner).received.list_feeds_ahead()


def get_witnessed_header(owner: HomeOwner, max_bytes: int) -> bytes | None:
    """Return the newest header of the first known feed, as a heartbeat would include it."""
    return _get_home(owner).received.sample_feed_header(0, max_bytes)


def get_receipt_number(owner: HomeOwner, author: str) -> int:
    """Return the number of the latest receipt for an author."""
    return _get_home(owner).received.get_receipt_number(author)


def list_damaged_by(owner: HomeOwner, author: str) -> list[tuple[str, str, int]]:
    """Return (epoch prefix, audience, seq) for one author's unreadable pages."""
    return _get_home(owner).received.list_damaged(author)


def stop_stream(owner: HomeOwner, audience: str, reason: str) -> None:
    """Stop building pages for an audience."""
    with _get_home(owner).db.atomic():
        _get_home(owner).sent.stop_stream(_get_home(owner).state.epoch, audience, reason)


def mark_unwritten(owner: HomeOwner, page: SentPageRow) -> None:
    """Mark an outgoing page as not yet written to the shared folder."""
    with _get_home(owner).db.atomic():
        _get_home(owner).sent.mark_unwritten([page.row_id])


def list_due_receipts(owner: HomeOwner) -> list[str]:
    """Return the addresses of the authors for whom a receipt has to be written."""
    return _get_home(owner).received.list_due_receipts()


def has_urgent_receipt(owner: HomeOwner) -> bool:
    """Return whether a due receipt is worth a push of its own."""
    return _get_home(owner).received.has_urgent_receipt()
