"""Receive new pages from the local inbox, from other peers' outboxes and from their feeds.

Heartbeats are read beforehand, because they announce which outboxes have changed. Everything is
untrusted until `accept_page` has verified it, and one bad file never prevents another from being
read. The inbox belongs to the local peer, so invalid files in it are removed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from peer.bus.delivery.cleanup import remove_junk_files
from peer.bus.delivery.download import download_attachments
from peer.bus.delivery.pull import (
    MAX_PENDING_PAGES,
    add_result_to_report,
    build_expected_page_filter,
    pull_outbox,
)
from peer.bus.delivery.send import is_feed_held
from peer.bus.delivery.store_pages import PageFile, PageResult, PendingPage
from peer.bus.delivery.verify_pages import accept_page, reject_undecryptable_page
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.trust.governance.authorization import Authorization
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    ShareError,
    SpecialFileError,
    UndecryptableError,
)
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL, Page, verify_page
from soma_registry import inbox, layout, outbox
from soma_registry.drive.access import iter_prefetched, prefetch
from soma_registry.layout import PageName

MAX_INBOX_MS = 120_000  # Per tick, so that other work is not starved.
LARGE_INBOX_PAGES = 1_000  # A smaller inbox is read in order of author and sequence number.
PROGRESS_INTERVAL = 500
MAX_PREFETCH_PAGES = 32
MAX_PREFETCH_MS = 50
# Larger pages gain nothing from prefetching, and use a lot of memory once parsed.
MAX_PREFETCH_PAGE_BYTES = 16 * 1024
PrefetchedPage = tuple[bytes, Page | None]  # A file's bytes, and its page if it was parsed.


def receive_pages(
    peer: LocalPeer,
    authorization: Authorization,
    report: TickReport,
    updated_peers: list[str],
    is_ignored: Callable[[str], bool] | None = None,
) -> list[PageName]:
    """Verify and store all new pages: those sent to the local peer and those published to all.

    Args:
        peer: The local peer.
        authorization: The effective roster.
        report: Receives the counters and any problems.
        updated_peers: The members that have a new heartbeat in this tick.
        is_ignored: Returns whether items of a kind need no handler.

    Returns:
        The inbox files that are no longer needed. Pass them to `delete_inbox_pages`.
    """
    pending: list[PendingPage] = []
    done = read_inbox(peer, authorization, report, pending, is_ignored)
    return done + read_outboxes(peer, authorization, report, updated_peers, pending)


def read_outboxes(
    peer: LocalPeer,
    authorization: Authorization,
    report: TickReport,
    updated_peers: list[str],
    pending: list[PendingPage],
) -> list[PageName]:
    """Do the second half of `receive_pages`: read the announced pages, and fetch attachments."""
    for neighbour in peer.home.neighbours.all().values():
        if (
            neighbour.has_mail
            and authorization.find_member(neighbour.name) is not None
            and peer.should_continue()
        ):
            pull_outbox(peer, authorization, report, neighbour.name, peer.name, pending)
            if neighbour.name in updated_peers:
                _schedule_receipt(peer, neighbour.name)
    if not get_worker_pool(peer.name):  # A pool worker lacks the key to the feeds.
        _read_feeds(peer, authorization, report)
        _read_departed_feeds(peer, authorization, report)
    return store_pending_pages(peer, authorization, report, pending)


def store_pending_pages(
    peer: LocalPeer, authorization: Authorization, report: TickReport, pending: list[PendingPage]
) -> list[PageName]:
    """Fetch some pages' attachments, store the complete pages, and return their inbox files."""
    return [
        message.page_file.name
        for message in download_attachments(peer, pending, report)
        if _read_completed_page(peer, authorization, report, message.page_file)
    ]


def _read_completed_page(
    peer: LocalPeer, authorization: Authorization, report: TickReport, page_file: PageFile
) -> bool:
    """Store a page whose attachments have arrived, and return whether it can leave the inbox."""
    if not page_file.in_author_folder:
        return _read_message(peer, authorization, report, page_file.name, [])
    try:
        data = outbox.read_page(peer.share, peer.name, page_file.name)
        add_result_to_report(report, accept_page(peer, authorization, page_file, data))
    except ShareError as error:
        report.problems.append(f"{page_file.path}: {error}")
    return False


def _read_feeds(peer: LocalPeer, authorization: Authorization, report: TickReport) -> None:
    """Read every feed that has new pages or could not be read completely last time."""
    state = peer.home.state
    unread = state.list_suffixes(state_keys.UNREAD_FEED)
    authors = sorted({*peer.home.received.list_feeds_ahead(), *unread})
    names = authorization.active_members.intersection(map(peer.short_name, authors))
    prefetch(peer.raw_share, (f"{layout.feed_folder(name)}/" for name in names))
    for author in authors:
        if authorization.find_member(peer.short_name(author)) is None or not peer.should_continue():
            continue
        complete = pull_outbox(peer, authorization, report, peer.short_name(author), None, [])
        if complete == (author in unread):
            with peer.home.transaction(durable=False):
                if complete:
                    state.delete(state_keys.UNREAD_FEED[author])
                else:
                    state.put(state_keys.UNREAD_FEED[author], 1)


def _read_departed_feeds(peer: LocalPeer, authorization: Authorization, report: TickReport) -> None:
    """Read, once, the feeds of members whose keys were retired before this peer joined (KEEP-4).

    No heartbeat announces them any more, but their insights are still valid.
    """
    members = authorization.roster.members if authorization.roster else ()
    if len(members) == len(authorization.active_members):
        return
    if is_feed_held(peer):  # The only attempt must not fail for lack of the keys.
        return
    received = peer.home.received
    checked = peer.home.state.list_suffixes(state_keys.DEPARTED_FEED_READ)
    for member in members:
        address = peer.full_address(member.name)
        if member.active or address in checked or member.name == peer.name:
            continue
        has_retired_key = any(key.state == "retired" for key in member.keys)
        if has_retired_key and member.name not in peer.home.neighbours.all():
            received_count = report.received
            is_complete = pull_outbox(peer, authorization, report, member.name, None, [])
            if not is_complete and (report.received > received_count or not peer.should_continue()):
                continue  # The next tick reads the rest.
        with peer.home.transaction(durable=False):
            # Nobody will rewrite missing pages, so the items behind them must not wait.
            epochs = tuple(stream.epoch for stream in received.list_streams(address, ALL))
            if member.name not in peer.home.neighbours.all():
                received.end_epochs(address, epochs, peer.home.state.age_days)
            peer.home.state.put(state_keys.DEPARTED_FEED_READ[address], 1)


def delete_inbox_pages(peer: LocalPeer, names: list[PageName], report: TickReport) -> None:
    """Delete stored pages from the local inbox.

    Call this after writing receipts, so that the page or its receipt is always in the shared
    folder. An author that was restored from a backup learns from either that the number is taken.

    Args:
        peer: The local peer.
        names: The pages to delete.
        report: Receives any problems.
    """
    for name in names:
        try:
            inbox.remove_page(peer.share, peer.name, name)
        except MissingError:
            continue
        except ShareError as error:
            report.problems.append(f"cannot remove {inbox.page_path(peer.name, name)}: {error}")


def _schedule_receipt(peer: LocalPeer, author: str) -> None:
    """Rewrite the receipt for an author that still resends mail, since it has not seen it."""
    with peer.home.transaction(durable=False):
        peer.home.received.schedule_receipt(peer.full_address(author))


def read_inbox(
    peer: LocalPeer,
    authorization: Authorization,
    report: TickReport,
    pending: list[PendingPage],
    is_ignored: Callable[[str], bool] | None = None,
) -> list[PageName]:
    """Read the inbox within the tick's time limit, and return the files that can be deleted.

    The pages that wait for attachments are added to `pending`, for `read_outboxes`.
    """
    listing = inbox.list_inbox(peer.share, peer.name)
    if listing.deferred_count:
        listing = inbox.list_inbox(
            peer.share, peer.name, build_expected_page_filter(peer, peer.address)
        )
    elif len(listing.pages) > LARGE_INBOX_PAGES:
        # A slow drive may not deliver all files in time, so expected pages go first.
        is_expected = build_expected_page_filter(peer, peer.address)
        listing.pages.sort(key=lambda page: (not is_expected(page), page))
    started_ms = peer.clock.monotonic_ms()
    done = list[PageName]()
    read_count = 0
    pending_counts = Counter[str]()  # The pages waiting for attachments, by author.
    prefetched: dict[PageName, PrefetchedPage] = {}
    names = iter_prefetched(peer.raw_share, listing.pages, partial(inbox.page_path, peer.name))
    for index, name in enumerate(names):
        if peer.clock.monotonic_ms() - started_ms >= MAX_INBOX_MS or not peer.should_continue():
            break
        if pending_counts[name.author] == MAX_PENDING_PAGES:
            continue
        if len(listing.pages) > LARGE_INBOX_PAGES and index % MAX_PREFETCH_PAGES == 0:
            prefetched = _prefetch_pages(peer, listing.pages[index : index + MAX_PREFETCH_PAGES])
        read_count += 1
        pending_before = len(pending)
        if _read_message(
            peer, authorization, report, name, pending, is_ignored, prefetched.get(name)
        ):
            done.append(name)
        pending_counts[name.author] += len(pending) - pending_before
        if read_count % PROGRESS_INTERVAL == 0:
            peer.progress(read_count, len(listing.pages), "messages read")
    if deferred := listing.deferred_count + len(listing.pages) - read_count:
        report.problems.append(
            f"{deferred} inbox files are deferred to the next tick; messages from known members "
            "are read first"
        )
    remove_junk_files(
        peer, layout.inbox_folder(peer.name), listing.junk_count, inbox.is_message_file, report
    )
    return done


def _prefetch_pages(peer: LocalPeer, names: list[PageName]) -> dict[PageName, PrefetchedPage]:
    """Read a batch of files and then verify them, which uses the CPU cache better than alternating.

    Each pass stops at its first error. `_read_message` meets that error again and handles it.
    """
    deadline_ms = peer.clock.monotonic_ms() + MAX_PREFETCH_MS
    prefetched = dict[PageName, PrefetchedPage]()
    with suppress(ShareError):
        for name in names:
            prefetched[name] = inbox.read_page(peer.share, peer.name, name), None
            if peer.clock.monotonic_ms() >= deadline_ms:
                break
    with suppress(RuleError):
        for name, (data, _) in prefetched.items():
            if len(data) <= MAX_PREFETCH_PAGE_BYTES:
                prefetched[name] = data, verify_page(data, peer.identity.network)
    return prefetched


def _read_message(
    peer: LocalPeer,
    authorization: Authorization,
    report: TickReport,
    name: PageName,
    pending: list[PendingPage],
    is_ignored: Callable[[str], bool] | None = None,
    prefetched: PrefetchedPage | None = None,
) -> bool:
    """Verify and store one inbox file, and return whether it can be deleted."""
    page_file = PageFile(
        inbox.page_path(peer.name, name), name, peer.address, in_author_folder=False
    )
    try:
        data, page = prefetched or (inbox.read_page(peer.share, peer.name, name), None)
        result = accept_page(
            peer, authorization, page_file, data, is_ignored=is_ignored, parsed=page
        )
    except UndecryptableError as error:
        result = reject_undecryptable_page(peer, page_file, error)
    except (OversizedError, SpecialFileError) as error:
        result = _quarantine_special_file(peer, page_file, error)
    except MissingError:
        return False
    except ShareError as error:
        report.problems.append(f"{page_file.path}: {error}")
        return False
    add_result_to_report(report, result)
    if result.pending is not None:
        pending.append(result.pending)
    return result.done


def _quarantine_special_file(peer: LocalPeer, page_file: PageFile, error: ShareError) -> PageResult:
    """Quarantine an oversized or special file that has a page's name."""
    violation = RuleError("PAGE-13", str(error))
    with peer.home.transaction():
        peer.home.quarantine.add(
            page_file.path,
            b"",
            violation,
            peer.clock.wall_ms(),
            author=peer.full_address(page_file.name.author),
        )
    return PageResult(problem=f"{page_file.path}: {violation}")
