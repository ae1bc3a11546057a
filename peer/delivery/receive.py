"""Receiving: heartbeats first, then whatever they and the inbox say is new.

Rules: everything is untrusted until `accept_page` has taken it; one bad file keeps no other from
being read; what stands at a message's name and is no message is removed, because the inbox is mine.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery.cleanup import remove_junk_files
from peer.delivery.download import download_attachments
from peer.delivery.pull import (
    MAX_PENDING_PAGES,
    add_result_to_report,
    build_expected_page_filter,
    pull_outbox,
)
from peer.delivery.verify_pages import PageFile, PageResult, PendingPage, accept_page
from peer.governance.authorization import Authorization
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    ShareError,
    SpecialFileError,
)
from soma_protocol.page import Page, verify_page
from soma_registry import inbox, layout, outbox
from soma_registry.layout import PageName

MAX_INBOX_MS = 120_000  # in one tick; then others have their turn, and the rest waits
LARGE_INBOX_PAGES = 1_000  # messages; fewer are read by author and number
PROGRESS_INTERVAL = 500
MAX_PREFETCH_PAGES = 32
MAX_PREFETCH_MS = 50  # of a crowd, read before the first of them is journalled
MAX_PREFETCH_PAGE_BYTES = 16 * 1024  # larger pages gain nothing, and take much memory once opened
PrefetchedPage = tuple[bytes, Page | None]  # a file, and its page where that was opened


def receive_pages(
    peer: Context,
    authorization: Authorization,
    report: TickReport,
    updated_peers: list[str],
    is_ignored: Callable[[str], bool] | None = None,
) -> list[PageName]:
    """Journal every page beyond what I have: messages, mail kept for me, feeds.

    `fresh` are the members whose heartbeat is new in this tick; `ignores` says whether nothing is
    to be done about messages of a kind. Returns the messages that need not lie in the inbox any
    more, for `discard`.
    """
    awaiting: list[PendingPage] = []
    done = _read_inbox(peer, authorization, report, awaiting, is_ignored)
    for neighbour in peer.home.neighbours.all().values():
        if (
            neighbour.mail
            and authorization.find_member(neighbour.name) is not None
            and peer.should_continue()
        ):
            pull_outbox(peer, authorization, report, neighbour.name, peer.name, awaiting)
            if neighbour.name in updated_peers:
                _schedule_receipt(peer, neighbour.name)
    _read_feeds(peer, authorization, report)
    for message in download_attachments(peer, awaiting, report):
        if _read_completed_page(peer, authorization, report, message.page_file):
            done.append(message.page_file.name)
    return done


def _read_completed_page(
    peer: Context, authorization: Authorization, report: TickReport, page_file: PageFile
) -> bool:
    """Take a message whose files have come; whether it need not lie in my inbox any more."""
    if not page_file.in_author_folder:
        return _read_message(peer, authorization, report, page_file.name, [])
    try:
        data = outbox.read_page(peer.share, peer.name, page_file.name)
        add_result_to_report(report, accept_page(peer, authorization, page_file, data))
    except ShareError as error:
        report.problems.append(f"{page_file.path}: {error}")
    return False


def _read_feeds(peer: Context, authorization: Authorization, report: TickReport) -> None:
    """List every feed that is ahead of me, and those of which something could not be read."""
    state = peer.home.state
    unread = state.list_suffixes("feed:")
    for author in sorted({*peer.home.received.list_feeds_ahead(), *unread}):
        if authorization.find_member(peer.short_name(author)) is None or not peer.should_continue():
            continue
        complete = pull_outbox(peer, authorization, report, peer.short_name(author), None, [])
        if complete == (author in unread):
            with peer.home.transaction(durable=False):
                state.delete(f"feed:{author}") if complete else state.put(f"feed:{author}", 1)


def delete_inbox_pages(peer: Context, names: list[PageName], report: TickReport) -> None:
    """Remove messages from my inbox.

    After the receipts are written, so that at every moment one of the two lies in the shared
    folder: an author restored from a backup learns from either that this number is taken.
    """
    for name in names:
        try:
            inbox.remove_page(peer.share, peer.name, name)
        except MissingError:
            continue
        except ShareError as error:
            report.problems.append(f"{inbox.page_path(peer.name, name)} cannot be removed: {error}")


def _schedule_receipt(peer: Context, author: str) -> None:
    """Who still keeps mail for me has not seen my receipt."""
    with peer.home.transaction(durable=False):
        peer.home.received.schedule_receipt(peer.full_address(author))


def _read_inbox(
    peer: Context,
    authorization: Authorization,
    report: TickReport,
    pending: list[PendingPage],
    is_ignored: Callable[[str], bool] | None,
) -> list[PageName]:
    found = inbox.list_inbox(peer.share, peer.name)
    if found.deferred_count:
        found = inbox.list_inbox(
            peer.share, peer.name, build_expected_page_filter(peer, peer.address)
        )
    elif (
        len(found.pages) > LARGE_INBOX_PAGES
    ):  # on a slow drive not all of them may be read in time
        is_awaited = build_expected_page_filter(peer, peer.address)
        found.pages.sort(key=lambda page: (not is_awaited(page), page))
    began = peer.clock.monotonic_ms()
    done = list[PageName]()
    looked = 0
    stuck = Counter[str]()  # of each author, what waits for its attachments
    ahead: dict[PageName, PrefetchedPage] = {}
    for place, name in enumerate(found.pages):
        if peer.clock.monotonic_ms() - began >= MAX_INBOX_MS or not peer.should_continue():
            break
        if stuck[name.author] == MAX_PENDING_PAGES:
            continue
        if len(found.pages) > LARGE_INBOX_PAGES and place % MAX_PREFETCH_PAGES == 0:
            ahead = _prefetch_pages(peer, found.pages[place : place + MAX_PREFETCH_PAGES])
        looked += 1
        before = len(pending)
        if _read_message(peer, authorization, report, name, pending, is_ignored, ahead.get(name)):
            done.append(name)
        stuck[name.author] += len(pending) - before
        if looked % PROGRESS_INTERVAL == 0:
            peer.progress(looked, len(found.pages), "messages read")
    if put_off := found.deferred_count + len(found.pages) - looked:
        report.problems.append(
            f"{put_off} files in my inbox are put off to the next tick; messages of members whom"
            " I know come first"
        )
    remove_junk_files(
        peer, layout.inbox_folder(peer.name), found.junk_count, inbox.is_message_file, report
    )
    return done


def _prefetch_pages(peer: Context, names: list[PageName]) -> dict[PageName, PrefetchedPage]:
    """Read some files, then open them: a step is quicker while it is in the processor's cache.

    Each step ends at its first fault, which `_read_message` meets again and deals with.
    """
    until = peer.clock.monotonic_ms() + MAX_PREFETCH_MS
    ahead = dict[PageName, PrefetchedPage]()
    with suppress(ShareError):
        for name in names:
            ahead[name] = inbox.read_page(peer.share, peer.name, name), None
            if peer.clock.monotonic_ms() >= until:
                break
    with suppress(RuleError):
        for name, (data, _) in ahead.items():
            if len(data) <= MAX_PREFETCH_PAGE_BYTES:
                ahead[name] = data, verify_page(data, peer.identity.network)
    return ahead


def _read_message(
    peer: Context,
    authorization: Authorization,
    report: TickReport,
    name: PageName,
    pending: list[PendingPage],
    is_ignored: Callable[[str], bool] | None = None,
    prefetched: PrefetchedPage | None = None,
) -> bool:
    """Take one file of my inbox; whether it need not lie there any more."""
    found = PageFile(inbox.page_path(peer.name, name), name, peer.address, in_author_folder=False)
    try:
        data, page = prefetched or (inbox.read_page(peer.share, peer.name, name), None)
        taken = accept_page(peer, authorization, found, data, is_ignored=is_ignored, parsed=page)
    except (OversizedError, SpecialFileError) as error:
        taken = _quarantine_special_file(peer, found, error)
    except MissingError:
        return False
    except ShareError as error:
        report.problems.append(f"{found.path}: {error}")
        return False
    add_result_to_report(report, taken)
    if taken.pending is not None:
        pending.append(taken.pending)
    return taken.done


def _quarantine_special_file(peer: Context, page_file: PageFile, error: ShareError) -> PageResult:
    """Something that cannot be a page stands at a page's name."""
    rule = RuleError("PAGE-13", str(error))
    with peer.home.transaction():
        peer.home.quarantine.add(
            page_file.path,
            b"",
            rule,
            peer.clock.wall_ms(),
            author=peer.full_address(page_file.name.author),
        )
    return PageResult(problem=f"{page_file.path}: {rule}")
