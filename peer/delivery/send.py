"""Delivering: pages are formed, and put into inboxes or, where those cannot be written, the outbox.

Rules of pages: here alone a number of a stream is taken and signed. Taking the number, signing and
storing the bytes are one transaction; the bytes are never made again. Whoever calls has checked
that this home is the only one of its identity. At most 100 pages to one reader are open, and few
where its inbox is crowded; what is beyond waits, and goes out in bigger pages. Where pages that are
open follow some that are not offered any more, and none says so, an empty one does.

Rules of delivery: what counts is what lies in the shared folder and what receipts say, not what was
done before: each time the recipient's inbox is listed, and every page that is neither there nor
received is placed again, byte for byte. Published pages stand in the feed in the same way.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from peer.core.context import DEFAULT_TTL_MS, Context
from peer.delivery import key_state
from peer.delivery.read_receipts import is_acknowledged, read_receipt, requeue_lost_messages
from peer.governance.policy import have_rules_changed
from peer.storage.sent import OutgoingStream, SentPage
from soma_protocol import limits
from soma_protocol.errors import MissingError, ShareDeniedError, ShareError, SpecialFileError
from soma_protocol.messages import Item
from soma_protocol.page import ALL, PageHeader, build_page
from soma_registry import inbox, outbox, peer_folder
from soma_registry.layout import PageName

if TYPE_CHECKING:
    from peer.core.tick_report import TickReport

# What a header, its signature and the frame around the items may take; each hash takes 67 more.
_FRAME_BYTES = 1_200
_HASH_BYTES = 67
# Large folders are slow on many drives. A few pages may always lie there, whoever filled the inbox.
LARGE_INBOX_FILES = 1_000
MAX_PAGES_TO_LARGE_INBOX = 16


def build_pages(
    peer: Context, audience: str, items: Sequence[Item] = (), due_ms: int | None = None
) -> tuple[list[SentPage], bool]:
    """Keep new items, and form every page that may go out now; inside a transaction.

    `due_ms`: when the term of these items ends, if they have one. Returns the pages, and whether
    items wait on for one.
    """
    key_state.require_not_exported(peer)
    if have_rules_changed(peer):
        from peer.governance.approval_requests import apply_decisions

        apply_decisions(peer)
    outgoing = peer.home.sent
    now = peer.clock.wall_ms()
    line = outgoing.get_stream(peer.home.state.epoch, audience)
    if line.has_waiting or line.stopped or not items:
        outgoing.add(items, audience, now, due_ms=due_ms)
        pages = [] if line.stopped else _build_waiting_pages(peer, line)
        return pages, outgoing.get_stream(line.epoch, audience).has_waiting
    pages = []
    while items and has_window_space(peer, line):
        datas = [item.data for item in items]
        count = _count_fitting_items(peer, datas, audience)
        hashes = [item.hash for item in items[:count]]
        page, line = _build_page(peer, line, datas[:count], hashes)
        outgoing.add(items[:count], audience, now, page, due_ms)
        if due_ms is not None:
            peer.home.expiry.set_page_deadline(page.row_id, [], due_ms)
        pages.append(page)
        items = items[count:]
    outgoing.add(items, audience, now, due_ms=due_ms)
    outgoing.cache_stream(line._replace(has_waiting=True) if items else line)
    return pages, bool(items)


def _build_waiting_pages(peer: Context, stream: OutgoingStream) -> list[SentPage]:
    pages: list[SentPage] = []
    while has_window_space(peer, stream):
        waiting = peer.home.sent.list_waiting(stream.audience, limits.page_items_max)
        if not waiting:
            break
        chosen = waiting[
            : _count_fitting_items(peer, [item.data for item in waiting], stream.audience)
        ]
        page, stream = _build_page(peer, stream, [item.data for item in chosen])
        ns = [item.row_id for item in chosen]
        peer.home.sent.assign_to_page(page, ns)
        terms = [item.due_ms for item in chosen if item.due_ms is not None]
        if terms and stream.audience != ALL:
            usual = [peer.age_ms + DEFAULT_TTL_MS] if len(terms) < len(chosen) else []
            peer.home.expiry.set_page_deadline(page.row_id, ns, max(terms + usual))
        pages.append(page)
    # A feed's floor stands in the heartbeat.
    silent = (
        stream.audience != ALL
        and (stream.must_announce_floor or stream.open_pages)
        and stream.floor > stream.announced_floor
    )
    if silent and not pages and has_window_space(peer, stream):
        page, stream = _build_page(peer, stream, [])
        pages.append(page)
    return pages


def has_window_space(peer: Context, stream: OutgoingStream) -> bool:
    """Whether one more page may be open in a stream, by the last look at its reader's inbox."""
    crowded = stream.open_pages >= MAX_PAGES_TO_LARGE_INBOX and peer.home.state.get_int(
        f"crowded:{stream.audience}"
    )
    most = MAX_PAGES_TO_LARGE_INBOX if crowded else limits.stream_pages_unreceipted_max
    return stream.audience == ALL or stream.open_pages < most


def _build_page(
    peer: Context, stream: OutgoingStream, items: list[bytes], hashes: list[str] | None = None
) -> tuple[SentPage, OutgoingStream]:
    now = peer.clock.wall_ms()
    header = PageHeader(
        network=peer.identity.network,
        author=peer.address,
        key=peer.signer.key,
        epoch=stream.epoch,
        audience=stream.audience,
        seq=stream.seq + 1,
        prev=stream.digest,
        floor=min(stream.floor, stream.seq + 1),
        at=now,
    )
    digest, data = build_page(header, items, peer.signer, hashes)
    page = peer.home.sent.add_page(stream, header, digest, data)
    return page, stream._replace(
        seq=header.seq,
        digest=digest,
        announced_floor=header.floor,
        open_pages=stream.open_pages + 1,
    )


def _count_fitting_items(peer: Context, items: list[bytes], audience: str) -> int:
    """How many items, from the first, one page holds; in a feed so many as can be carried on.

    To another cluster each goes alone.
    """
    if "@" in peer.short_name(audience):
        return 1
    room = limits.page_bytes_max - _FRAME_BYTES
    most = limits.page_items_max
    if audience == ALL:
        room = limits.feed_page_bytes_max - _FRAME_BYTES
        most = limits.feed_page_items_max
    for count, data in enumerate(items[:most]):
        room -= len(data) + 1 + _HASH_BYTES
        if room < 0:
            return max(count, 1)
    return min(len(items), most)


InboxListing = dict[PageName, int | None]
AUDITED_PAGES_PER_TICK = 8
MAX_UNKNOWN_PAGES = 2_000  # looked at in a tick; the rest in the next ones
MAX_RECEIPT_CHECKS = 3


def deliver_pending(peer: Context, report: TickReport) -> None:
    """Bring everything that waits or is under way to its readers."""
    _recheck_receipts(peer, report)
    for audience in peer.home.sent.list_pending_audiences():
        if not peer.should_continue():
            return
        try:
            if audience == ALL:
                report.published += publish_feed(peer)
            else:
                report.delivered += send_messages(peer, audience)
        except ShareError as error:
            report.problems.append(f"what is for {peer.short_name(audience)} waits: {error}")
    for audience in [*peer.home.state.list_suffixes("mail:"), ALL]:
        try:
            if audience == ALL:
                repair_feed(peer, report)
            else:
                _clean_pull_outbox(peer, audience, report)
        except ShareError as error:
            report.problems.append(f"my outbox could not be mended: {error}")
    from peer.delivery import upload

    try:
        upload.reconcile_attachments(peer, report)
    except ShareError as error:
        report.problems.append(f"my attachments could not be seen to: {error}")


def _recheck_receipts(peer: Context, report: TickReport) -> None:
    """A reader in a new epoch may have lost what it receipted: ask its receipt again.

    Where that is gone nobody would miss it: neither of us sends anything. So after some looks all
    that was received is offered again, and the reader, who knows it, answers with a receipt.
    """
    state = peer.home.state
    for address in state.list_suffixes("recheck:"):
        try:
            read_receipt(peer, peer.short_name(address))
        except ShareError as error:
            report.problems.append(f"receipt of {peer.short_name(address)}: {error}")
            continue
        epoch, _, looks = (state.get_text(f"recheck:{address}") or "").partition(" ")
        if not epoch:
            continue
        with peer.home.transaction():
            if epoch in peer.home.receipts.list_epochs(address):
                state.delete(f"recheck:{address}")
            elif int(looks or 0) + 1 < MAX_RECEIPT_CHECKS:
                state.put(f"recheck:{address}", f"{epoch} {int(looks or 0) + 1}")
            else:
                peer.home.receipts.reopen_all(address, peer.age_ms)
                requeue_lost_messages(peer, address)
                peer.home.sent.requeue_ended_epochs(state.earlier_epochs, address)
                state.delete(f"recheck:{address}")


def send_messages(peer: Context, audience: str) -> int:
    """Read the receipt, place again what is missing, form and place what waits; counts pages."""
    if "@" in peer.short_name(audience):
        from peer.delivery.cross_cluster import send_via_bridge  # few clusters are linked

        return send_via_bridge(peer, audience)
    to = peer.short_name(audience)
    listing = sync_recipient_state(peer, audience)
    with peer.home.transaction():
        build_pages(peer, audience)
    open_pages = peer.home.sent.list_open_pages(audience)
    window = open_pages[: limits.stream_pages_unreceipted_max]
    return write_pages(peer, to, window, listing).pages


def sync_recipient_state(peer: Context, audience: str) -> InboxListing | None:
    """What the shared folder says of my messages to somebody, before anything is signed.

    Its receipt is taken; returned is what lies in its inbox, or None where that cannot be used,
    so that it must fetch.

    HumanNeededError where another one of me has written to it.
    """
    to = peer.short_name(audience)
    read_receipt(peer, to)
    kept = outbox.list_own_pages(
        peer.share, peer.name, to, key_state.build_current_epoch_filter(peer)
    )
    key_state.detect_clone_in_outbox(peer, to, kept.sizes)
    is_to_tidy = kept.sizes or kept.junk_count > peer_folder.JUNK_THRESHOLD
    if is_to_tidy and peer.home.state.get_text(f"mail:{audience}") is None:
        with peer.home.transaction(durable=False):  # so that this tick, or the next, clears it
            peer.home.state.put(f"mail:{audience}", 1)
    try:
        found = inbox.list_author_pages(peer.share, to, peer.name)
    except (ShareDeniedError, MissingError, SpecialFileError):
        return None
    key_state.detect_clone_in_inbox(peer, to, found.sizes)
    _record_inbox_congestion(peer, audience, congested=found.total_entries >= LARGE_INBOX_FILES)
    return found.sizes


def _record_inbox_congestion(peer: Context, audience: str, *, congested: bool) -> None:
    state = peer.home.state
    if congested != bool(state.get_int(f"crowded:{audience}")):
        with peer.home.transaction(durable=False):
            state.put(f"crowded:{audience}", 1) if congested else state.delete(
                f"crowded:{audience}"
            )


class WriteResult(NamedTuple):
    """How many pages were put in the shared folder, and how many of them wait to be fetched."""

    pages: int
    pulled: int


def write_pages(
    peer: Context, recipient: str, pages: list[SentPage], listing: InboxListing | None
) -> WriteResult:
    """Put pages where their reader looks, except those that lie there already."""
    missing = [
        page
        for page in pages
        if not listing or listing.get(get_page_name(peer, page)) != len(page.data)
    ]
    fetchable: dict[int, bool] = {}
    try:
        _upload_page_attachments(peer, missing)
        for page in missing:
            pushed = listing is not None and _push_to_inbox(peer, recipient, page)
            fetchable[page.row_id] = not pushed and _write_to_outbox(peer, recipient, page)
    finally:
        _record_write_results(peer, missing, fetchable)
    return WriteResult(len(missing), sum(fetchable.values()))


def _upload_page_attachments(peer: Context, pages: list[SentPage]) -> None:
    """The files that items of these pages name are there before the pages."""
    if any(b'"attachments":' in page.data for page in pages):  # inside a text it has backslashes
        from peer.delivery import upload

        upload.upload_attachments(peer, {page.row_id for page in pages})


def _record_write_results(
    peer: Context, pages: list[SentPage], pulled_by_page: dict[int, bool]
) -> None:
    """Write down only what differs from what `build_pages` took for granted: pushed, at once."""
    unplaced = [page.row_id for page in pages if page.row_id not in pulled_by_page]
    pulled = [n for n, is_fetchable in pulled_by_page.items() if is_fetchable]
    again = [
        page.row_id for page in pages if page.row_id in pulled_by_page and page.placed_at is None
    ]
    if unplaced or pulled or again:
        now = peer.clock.wall_ms()
        with peer.home.transaction(durable=False):
            peer.home.sent.mark_unwritten(unplaced)
            peer.home.sent.mark_written(again, now)
            peer.home.sent.mark_pulled(pulled, now)
            if pulled:
                peer.home.state.put(f"mail:{pages[0].audience}", 1)


def _write_to_outbox(peer: Context, recipient: str, page: SentPage) -> bool:
    """Keep a page for `to` in my own outbox, where it may lie already; always True."""
    name = get_page_name(peer, page)
    if not _outbox_has_page(peer, recipient, name, page.data):
        outbox.publish_page(peer.share, recipient, name, page.data)
    return True


def _push_to_inbox(peer: Context, recipient: str, page: SentPage) -> bool:
    try:
        inbox.deliver_page(peer.share, recipient, get_page_name(peer, page), page.data)
    except (ShareDeniedError, MissingError, SpecialFileError):
        return False
    return True


def _clean_pull_outbox(peer: Context, audience: str, report: TickReport) -> None:
    """Messages that were fetched and receipted, or withdrawn, leave my outbox, and so does junk."""
    from peer.delivery import outbox_cleanup
    from peer.delivery.cleanup import remove_junk_files

    to = peer.short_name(audience)
    read_receipt(peer, to)
    there = outbox.list_own_pages(
        peer.share, peer.name, to, key_state.build_current_epoch_filter(peer)
    )
    remove_junk_files(
        peer, outbox.outbox_folder(peer.name, to), there.junk_count, outbox.is_page_file, report
    )
    open_pages = (
        len(there.sizes) == outbox.MAX_LISTED_PAGES or there.junk_count > peer_folder.JUNK_THRESHOLD
    )
    strange = 0
    for name in there.sizes:
        covered = peer.home.sent.is_acknowledged(name.epoch8, audience, name.seq)
        if covered is None:
            strange += 1
            if strange > MAX_UNKNOWN_PAGES:
                open_pages = True
                break
            covered = is_acknowledged(peer, audience, name)
            gone = (
                not covered
                and outbox_cleanup.remove_if_foreign_page(peer, to, name, report) is False
            )
        else:
            gone = False
        if covered:
            outbox.remove_page(peer.share, to, name)
        open_pages = open_pages or not (covered or gone)
    if not open_pages:
        with peer.home.transaction(durable=False):
            peer.home.state.delete(f"mail:{audience}")


def get_page_name(peer: Context, page: SentPage) -> PageName:
    """What the file of one of my pages is called."""
    return PageName(peer.name, page.epoch[:8], page.seq)


def publish_feed(peer: Context) -> int:
    """Form and place feed pages of everything that waits; counts pages."""
    key_state.detect_clone_in_feed(peer)
    with peer.home.transaction():
        pages, _ = build_pages(peer, ALL)
    write_feed_pages(peer, pages)
    return len(pages)


def write_feed_pages(peer: Context, pages: list[SentPage]) -> None:
    """Put own pages into the feed."""
    try:
        _upload_page_attachments(peer, pages)
        for page in pages:
            outbox.publish_page(peer.share, None, get_page_name(peer, page), page.data)
    except ShareError:
        with peer.home.transaction(durable=False):
            peer.home.sent.mark_unwritten([page.row_id for page in pages])
        raise


def repair_feed(peer: Context, report: TickReport) -> None:
    """Own feed files that are missing, of another size, or (a few a tick) of other bytes."""
    from peer.delivery.cleanup import remove_junk_files

    sizes = peer.home.sent.get_page_sizes(ALL)
    known = {PageName(peer.name, epoch[:8], seq) for epoch, seq in sizes}
    there, junk = outbox.list_own_page_sizes(peer.share, peer.name, None, known.__contains__)
    remove_junk_files(
        peer, outbox.outbox_folder(peer.name, None), junk, outbox.is_page_file, report
    )
    strange = [name for name in there if name not in known]
    audited = _select_audited(peer, len(sizes) + len(strange))
    if strange or peer.home.state.list_suffixes("kept:"):
        # First: another life of mine may have taken back what stands in pages of this one.
        _clean_feed(peer, strange, {index - len(sizes) for index in audited}, report)
        sizes = peer.home.sent.get_page_sizes(ALL)
    for index, ((epoch, seq), size) in enumerate(sizes.items()):
        name = PageName(peer.name, epoch[:8], seq)
        if there.get(name) == size and index not in audited:
            continue
        page = peer.home.sent.get_page(epoch, ALL, seq)
        if page is None:
            continue
        holds = _outbox_has_page(peer, None, name, page.data)
        if not holds:
            outbox.publish_page(peer.share, None, name, page.data)
        if not holds or size < 0:  # an error may be told of what came to stand there all the same
            with peer.home.transaction(durable=False):
                peer.home.sent.mark_written([page.row_id], peer.clock.wall_ms())


def _select_audited(peer: Context, file_count: int) -> set[int]:
    """Which of so many files are read in this tick, in turn."""
    tick = peer.home.state.get_int("tick")
    return {
        (tick * AUDITED_PAGES_PER_TICK + step) % file_count
        for step in range(AUDITED_PAGES_PER_TICK if file_count else 0)
    }


def _clean_feed(
    peer: Context, unknown: list[PageName], audited: set[int], report: TickReport
) -> None:
    """What nobody of mine published goes; what a lost life of mine did stays while it is whole."""
    from peer.delivery import outbox_cleanup

    kept = set(peer.home.state.list_suffixes("kept:"))
    paths = {name: outbox.page_path(None, name) for name in unknown}
    if gone := sorted(kept.difference(paths.values())):
        with peer.home.transaction(durable=False):
            for path in gone:
                peer.home.state.delete(f"kept:{path}")
    looks = 0
    for index, (name, path) in enumerate(paths.items()):
        if path in kept and index not in audited:
            continue
        looks += 1
        if looks > MAX_UNKNOWN_PAGES:
            break
        mine = outbox_cleanup.remove_if_foreign_page(peer, None, name, report)
        if mine is not None and mine != (path in kept):
            with peer.home.transaction(durable=False):
                state = peer.home.state
                flag = f"kept:{path}"
                state.put(flag, state.age_days) if mine else state.delete(flag)


def _outbox_has_page(peer: Context, recipient: str | None, name: PageName, data: bytes) -> bool:
    try:
        return outbox.read_page(peer.share, recipient, name) == data
    except ShareError:
        return False
