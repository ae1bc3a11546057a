"""Verify and store incoming pages.

The checks run in this order:

1. Format and signature (`verify_page`).
2. The file name matches the header (PAGE-10).
3. The roster admits the author and key (PAGE-11, PAGE-12).
4. The stream: duplicates, forks and the hash chain (STREAM-1 to STREAM-3).

A page that fails is quarantined with the rule that it broke. A file that does not parse may be
incompletely written, so it is read again on the next tick first.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.local_peer import LocalPeer
from peer.delivery import remote_epochs
from peer.governance.authorization import Authorization
from peer.storage.mail.received import IncomingStream, StoredPage
from soma_protocol import canonical
from soma_protocol.errors import RuleError
from soma_protocol.messages import Item, Relay
from soma_protocol.page import (
    ALL,
    Page,
    Stream,
    list_erased_hashes,
    prove_equivocation,
    strip_items,
    verify_page,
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


def accept_page(
    peer: LocalPeer,
    authorization: Authorization,
    page_file: PageFile,
    data: bytes,
    *,
    is_ignored: Callable[[str], bool] | None = None,
    parsed: Page | None = None,
) -> PageResult:
    """Verify a page file, and store or quarantine it in one transaction.

    The transaction need not be durable. The author keeps resending the page until a receipt covers
    it, and a receipt's number is committed durably, with all earlier writes, before it is shared.

    Args:
        peer: The local peer.
        authorization: The effective roster.
        page_file: The file's location.
        data: The file's bytes.
        is_ignored: See `store_page`.
        parsed: The result of `verify_page` for these bytes, if it is already known.
    """
    try:
        page = parsed or _parse_page(peer, page_file, data)
        _check_location(peer, page, page_file)
        if _is_invitation_leftover(peer, authorization, page):
            return PageResult()  # Its author sends the items again under its own key.
        _check_author(peer, authorization, page)
    except RuleError as error:
        if error.rule == "PAGE-7" and page_file.audience == ALL:
            return PageResult(done=False, has_unexplained_gap=True)
        if error.rule == "PAGE-12" and _is_stored(peer, page):
            # It was stored before the key was revoked, and the file has not been removed yet.
            return PageResult()
        return _quarantine_page(peer, page_file, data, error)
    with peer.home.transaction(durable=False):
        # Check inside the transaction, because an erasure may delete files.
        if files := _list_files_if_incomplete(peer, page):
            epoch_ended = page.header.epoch in remote_epochs.get_ended_epochs(
                peer, page.header.author
            )
            return PageResult(
                done=False, pending=PendingPage(page_file, page.stream, epoch_ended, files)
            )
        result = store_page(peer, page, is_ignored)
        _record_damage(peer, page_file, damaged=False)
        for index, item in enumerate(page.items):
            if result.items and isinstance(item, Item) and page_file.audience != ALL:
                item = _unwrap_relay(peer, item, page.header.key)  # noqa: PLW2901
            if isinstance(item, RuleError):
                item_path = f"{page_file.path}#{index}"
                raw = canonical.encode(page.envelope.rest["items"][index])
                peer.home.quarantine.add(
                    item_path, raw, item, peer.clock.wall_ms(), author=page.header.author
                )
                result.problem = f"{item_path}: {item}"
    return result


def _unwrap_relay(peer: LocalPeer, item: Item, key: str) -> Item | RuleError:
    """Ingest the mail inside a relay item, and return the item or the rule that it breaks."""
    if isinstance(item.body, Relay):
        from peer.delivery.cross_cluster import receive_relay  # Deferred: an import cycle.

        try:
            receive_relay(peer, item, key)
        except RuleError as error:
            return error
    return item


def _parse_page(peer: LocalPeer, page_file: PageFile, data: bytes) -> Page:
    """Verify a page's format and signature, allowing a feed page to omit erased items."""
    if page_file.audience == ALL:
        erased = peer.home.erasures.get_erased_hashes(peer.full_address(page_file.name.author))
        if erased:
            return verify_page(data, peer.identity.network, erased)
    return verify_page(data, peer.identity.network)


def _list_files_if_incomplete(peer: LocalPeer, page: Page) -> tuple[tuple[str, int], ...]:
    """Return all attachments of a new direct page if any is missing, and nothing otherwise."""
    files = {
        (attachment.sha256, attachment.size): None
        for item in page.items
        if page.header.audience != ALL and isinstance(item, Item)
        for attachment in item.head.attachments
    }
    if all(peer.blobs.get_size(sha256) == size for sha256, size in files):
        return ()
    seq = page.header.seq
    stream = peer.home.received.get_stream(page.stream)
    if stream is None:
        return tuple(files)
    is_stored = (
        seq <= stream.received or peer.home.received.get_page(stream.row_id, seq) is not None
    )
    return () if is_stored or stream.frozen else tuple(files)


def _check_location(peer: LocalPeer, page: Page, page_file: PageFile) -> None:
    """Raise RuleError unless the file's name and folder match the page's header."""
    header = page.header
    location = (header.author, header.epoch[:8], header.seq, header.audience)
    name = page_file.name
    if location != (peer.full_address(name.author), name.epoch8, name.seq, page_file.audience):
        raise RuleError(
            "PAGE-10",
            f"page {header.seq} from {header.author} to {header.audience} has the wrong file name "
            "or folder",
        )


def _is_invitation_leftover(peer: LocalPeer, authorization: Authorization, page: Page) -> bool:
    header = page.header
    member = authorization.find_member(peer.short_name(header.author))
    return member is not None and remote_epochs.is_invitation_leftover(
        peer, member, header.key, header.epoch
    )


def _check_author(peer: LocalPeer, authorization: Authorization, page: Page) -> None:
    """Raise RuleError unless the roster admits the page's author with the signing key."""
    member = authorization.find_member(peer.short_name(page.header.author))
    state = None if member is None else member.get_key_state(page.header.key)
    if state is None:
        raise RuleError(
            "PAGE-11", f"the roster does not list {page.header.author} with this signing key"
        )
    if state == "compromised":
        raise RuleError("PAGE-12", "a steward declared the signing key compromised")


def _quarantine_page(
    peer: LocalPeer, page_file: PageFile, data: bytes, error: RuleError
) -> PageResult:
    """Quarantine an invalid page, unless it may be incomplete and needs another read."""
    state = peer.home.state
    quarantine = peer.home.quarantine
    # A file in the author's folder stays there and can be checked again after a crash.
    with peer.home.transaction(durable=not page_file.in_author_folder):
        tick = state.get_int("tick")
        author = peer.full_address(page_file.name.author)
        added = quarantine.add_unless_incomplete(
            page_file.path, data, error, tick, peer.clock.wall_ms(), author
        )
        if added is None:
            return PageResult(done=False)
        _record_damage(peer, page_file, damaged=True)
    return PageResult(problem=f"{page_file.path}: {error}")


def _is_stored(peer: LocalPeer, page: Page) -> bool:
    """Return whether exactly this page is already stored."""
    stream = peer.home.received.get_stream(page.stream)
    stored = None if stream is None else peer.home.received.get_page(stream.row_id, page.header.seq)
    return stored is not None and stored.digest == page.digest


def _record_damage(peer: LocalPeer, page_file: PageFile, *, damaged: bool) -> None:
    """Update the damaged pages in the next receipt, since only the author can rewrite them."""
    if not page_file.in_author_folder or (damaged and not page_file.report_damage):
        return
    name = page_file.name
    author = peer.full_address(page_file.name.author)
    if peer.home.received.set_damaged(author, name.epoch8, page_file.audience, name.seq, damaged):
        peer.home.received.schedule_receipt(author)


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
        received.schedule_receipt(header.author)
    adjacent = received.get_adjacent_pages(stream.row_id, header.seq)
    stored = adjacent.get(header.seq)
    if stored is not None:
        if stored.digest == page.digest:
            return PageResult()
        return _handle_fork(peer, page, stream, stored.signed_header)
    if header.seq < max(stream.floor, stream.first_kept_seq) and header.seq <= stream.received:
        return PageResult()
    rule = stream.frozen or _check_hash_chain(peer, page, stream, adjacent)
    if rule and not stream.frozen:
        freeze_stream(peer, stream, rule, header.seq)
    received.add_page(stream, header, page.digest, strip_items(page.envelope), rule)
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
        problem=f"page rejected under rule {rule}" if rule else None,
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
    if seq == stream.announced and page.digest != stream.announced_hash:
        return "STREAM-8"
    if previous is not None and previous.digest != page.header.prev:
        # The stored predecessor is the fork. Its author must learn that the other version never
        # arrived.
        peer.home.received.refuse_page(stream.row_id, seq - 1, "STREAM-2")
        return "STREAM-2"
    if following is not None and following.prev != page.digest:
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
        "double-use",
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
    peer.home.notices.open(
        f"frozen:{stream.author}:{stream.epoch}",
        "human",
        f"{rule}: {stream.author} signed conflicting versions of page {seq}; no more pages are "
        "accepted from that stream of pages",
        f"ask its owner to run `peer repair --as {peer.short_name(stream.author)}`, or ask a "
        f"steward to retire the key of {stream.author}",
        peer.clock.wall_ms(),
    )
