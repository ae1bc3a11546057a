"""Store verified pages, and check each against the other pages of its stream.

A duplicate is ignored. A fork or a broken hash chain freezes the stream (STREAM-1, STREAM-2).
"""

from __future__ import annotations

from collections.abc import Callable

from peer.bus.delivery import remote_epochs
from peer.home.extension_points import list_kinds_with
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.received import IncomingStream, StoredPage
from soma_protocol import canonical
from soma_protocol.messages import Item, TaskNotifier
from soma_protocol.page import (
    ALL,
    Page,
    Stream,
    list_erased_hashes,
    prove_equivocation,
    strip_items,
)
from soma_protocol.records import record
from soma_registry.layout import PageName


@record
class PageFile:
    """An unverified file in the shared folder that has a page's name.

    Attributes:
        path: The path within the shared folder.
        name: The author, epoch and sequence number that the file name states.
        audience: The local peer's address, or `ALL` for a feed.
        in_author_folder: Whether the file is in its author's outbox, which is read-only here.
        report_damage: Whether the next receipt should tell the author if the file is invalid.
    """

    path: str
    name: PageName
    audience: str
    in_author_folder: bool
    report_damage: bool = True


@record
class PendingPage:
    """A verified page that cannot be stored until its attachments have been downloaded.

    Attributes:
        page_file: The page's file.
        stream: The stream that the page belongs to.
        epoch_ended: Whether the author has ended that stream's epoch.
        files: The SHA-256 and size in bytes of every attachment.
    """

    page_file: PageFile
    stream: Stream
    epoch_ended: bool
    files: tuple[tuple[str, int], ...]


@record(frozen=False)
class PageResult:
    """The outcome of reading one page file.

    Attributes:
        done: Whether the file need not be read again.
        new: Whether the page was stored for the first time.
        has_unexplained_gap: Whether an item is missing that a later page may declare erased.
        items: The number of new items stored.
        processed: How many of them needed no handler and were marked as processed.
        problem: A description of what was rejected, if anything.
        pending: The page, if it is waiting for attachments.
    """

    done: bool = True
    new: bool = False
    has_unexplained_gap: bool = False
    items: int = 0
    processed: int = 0
    problem: str | None = None
    pending: PendingPage | None = None


def store_page(
    peer: LocalPeer, page: Page, is_ignored: Callable[[str], bool] | None = None
) -> PageResult:
    """Store a verified page and its items, and detect conflicting pages of its author (forks).

    Storing the same page again has no effect. Must be called inside a transaction.

    Args:
        peer: The local peer.
        page: A page whose signature and author were verified.
        is_ignored: Returns whether items of a kind need no handler. If that holds for all items and
            the page is next in order, they are marked as processed at once.
    """
    received = peer.home.received
    header = page.header
    epoch_ended = header.epoch in remote_epochs.get_ended_epochs(peer, header.author)
    stream = received.ensure_stream(page.stream, epoch_ended=epoch_ended)
    if header.audience != ALL:
        answered = (TaskNotifier.kind, *list_kinds_with("answered"))
        awaits_reply = all(
            isinstance(item, Item) and item.head.kind in answered for item in page.items
        )
        received.schedule_receipt(header.author, is_urgent=not awaits_reply)
    adjacent = received.get_adjacent_pages(stream.row_id, header.seq)
    stored = adjacent.get(header.seq)
    if stored is not None:
        if stored.hash == page.hash:
            return PageResult()
        return _handle_fork(peer, page, stream, stored.signed_header)
    if header.seq < max(stream.floor, stream.first_kept_seq) and header.seq <= stream.received:
        return PageResult()
    rule = stream.frozen or _check_hash_chain(peer, page, stream, adjacent)
    if rule and not stream.frozen:
        freeze_stream(peer, stream, rule, header.seq)
    received.add_page(stream, header, page.hash, strip_items(page.envelope), rule)
    new_count = 0
    processed = False
    if rule is None:
        valid_items = [
            (index, item) for index, item in enumerate(page.items) if isinstance(item, Item)
        ]
        if header.audience == ALL:
            erasures = peer.home.erasures
            # Erase immediately, because this page may arrive before those that it explains, or
            # after a gap.
            if hashes := list_erased_hashes(page):
                erasures.erase(header.author, hashes, peer.home.state.age_days, is_local=False)
            if erased := erasures.get_erased_hashes(header.author):
                valid_items = [
                    (index, item)
                    for index, item in valid_items
                    if header.items[index] not in erased
                ]
        if is_ignored is not None and all(
            map(is_ignored, {item.head.kind for _, item in valid_items})
        ):
            processed = received.get_processed_seq(stream) == header.seq - 1
        now_ms = peer.clock.wall_ms()
        new_count = received.add_items(stream, header.seq, valid_items, now_ms, processed=processed)
        attached = [item for _, item in valid_items if item.head.attachments]
        if attached and header.audience != ALL:
            peer.home.attachments.add(attached, is_local=False)
            location = (header.author, header.epoch[:8], header.audience, header.seq)
            received.set_damaged(*location, damaged=False)
    received.advance(stream, header.floor)
    return PageResult(
        new=True,
        items=new_count,
        processed=new_count * processed,
        problem=f"page rejected under {rule}" if rule else None,
    )


def _check_hash_chain(
    peer: LocalPeer, page: Page, stream: IncomingStream, adjacent: dict[int, StoredPage]
) -> str | None:
    """Return the rule that a page breaks, if any.

    Each page must name the hash of its predecessor (STREAM-2), and a feed's head must be the one
    that was announced (STREAM-8).
    """
    seq = page.header.seq
    previous = adjacent.get(seq - 1)
    following = adjacent.get(seq + 1)
    if seq == stream.announced_seq and page.hash != stream.announced_hash:
        return "STREAM-8"
    if previous is not None and previous.hash != page.header.prev:
        # The stored predecessor is the fork. Its author must learn that the other version never
        # arrived.
        peer.home.received.refuse_page(stream.row_id, seq - 1, "STREAM-2")
        return "STREAM-2"
    if following is not None and following.prev != page.hash:
        return "STREAM-2"
    return None


def _handle_fork(peer: LocalPeer, page: Page, stream: IncomingStream, other: bytes) -> PageResult:
    """Freeze a stream that has two different pages at one position (STREAM-1)."""
    record_fork(peer, stream, page.header.seq, other, strip_items(page.envelope))
    return PageResult(
        problem=(
            f"STREAM-1: {page.header.author} signed two different pages with number "
            f"{page.header.seq}"
        )
    )


def record_fork(
    peer: LocalPeer, stream: IncomingStream, seq: int, first: bytes, second: bytes
) -> None:
    """Store the proof that an author signed two different pages with the same number (a fork).

    No more pages of that sequence (stream) are accepted.

    Args:
        peer: The local peer.
        stream: The forked stream.
        seq: The sequence number of both pages.
        first: The signed header of the stored page.
        second: The signed header of the conflicting page.

    Raises:
        RuleError: The headers do not prove a fork (PAGE-9).
    """
    # A remote cluster may belong to another network.
    network = canonical.decode(first)["signed"]["network"]
    proof = prove_equivocation(first, second, network)
    peer.home.misbehaviour.add(
        stream.author,
        "equivocation",
        stream.key,
        proof.first + b"\n" + proof.second,
        peer.clock.wall_ms(),
    )
    peer.home.received.refuse_page(stream.row_id, seq, "STREAM-1")
    freeze_stream(peer, stream, "STREAM-1", seq)


def freeze_stream(peer: LocalPeer, stream: IncomingStream, rule: str, seq: int) -> None:
    """Stop accepting a page sequence (stream) that has conflicting pages, and notify the user.

    Args:
        peer: The local peer.
        stream: The forked stream.
        rule: The id of the rule that revealed the fork.
        seq: The sequence number at which the stream forked.
    """
    peer.home.received.freeze(stream.row_id, rule)
    peer.home.problems.open(
        "forked_stream",
        "critical",
        f"{rule}: {stream.author} signed conflicting versions of page {seq}; no more pages are "
        "accepted from that stream of pages",
        f"ask its owner to run `peer member repair --as {peer.short_name(stream.author)}`, or ask "
        f"a steward to retire the key of {stream.author}",
        peer.clock.wall_ms(),
        f"{stream.author}:{stream.epoch}",
    )
