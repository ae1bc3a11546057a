"""Pages, streams and receipts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from tests.homes._base import Readable, Whose, _home, _read, _rows


class Page(NamedTuple):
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


class Stream(NamedTuple):
    """What a home knows of a stream of somebody else."""

    n: int
    author: str
    epoch: str
    audience: str
    frozen: str | None
    announced: int
    announced_hash: str | None


class ReceivedPage(NamedTuple):
    """A page of somebody else that a home took in; `stream` is the number of its `Stream`."""

    stream: int
    seq: int
    digest: str
    refused: str | None


class Receipt(NamedTuple):
    """The newest receipt of an epoch of a reader; `over`: it counts no more."""

    reader: str
    n: int
    data: bytes
    over: int


def pages(whose: Readable, to: str | None = None) -> list[Page]:
    """The pages that it formed, for an address or for all, oldest first."""
    found = _rows(whose, Page, "own_page", "JOIN own_page_data USING (n) ORDER BY n")
    return [page for page in found if to in (None, page.audience)]


def open_pages(whose: Whose, to: str) -> int:
    """How many pages for an address no receipt covers."""
    return len(_home(whose).sent.open_pages(to))


def stream_seqs(whose: Readable) -> list[list[int]]:
    """The numbers that it gave to its pages, ascending, for each of its streams."""
    streams: dict[tuple[str, str], list[int]] = {}
    for page in sorted(pages(whose), key=lambda page: (page.epoch, page.audience, page.seq)):
        streams.setdefault((page.epoch, page.audience), []).append(page.seq)
    return list(streams.values())


def streams(whose: Readable) -> list[Stream]:
    """The streams of others that it knows of."""
    return _rows(whose, Stream, "stream", "ORDER BY n")


def received_pages(whose: Readable) -> list[ReceivedPage]:
    """The pages of others that it took in."""
    return _rows(whose, ReceivedPage, "page", "ORDER BY stream, seq")


def receipts(whose: Readable) -> list[Receipt]:
    """What readers say to have, as it believes."""
    return _rows(whose, Receipt, "receipt", "ORDER BY reader, epoch")


def stopped(whose: Readable) -> list[str]:
    """The addresses to which it sends nothing any more, as their receipts make no sense."""
    return [to for (to,) in _read(whose, "SELECT audience FROM own_stream WHERE stopped NOT NULL")]


def forget_received_pages(whose: Whose) -> None:
    """It holds no page of others any more, and says so."""
    db = _home(whose).db
    with db.part():
        db.write("UPDATE stream SET received = 0, kept = 1, head = NULL")
        db.write("DELETE FROM page")


def let_refuse(whose: Whose, rule: str) -> None:
    """Whoever got its pages has refused them by a rule, a second after they were formed."""
    db = _home(whose).db
    with db.part():
        db.write("UPDATE own_page SET covered_at = formed_at + 1000, refused = ?", rule)


def damaged(whose: Readable) -> list[tuple[str, str, str, int]]:
    """(author, epoch, reader, number) of pages that it found unreadable where they belong."""
    return _read(whose, "SELECT author, epoch8, audience, seq FROM damage ORDER BY 1, 2, 3, 4")


def has_published(whose: Whose) -> bool:
    """Whether it ever formed a page for all."""
    return _home(whose).sent.feed_head() is not None


def held_pages(
    whose: Whose, author: str, to: str, names: Sequence[tuple[str, int]]
) -> set[tuple[str, int]]:
    """Those of these pages, each (epoch, number) as in a file's name, that it ever took in."""
    return _home(whose).received.holds(author, to, names)


def feeds_ahead(whose: Whose) -> list[str]:
    """Who has announced pages for all that it does not hold."""
    return _home(whose).received.feeds_ahead()


def witnessed(whose: Whose, bytes_max: int) -> bytes | None:
    """The newest page of the first feed that it reads, as its heartbeat would show it."""
    return _home(whose).received.seen(0, bytes_max)


def receipt_number(whose: Whose, author: str) -> int:
    """The number of its newest receipt for an author."""
    return _home(whose).received.receipt_number(author)


def damaged_of(whose: Whose, author: str) -> list[tuple[str, str, int]]:
    """(epoch, reader, number) of those of one author."""
    return _home(whose).received.damaged(author)


def stop_stream(whose: Whose, to: str, why: str) -> None:
    """Let it form no more pages for an address."""
    with _home(whose).db.part():
        _home(whose).sent.stop(_home(whose).state.epoch, to, why)


def unplace(whose: Whose, page: Page) -> None:
    """Let it think that a page of its own is not on the share yet."""
    with _home(whose).db.part():
        _home(whose).sent.mark_unplaced([page.n])
