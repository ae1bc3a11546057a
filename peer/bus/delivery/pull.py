"""Read other peers' outboxes: their feeds, and the messages that they could not push to this peer.

The work per outbox and tick is bounded, whatever the outbox contains. Expected pages that were
never found damaged are read first. Then follows a rotating sample of damaged pages, which their
author may have rewritten, and of unannounced pages. Deferred work is reported.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.bus.delivery.store_pages import PageFile, PageResult, PendingPage
from peer.bus.delivery.verify_pages import accept_page, reject_undecryptable_page
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.trust.governance.authorization import Authorization
from soma_protocol import limits
from soma_protocol.errors import ShareError, UndecryptableError
from soma_protocol.page import ALL
from soma_protocol.records import NamedTuple
from soma_registry import outbox
from soma_registry.drive.access import iter_prefetched
from soma_registry.layout import PageName

# These limits apply to one outbox in one tick. A read is wasted if it yields no new page.
MAX_OUTBOX_MS = 30_000
MAX_READS = 2_000
MAX_WASTED_EXPECTED_READS = 200
MAX_WASTED_ROTATING_READS = 32
MAX_PENDING_PAGES = limits.stream_pages_unreceipted_max  # An honest author has no more in flight.
MAX_DAMAGED_PAGES = 2_000  # Stored per author and audience.


class _ReadBatch(NamedTuple):
    """Pages in reading order, with a limit on the reads that may yield nothing new."""

    pages: list[PageName]
    max_wasted_reads: int


def pull_outbox(
    peer: LocalPeer,
    authorization: Authorization,
    report: TickReport,
    author: str,
    recipient: str | None,
    pending: list[PendingPage],
) -> bool:
    """Read and store the new pages in one of another peer's outbox folders.

    Args:
        peer: The local peer.
        authorization: The effective roster.
        report: Receives the counters and any problems.
        author: The short name of the outbox's owner.
        recipient: The local peer's short name for direct messages, or None for the feed.
        pending: Receives the pages that are waiting for attachments.

    Returns:
        Whether every page was stored, so that the folder need not be read again.
    """
    audience = ALL if recipient is None else peer.address
    folder = outbox.outbox_folder(author, recipient)
    try:
        names, is_truncated = _list_outbox(peer, author, recipient, audience)
    except ShareError as error:
        report.problems.append(f"{folder}: {error}")
        return False
    unread = filter_unread(peer, author, audience, names)
    batches, should_report_damage = _plan_reads(peer, author, audience, unread)
    reads = 0
    complete = True
    unexplained = list[PageName]()
    # Pages that wait for attachments are parsed again on every tick, so their number is limited.
    pending_count = 0
    started_ms = peer.clock.monotonic_ms()

    def may_read() -> bool:
        late = peer.clock.monotonic_ms() - started_ms >= MAX_OUTBOX_MS
        return not late and reads < MAX_READS and peer.should_continue()

    erased_before = peer.home.erasures.get_erased_hashes(peer.full_address(author))
    for batch in batches:
        wasted_reads = 0
        for name in iter_prefetched(
            peer.raw_share, batch.pages, partial(outbox.page_path, recipient)
        ):
            if (
                wasted_reads >= batch.max_wasted_reads
                or pending_count == MAX_PENDING_PAGES
                or not may_read()
            ):
                break
            result = _read_page(peer, authorization, report, name, recipient, should_report_damage)
            reads += 1
            if result.has_unexplained_gap:
                unexplained.append(name)
                continue
            if result.pending is None:
                wasted_reads += not result.new
            else:
                pending.append(result.pending)
                pending_count += 1
            complete = complete and result.problem is None and result.done
    if (
        unexplained
        and peer.home.erasures.get_erased_hashes(peer.full_address(author)) != erased_before
    ):
        # A later page may have declared the missing items erased.
        unexplained = [
            name
            for name in unexplained
            if not may_read()
            or _read_page(
                peer, authorization, report, name, recipient, should_report_damage
            ).has_unexplained_gap
        ]
    report.problems.extend(_describe_gap(recipient, name) for name in unexplained)
    if not peer.should_continue():
        return False
    if is_truncated or reads < len(unread):
        deferred = f"{len(unread) - reads}{' or more' if is_truncated else ''}"
        report.problems.append(
            f"{folder} has too many files; expected pages are read first, and {deferred} files "
            "are deferred"
        )
    return complete and not unexplained and reads == len(unread)


def _describe_gap(recipient: str | None, name: PageName) -> str:
    return (
        f"{outbox.page_path(recipient, name)}: PAGE-7: an item is missing and its author has "
        "not declared it erased; the page will be checked again"
    )


def _list_outbox(
    peer: LocalPeer, author: str, recipient: str | None, audience: str
) -> tuple[list[PageName], bool]:
    """Return an outbox's page names, preferring expected ones, and whether any were left out."""
    names = outbox.list_pages(peer.share, author, recipient)
    if len(names) != outbox.MAX_LISTED_PAGES:
        return names, False
    is_expected = build_expected_page_filter(peer, audience)
    return outbox.list_pages(peer.share, author, recipient, is_expected), True


def _plan_reads(
    peer: LocalPeer, author: str, audience: str, names: list[PageName]
) -> tuple[list[_ReadBatch], Callable[[PageName], bool]]:
    """Return the read order, and a predicate for the pages whose damage is reported."""
    address = peer.full_address(author)
    damaged = {
        (epoch8, seq)
        for epoch8, page_audience, seq in peer.home.received.list_damaged(address)
        if page_audience == audience
    }
    if len(damaged) >= MAX_DAMAGED_PAGES:  # Forget damaged files that no longer exist.
        damaged &= {(name.epoch8, name.seq) for name in names}
        with peer.home.transaction(durable=False):
            peer.home.received.clear_damaged(address, audience, keep=damaged)
    can_record = len(damaged) < MAX_DAMAGED_PAGES
    if len(names) <= MAX_WASTED_ROTATING_READS:
        return [_ReadBatch(names, MAX_WASTED_ROTATING_READS)], lambda name: can_record
    is_expected = build_expected_page_filter(peer, audience)
    expected = list[PageName]()
    retries = list[PageName]()
    unexpected = list[PageName]()
    for name in names:
        if not is_expected(name):
            unexpected.append(name)
        elif (name.epoch8, name.seq) in damaged:
            retries.append(name)
        else:
            expected.append(name)
    neighbour = peer.home.neighbours.all().get(author)
    epoch8 = "" if neighbour is None else neighbour.epoch[:8]
    expected.sort(key=lambda name: (name.epoch8 != epoch8, name))
    tick = peer.home.state.get(state_keys.TICK)
    # New damage is no longer recorded, so rotation keeps it from blocking other pages.
    if not can_record:
        expected = _rotate_pages(expected, tick * MAX_WASTED_EXPECTED_READS)
    rotating = [
        _ReadBatch(
            _rotate_pages(pages, tick * MAX_WASTED_ROTATING_READS), MAX_WASTED_ROTATING_READS
        )
        for pages in (retries, unexpected)
    ]
    batches = [_ReadBatch(expected, MAX_WASTED_EXPECTED_READS), *rotating]
    return batches, lambda name: can_record and is_expected(name)


def _rotate_pages(pages: list[PageName], start: int) -> list[PageName]:
    """Rotate a list to begin at `start`, so that successive ticks reach every page."""
    start %= max(len(pages), 1)
    return pages[start:] + pages[:start]


def _read_page(
    peer: LocalPeer,
    authorization: Authorization,
    report: TickReport,
    name: PageName,
    recipient: str | None,
    should_report_damage: Callable[[PageName], bool],
) -> PageResult:
    """Read, verify and store one outbox page, and report any problem."""
    audience = ALL if recipient is None else peer.address
    page_file = PageFile(
        outbox.page_path(recipient, name),
        name,
        audience,
        in_author_folder=True,
        report_damage=should_report_damage(name),
    )
    try:
        data = outbox.read_page(peer.share, recipient, name)
    except UndecryptableError as error:
        result = reject_undecryptable_page(peer, page_file, error)
    except ShareError as error:
        report.problems.append(f"{page_file.path}: {error}")
        return PageResult(done=False)
    else:
        if peer.home.quarantine.contains(page_file.path, data):
            return PageResult(done=False)
        result = accept_page(peer, authorization, page_file, data)
    add_result_to_report(report, result)
    return result


def filter_unread(
    peer: LocalPeer, author: str, audience: str, names: list[PageName]
) -> list[PageName]:
    """Return those of an author's pages for an audience that were never stored."""
    positions = [(name.epoch8, name.seq) for name in names]
    received = peer.home.received.filter_received(peer.full_address(author), audience, positions)
    return [name for name in names if (name.epoch8, name.seq) not in received]


def build_expected_page_filter(peer: LocalPeer, audience: str) -> Callable[[PageName], bool]:
    """Return a predicate for the pages that their authors could have in flight now.

    These pages are read first, so flooding a folder cannot hide them unless the attacker keeps
    occupying their exact names.
    """
    window = 0 if audience == ALL else limits.stream_pages_unreceipted_max
    ranges = {
        (peer.short_name(author), epoch8): (low, high + window)
        for author, epoch8, low, high in peer.home.received.list_stream_positions(audience)
    }
    for neighbour in peer.home.neighbours.all().values():
        ranges.setdefault((neighbour.name, neighbour.epoch[:8]), (0, window))

    def is_expected(page: PageName) -> bool:
        low, high = ranges.get((page.author, page.epoch8), (0, 0))
        return low < page.seq <= high

    return is_expected


def add_result_to_report(report: TickReport, result: PageResult) -> None:
    """Add the outcome of reading one page file to a tick's report."""
    report.received += result.items
    report.processed += result.processed
    if result.problem is not None:
        report.quarantined += 1
        report.problems.append(result.problem)
