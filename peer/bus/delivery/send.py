"""Build signed pages and write them to the recipient's inbox, or to the local outbox as a fallback.

**Building.** Only this module allocates and signs a stream's sequence numbers. Allocating the
number, signing and storing the bytes are one transaction, and a page is never built twice. The
caller has checked that this home has no clone. At most 100 pages per recipient are unacknowledged,
and fewer if its inbox is congested; further items wait and go out in larger pages. If earlier pages
have expired and no later page announces that, an empty page does.

**Delivery.** Only the contents of the shared folder and the receipts count, not what was done
before. Each delivery lists the recipient's inbox, and rewrites every page that is neither there nor
acknowledged, byte for byte. The feed is repaired in the same way. Pages are encrypted as they
are written, so a rewrite uses the current key. Without a cluster key, feed items wait (CRYPT-7).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import filterfalse
from typing import TYPE_CHECKING

from peer.bus.delivery import agent_keys, key_state
from peer.bus.delivery.read_receipts import is_acknowledged, read_receipt
from peer.home.encryption import keyring
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.sent import OutgoingStream, SentPage
from peer.trust.governance.charter_rules import have_rules_changed
from soma_protocol import limits
from soma_protocol.errors import MissingError, ShareDeniedError, ShareError, SpecialFileError
from soma_protocol.file_encryption import encrypted_size, read_key_id
from soma_protocol.messages import Item
from soma_protocol.page import ALL, PageHeader, build_page
from soma_protocol.records import NamedTuple
from soma_registry import inbox, outbox, peer_folder
from soma_registry.batch import get_batching
from soma_registry.drive.access import get_drive
from soma_registry.layout import PageName

if TYPE_CHECKING:
    from peer.home.tick_report import TickReport

# The space reserved for a page's header, signature and framing, and for each item's hash.
_FRAME_BYTES = 1_200
_HASH_BYTES = 67
# Large folders are slow on many drives. A few pages are always allowed, so that filling an inbox
# cannot block delivery.
LARGE_INBOX_FILES = 1_000
MAX_PAGES_TO_LARGE_INBOX = 16
LONG_FEED_PAGES = 200


def build_pages(
    peer: LocalPeer,
    audience: str,
    items: Sequence[Item] = (),
) -> tuple[list[SentPage], bool]:
    """Store new items, and build every page that the send window allows.

    Must be called inside a transaction.

    Args:
        peer: The local peer.
        audience: The recipient's full address, or `ALL` for the feed.
        items: New items to send after those that are already waiting.

    Returns:
        The new pages, and whether any items are still waiting for a page.
    """
    key_state.reload_signing_key(peer)
    if have_rules_changed(peer):
        from peer.trust.approvals.signed import apply_decisions

        apply_decisions(peer)
    sent = peer.home.sent
    now_ms = peer.clock.wall_ms()
    stream = sent.get_stream(peer.home.state.epoch, audience)
    if stream.has_waiting or stream.stop_reason or not items:
        sent.add(items, audience, now_ms)
        pages = [] if stream.stop_reason else _build_waiting_pages(peer, stream)
        return pages, sent.get_stream(stream.epoch, audience).has_waiting
    pages = []
    while items and has_window_space(peer, stream):
        payloads = [item.data for item in items]
        count = _count_fitting_items(peer, payloads, audience)
        hashes = [item.hash for item in items[:count]]
        page, stream = _build_page(peer, stream, payloads[:count], hashes)
        sent.add(items[:count], audience, now_ms, page)
        pages.append(page)
        items = items[count:]
    sent.add(items, audience, now_ms)
    sent.cache_stream(stream._replace(has_waiting=True) if items else stream)
    return pages, bool(items)


def _build_waiting_pages(peer: LocalPeer, stream: OutgoingStream) -> list[SentPage]:
    """Pack waiting items into pages, or build an empty page if the floor must be announced."""
    pages: list[SentPage] = []
    while has_window_space(peer, stream):
        waiting = peer.home.sent.list_waiting(stream.audience, limits.page_items_max)
        if not waiting:
            break
        count = _count_fitting_items(peer, [item.data for item in waiting], stream.audience)
        chosen = waiting[:count]
        page, stream = _build_page(peer, stream, [item.data for item in chosen])
        row_ids = [item.row_id for item in chosen]
        peer.home.sent.assign_to_page(page, row_ids)
        pages.append(page)
    # A feed's floor is announced in the heartbeat instead.
    must_announce_floor = (
        stream.audience != ALL
        and (stream.must_announce_floor or stream.open_pages)
        and stream.floor > stream.announced_floor
    )
    if must_announce_floor and not pages and has_window_space(peer, stream):
        page, stream = _build_page(peer, stream, [])
        pages.append(page)
    return pages


def has_window_space(peer: LocalPeer, stream: OutgoingStream) -> bool:
    """Return whether another page may be sent before the recipient acknowledges earlier ones.

    This limit, the send window, is smaller if the recipient's inbox was congested when it was last
    listed. The feed has no window, but waits for the cluster key.
    """
    if stream.audience == ALL:
        return not is_feed_held(peer)
    is_congested = stream.open_pages >= MAX_PAGES_TO_LARGE_INBOX and peer.home.state.get(
        state_keys.INBOX_CONGESTED[stream.audience]
    )
    window = MAX_PAGES_TO_LARGE_INBOX if is_congested else limits.stream_pages_unreceipted_max
    return stream.open_pages < window


def is_feed_held(peer: LocalPeer) -> bool:
    """Return whether nothing can be published until a steward provides a new cluster key."""
    return peer.is_encrypted and keyring.get_writing_key(peer) is None


def _build_page(
    peer: LocalPeer, stream: OutgoingStream, items: list[bytes], hashes: list[str] | None = None
) -> tuple[SentPage, OutgoingStream]:
    """Sign and store the next page of a stream, and return it with the updated stream."""
    now_ms = peer.clock.wall_ms()
    header = PageHeader(
        network=peer.identity.network,
        author=peer.address,
        key=peer.signer.key,
        epoch=stream.epoch,
        audience=stream.audience,
        seq=stream.seq + 1,
        prev=stream.hash,
        floor=min(stream.floor, stream.seq + 1),
        at=now_ms,
    )
    digest, data = build_page(header, items, peer.signer, hashes)
    page = peer.home.sent.add_page(stream, header, digest, data)
    return page, stream._replace(
        seq=header.seq,
        hash=digest,
        announced_floor=header.floor,
        open_pages=stream.open_pages + 1,
    )


def _count_fitting_items(peer: LocalPeer, items: list[bytes], audience: str) -> int:
    """Return how many leading items fit into one page.

    Feed pages are small enough to be forwarded, and cross-cluster pages hold one item.
    """
    if "@" in peer.short_name(audience):
        return 1
    free_bytes = limits.page_bytes_max - _FRAME_BYTES
    max_items = limits.page_items_max
    if audience == ALL:
        free_bytes = limits.feed_page_bytes_max - _FRAME_BYTES
        max_items = limits.feed_page_items_max
    for count, data in enumerate(items[:max_items]):
        free_bytes -= len(data) + 1 + _HASH_BYTES
        if free_bytes < 0:
            return max(count, 1)
    return min(len(items), max_items)


InboxListing = dict[PageName, int | None]  # The size of each page file, if known.
AUDITED_PAGES_PER_TICK = 8
MAX_UNKNOWN_PAGES = 2_000  # Checked per tick.


def send_to_member(peer: LocalPeer, audience: str) -> int:
    """Deliver all waiting and unacknowledged messages to a member of the local cluster.

    Args:
        peer: The local peer.
        audience: The recipient's full address.

    Returns:
        The number of pages written.
    """
    recipient = peer.short_name(audience)
    if agent_keys.has_new_holder(peer, audience):
        return 0  # The next tick chooses the messages for it.
    listing = sync_recipient_state(peer, audience)
    if peer.is_encrypted and keyring.find_member_key(peer, recipient) is None:
        return 0  # The messages wait until they expire or the recipient gets a new key.
    with peer.home.transaction():
        pages, _ = build_pages(peer, audience)
        if get_batching(peer.share).is_rate_limited:  # They must never look sent before the push.
            peer.home.sent.mark_unwritten([page.row_id for page in pages])
    open_pages = peer.home.sent.list_open_pages(audience)
    window = open_pages[: limits.stream_pages_unreceipted_max]
    return write_pages(peer, recipient, window, listing).pages


def sync_recipient_state(
    peer: LocalPeer, audience: str, *, with_receipt: bool = True
) -> InboxListing | None:
    """Apply a recipient's receipt and list its inbox, before signing anything for it.

    Both are checked for signs that another copy of this home (a clone) is running.

    Args:
        peer: The local peer.
        audience: The recipient's full address.
        with_receipt: False leaves the receipt to the next tick.

    Returns:
        The sizes of the local peer's pages in the inbox, or None if the inbox is unusable and the
        recipient must pull from the local outbox.

    Raises:
        HumanNeededError: Another copy of this home has written to the recipient.
    """
    recipient = peer.short_name(audience)
    if agent_keys.is_name_reused(peer, audience):
        from peer.bus.delivery.resend import abandon_earlier_holder

        abandon_earlier_holder(peer, audience)
    if with_receipt:
        read_receipt(peer, recipient)
    _follow_key_change(peer, audience)
    agent_keys.record_holder(peer, audience)
    own_listing = outbox.list_own_pages(
        peer.share, peer.name, recipient, key_state.build_current_epoch_filter(peer)
    )
    key_state.detect_clone_in_outbox(peer, recipient, own_listing.sizes)
    needs_cleanup = own_listing.sizes or own_listing.junk_count > peer_folder.JUNK_THRESHOLD
    if needs_cleanup and not peer.home.state.has(state_keys.HAS_OUTBOX_MAIL[audience]):
        # The flag makes this tick or the next one clean the folder.
        with peer.home.transaction(durable=False):
            peer.home.state.put(state_keys.HAS_OUTBOX_MAIL[audience], 1)
    try:
        listing = inbox.list_author_pages(peer.share, recipient, peer.name)
    except ShareDeniedError, MissingError, SpecialFileError:
        return None
    key_state.detect_clone_in_inbox(peer, recipient, listing.sizes)
    _record_inbox_congestion(peer, audience, congested=listing.total_entries >= LARGE_INBOX_FILES)
    return listing.sizes


def _follow_key_change(peer: LocalPeer, audience: str) -> None:
    """Have the unacknowledged pages encrypted again if their recipient has a new key (CRYPT-7)."""
    key = keyring.find_member_key(peer, peer.short_name(audience)) if peer.is_encrypted else None
    if key is None or key == peer.home.state.get(state_keys.RECIPIENT_KEY[audience]):
        return
    sent = peer.home.sent
    with peer.home.transaction(durable=False):
        sent.mark_unwritten([page.row_id for page in sent.list_open_pages(audience)])
        peer.home.state.put(state_keys.RECIPIENT_KEY[audience], key)


def _record_inbox_congestion(peer: LocalPeer, audience: str, *, congested: bool) -> None:
    state = peer.home.state
    if congested != bool(state.get(state_keys.INBOX_CONGESTED[audience])):
        with peer.home.transaction(durable=False):
            if congested:
                state.put(state_keys.INBOX_CONGESTED[audience], 1)
            else:
                state.delete(state_keys.INBOX_CONGESTED[audience])


class WriteResult(NamedTuple):
    """The outcome of writing pages to the shared folder.

    Attributes:
        pages: The number of pages written.
        in_outbox: How many of them went to the local outbox, for the recipient to pull.
    """

    pages: int
    in_outbox: int


def write_pages(
    peer: LocalPeer, recipient: str, pages: list[SentPage], listing: InboxListing | None
) -> WriteResult:
    """Write the pages that are missing from a recipient's inbox, falling back to the outbox.

    Args:
        peer: The local peer.
        recipient: The recipient's short name.
        pages: The pages that should be available.
        listing: The result of `sync_recipient_state`.
    """
    missing = select_missing_pages(peer, pages, listing)
    pulled_by_page: dict[int, bool] = {}
    try:
        missing = _upload_page_attachments(peer, missing)
        for page in missing:
            pushed = listing is not None and _push_to_inbox(peer, recipient, page)
            pulled_by_page[page.row_id] = not pushed and _write_to_outbox(peer, recipient, page)
    finally:
        _record_write_results(peer, missing, pulled_by_page)
        _queue_until_durable(peer, list(pulled_by_page))
    return WriteResult(len(missing), sum(pulled_by_page.values()))


def start_inbox_writes(peer: LocalPeer, pages: Iterable[SentPage]) -> None:
    """Let the writes that `write_pages` is about to make to usable inboxes overlap, on a drive."""
    if drive := get_drive(peer.raw_share):
        for page in filterfalse(_has_attachments, pages):  # Attachments must arrive first.
            path = inbox.page_path(peer.short_name(page.audience), get_page_name(peer, page))
            if peer.share.can_write(path):
                drive.start_write(path, peer.share.encode(path, page.data))


def _has_attachments(page: SentPage) -> bool:
    # Inside a message's text the quotes would be escaped, so this cannot match there.
    return b'"attachments":' in page.data


def select_missing_pages(
    peer: LocalPeer, pages: list[SentPage], listing: InboxListing | None
) -> list[SentPage]:
    """Return the pages that must be written, given the result of `sync_recipient_state`."""
    return [
        page
        for page in pages
        if page.delivered_at is None  # A write that reported an error may still have left the file.
        or not listing
        or listing.get(get_page_name(peer, page)) != len(page.data)
    ]


def _queue_until_durable(peer: LocalPeer, row_ids: list[int]) -> None:
    """Show written pages as queued until their batch has succeeded, in case the process dies."""

    def record_outcome(is_durable: bool) -> None:
        if is_durable:
            with peer.home.transaction(durable=False):
                peer.home.sent.mark_written(row_ids, peer.clock.wall_ms())

    batching = get_batching(peer.share)
    if row_ids and batching.is_rate_limited:
        with peer.home.transaction(durable=False):
            peer.home.sent.mark_unwritten(row_ids)
        batching.after_batch(record_outcome)


def _upload_page_attachments(peer: LocalPeer, pages: list[SentPage]) -> list[SentPage]:
    """Upload the attachments of pages, which count as queued meanwhile, and return the pages."""
    if any(map(_has_attachments, pages)):
        from peer.bus.delivery import upload

        with peer.home.transaction(durable=False):
            peer.home.sent.mark_unwritten([page.row_id for page in pages])
        upload.upload_attachments(peer, {page.row_id for page in pages})
        return [page._replace(delivered_at=None) for page in pages]
    return pages


def _record_write_results(
    peer: LocalPeer, pages: list[SentPage], pulled_by_page: dict[int, bool]
) -> None:
    """Record which pages were not written, were left for pulling, or were written on a retry."""
    unwritten = [page.row_id for page in pages if page.row_id not in pulled_by_page]
    pulled = [row_id for row_id, is_pulled in pulled_by_page.items() if is_pulled]
    rewritten = [
        page.row_id for page in pages if page.row_id in pulled_by_page and page.delivered_at is None
    ]
    if unwritten or pulled or rewritten:
        now_ms = peer.clock.wall_ms()
        with peer.home.transaction(durable=False):
            peer.home.sent.mark_unwritten(unwritten)
            peer.home.sent.mark_written(rewritten, now_ms)
            peer.home.sent.mark_pulled(pulled, now_ms)
            if pulled:
                peer.home.state.put(state_keys.HAS_OUTBOX_MAIL[pages[0].audience], 1)


def _write_to_outbox(peer: LocalPeer, recipient: str, page: SentPage) -> bool:
    """Write a page to the local outbox unless it is already there, and return True."""
    name = get_page_name(peer, page)
    if not _outbox_has_page(peer, recipient, name, page.data):
        outbox.publish_page(peer.share, recipient, name, page.data)
    return True


def _push_to_inbox(peer: LocalPeer, recipient: str, page: SentPage) -> bool:
    """Write a page to the recipient's inbox, and return False if the inbox is unusable."""
    name = get_page_name(peer, page)
    try:
        if get_drive(peer.raw_share):
            from peer.bus.drive.loopback import loop_back_page

            loop_back_page(peer, recipient, inbox.page_path(recipient, name), page.data)
        inbox.deliver_page(peer.share, recipient, name, page.data)
    except ShareDeniedError, MissingError, SpecialFileError:
        return False
    return True


def clean_pull_outbox(peer: LocalPeer, audience: str, report: TickReport) -> None:
    """Remove acknowledged pages, withdrawn pages and junk from one recipient's outbox folder."""
    from peer.bus.delivery import cleanup

    recipient = peer.short_name(audience)
    read_receipt(peer, recipient)
    listing = outbox.list_own_pages(
        peer.share, peer.name, recipient, key_state.build_current_epoch_filter(peer)
    )
    cleanup.remove_junk_files(
        peer,
        outbox.outbox_folder(peer.name, recipient),
        listing.junk_count,
        outbox.is_page_file,
        report,
    )
    has_remaining = (
        len(listing.sizes) == outbox.MAX_LISTED_PAGES
        or listing.junk_count > peer_folder.JUNK_THRESHOLD
    )
    unknown_count = 0
    for name in listing.sizes:
        acknowledged = peer.home.sent.is_acknowledged(name.epoch8, audience, name.seq)
        if acknowledged is None:
            unknown_count += 1
            if unknown_count > MAX_UNKNOWN_PAGES:
                has_remaining = True
                break
            acknowledged = is_acknowledged(peer, audience, name)
            removed = (
                not acknowledged
                and cleanup.remove_if_foreign_page(peer, recipient, name, report) is False
            )
        else:
            removed = False
        if acknowledged:
            outbox.remove_page(peer.share, recipient, name)
        has_remaining = has_remaining or not (acknowledged or removed)

    def record_outcome(is_durable: bool) -> None:
        if is_durable and not has_remaining:
            with peer.home.transaction(durable=False):
                peer.home.state.delete(state_keys.HAS_OUTBOX_MAIL[audience])

    get_batching(peer.share).after_batch(record_outcome)


def get_page_name(peer: LocalPeer, page: SentPage) -> PageName:
    """Return the file name of a page that the local peer built."""
    return PageName(peer.name, page.epoch[:8], page.seq)


def may_skip_feed_scan(peer: LocalPeer) -> bool:
    """Throttle listings of a long feed, which would make a run of publications quadratic."""
    page_count = peer.home.sent.get_stream(peer.home.state.epoch, ALL).open_pages
    return page_count > LONG_FEED_PAGES and peer.should_skip_poll(ALL)


def publish_feed(peer: LocalPeer) -> int:
    """Write the items that wait to be published to all peers, and return the number of pages."""
    key_state.detect_clone_in_feed(peer)
    with peer.home.transaction():
        pages, _ = build_pages(peer, ALL)
    write_feed_pages(peer, pages)
    return len(pages)


def write_feed_pages(peer: LocalPeer, pages: list[SentPage]) -> None:
    """Write pages and their attachments to the local peer's feed, which all peers read.

    Raises:
        ShareError: Writing failed. The pages are marked for a retry.
    """
    try:
        _upload_page_attachments(peer, pages)
        for page in pages:
            outbox.publish_page(peer.share, None, get_page_name(peer, page), page.data)
    except ShareError:
        with peer.home.transaction(durable=False):
            peer.home.sent.mark_unwritten([page.row_id for page in pages])
        raise
    _queue_until_durable(peer, [page.row_id for page in pages])


def repair_feed(peer: LocalPeer, report: TickReport) -> None:
    """Rewrite the peer's published pages (feed) if missing or damaged, and remove foreign files.

    Every page is checked by size, and a rotating few on each tick by content.
    """
    from peer.bus.delivery import cleanup

    sizes = peer.home.sent.get_page_sizes(ALL)
    known = {PageName(peer.name, epoch[:8], seq) for epoch, seq in sizes}
    remote_sizes, junk_count = outbox.list_own_page_sizes(
        peer.share, peer.name, None, known.__contains__
    )
    cleanup.remove_junk_files(
        peer, outbox.outbox_folder(peer.name, None), junk_count, outbox.is_page_file, report
    )
    unknown = [name for name in remote_sizes if name not in known]
    audited = _select_audited(peer, len(sizes) + len(unknown))
    if unknown or peer.home.state.list_suffixes(state_keys.RETAINED_PAGE_DAY):
        # This comes first, because a page from a lost epoch may erase items in current pages.
        _clean_feed(peer, unknown, {index - len(sizes) for index in audited}, report)
        sizes = peer.home.sent.get_page_sizes(ALL)
    is_held = bool(sizes) and is_feed_held(peer)
    for index, ((epoch, seq), size) in enumerate(sizes.items()):
        name = PageName(peer.name, epoch[:8], seq)
        if remote_sizes.get(name) == size and index not in audited:
            continue
        page = peer.home.sent.get_page(epoch, ALL, seq)
        if page is None:
            continue
        if is_held:
            if remote_sizes.get(name) not in (None, len(page.data)):
                outbox.remove_page(peer.share, None, name)  # It may hold an erased item.
            continue
        is_intact = _feed_has_page(peer, name, page.data)
        if not is_intact:
            outbox.publish_page(peer.share, None, name, page.data)
        if not is_intact or size < 0:  # A write that reported an error may still have succeeded.
            with peer.home.transaction(durable=False):
                peer.home.sent.mark_written([page.row_id], peer.clock.wall_ms())
            _queue_until_durable(peer, [page.row_id])


def _select_audited(peer: LocalPeer, file_count: int) -> set[int]:
    """Return the indexes of the files whose content is checked in this tick."""
    tick = peer.home.state.get(state_keys.TICK)
    return {
        (tick * AUDITED_PAGES_PER_TICK + step) % file_count
        for step in range(AUDITED_PAGES_PER_TICK if file_count else 0)
    }


def _clean_feed(
    peer: LocalPeer, unknown: list[PageName], audited: set[int], report: TickReport
) -> None:
    """Remove forged feed pages, and keep the intact pages of lost local epochs."""
    from peer.bus.delivery import cleanup

    retained = set(peer.home.state.list_suffixes(state_keys.RETAINED_PAGE_DAY))
    paths = {name: outbox.page_path(None, name) for name in unknown}
    if vanished := sorted(retained.difference(paths.values())):
        with peer.home.transaction(durable=False):
            for path in vanished:
                peer.home.state.delete(state_keys.RETAINED_PAGE_DAY[path])
    reads = 0
    for index, (name, path) in enumerate(paths.items()):
        if path in retained and index not in audited:
            continue
        reads += 1
        if reads > MAX_UNKNOWN_PAGES:
            break
        is_genuine = cleanup.remove_if_foreign_page(peer, None, name, report)
        if is_genuine is not None and is_genuine != (path in retained):
            with peer.home.transaction(durable=False):
                state = peer.home.state
                flag = state_keys.RETAINED_PAGE_DAY[path]
                if is_genuine:
                    state.put(flag, state.age_days)
                else:
                    state.delete(flag)


def _feed_has_page(peer: LocalPeer, name: PageName, data: bytes) -> bool:
    """Return whether a page is intact, under a key that the effective roster gives to readers."""
    path = outbox.page_path(None, name)
    try:
        stored = peer.raw_share.read(path, encrypted_size(len(data)))
        return peer.share.decode(path, stored) == data and (
            not peer.is_encrypted or keyring.is_key_listed(peer, read_key_id(stored))
        )
    except ShareError:
        return False


def _outbox_has_page(peer: LocalPeer, recipient: str, name: PageName, data: bytes) -> bool:
    try:
        return peer.share.is_current(outbox.page_path(recipient, name), data)
    except ShareError:
        return False
