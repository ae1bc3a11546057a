"""Reading the outboxes of others: their feeds, and messages that wait there for me.

Rules: no outbox costs more than a bound in one tick, whatever fills it. Pages that are awaited and
were never found bad come first. Then come, some of each in every tick and all in turn, those which
their author may have mended meanwhile, and those of which nothing told. What is put off is said.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery.verify_pages import PageFile, PageResult, PendingPage, accept_page
from peer.governance.authorization import Authorization
from soma_protocol import limits
from soma_protocol.errors import ShareError
from soma_protocol.page import ALL
from soma_registry import outbox
from soma_registry.layout import PageName

# Of one outbox, in one tick. A look is in vain where it brings no page that I did not have.
MAX_OUTBOX_MS = 30_000
MAX_READS = 2_000
MAX_WASTED_EXPECTED_READS = 200  # among pages that are awaited
MAX_WASTED_ROTATING_READS = 32  # in vain, among those in turn
MAX_PENDING_PAGES = limits.stream_pages_unreceipted_max  # no author has more under way
MAX_DAMAGED_PAGES = 2_000  # remembered of one author and audience


class _ReadBatch(NamedTuple):
    """Pages in the order to look at them, and how many looks may be in vain."""

    pages: list[PageName]
    max_wasted_reads: int


def pull_outbox(
    peer: Context,
    authorization: Authorization,
    report: TickReport,
    author: str,
    recipient: str | None,
    pending: list[PendingPage],
) -> bool:
    """Take what is new in somebody's outbox; whether all of it could be taken.

    What has to wait for its attachments is put into `awaiting`.
    """
    audience = ALL if recipient is None else peer.address
    folder = outbox.outbox_folder(author, recipient)
    try:
        names = outbox.list_pages(peer.share, author, recipient)
        is_cut = len(names) == outbox.MAX_LISTED_PAGES
        if is_cut:
            names = outbox.list_pages(
                peer.share, author, recipient, build_expected_page_filter(peer, audience)
            )
    except ShareError as error:
        report.problems.append(f"{folder}: {error}")
        return False
    unread = _filter_unread(peer, author, audience, names)
    parts, noted = _plan_reads(peer, author, audience, unread)
    looks = 0
    complete = True
    unexplained = list[PageName]()
    stuck = 0  # what waits for its attachments; opened again at every tick, so not without end
    began = peer.clock.monotonic_ms()

    def may_look() -> bool:
        late = peer.clock.monotonic_ms() - began >= MAX_OUTBOX_MS
        return not late and looks < MAX_READS and peer.should_continue()

    known = peer.home.erasures.get_erased_hashes(peer.full_address(author))
    for part in parts:
        vain = 0
        for name in part.pages:
            if vain >= part.max_wasted_reads or stuck == MAX_PENDING_PAGES or not may_look():
                break
            taken = _read_page(peer, authorization, report, name, recipient, noted)
            looks += 1
            if taken.has_unexplained_gap:
                unexplained.append(name)
                continue
            if taken.pending is None:
                vain += not taken.new
            else:
                pending.append(taken.pending)
                stuck += 1
            complete = complete and taken.problem is None and taken.done
    if unexplained and peer.home.erasures.get_erased_hashes(peer.full_address(author)) != known:
        # Later pages may have explained them.
        unexplained = [
            name
            for name in unexplained
            if not may_look()
            or _read_page(peer, authorization, report, name, recipient, noted).has_unexplained_gap
        ]
    for name in unexplained:
        complete = False
        report.problems.append(
            f"{outbox.page_path(recipient, name)}: PAGE-7: an item is missing, and its author has not said yet"
            " that it was erased; it is looked at again"
        )
    if not peer.should_continue():
        return False
    if is_cut or looks < len(unread):
        report.problems.append(
            f"{folder} is crowded; new pages are read before others, and"
            f" {len(unread) - looks}{' or more' if is_cut else ''} files wait for their turn"
        )
    return complete and looks == len(unread)


def _plan_reads(
    peer: Context, author: str, audience: str, names: list[PageName]
) -> tuple[list[_ReadBatch], Callable[[PageName], bool]]:
    """The order to read an outbox in, and of which pages their author is told when they are bad."""
    address = peer.full_address(author)
    bad = {
        (epoch8, seq)
        for epoch8, to, seq in peer.home.received.list_damaged(address)
        if to == audience
    }
    if len(bad) >= MAX_DAMAGED_PAGES:  # there may be room for those that really lie there
        bad &= {(name.epoch8, name.seq) for name in names}
        with peer.home.transaction(durable=False):
            peer.home.received.clear_damaged(address, audience, keep=bad)
    has_room = len(bad) < MAX_DAMAGED_PAGES
    if len(names) <= MAX_WASTED_ROTATING_READS:
        return [_ReadBatch(names, MAX_WASTED_ROTATING_READS)], lambda name: has_room
    is_awaited = build_expected_page_filter(peer, audience)
    fresh = list[PageName]()
    again = list[PageName]()
    others = list[PageName]()
    for name in names:
        if not is_awaited(name):
            others.append(name)
        else:
            (again if (name.epoch8, name.seq) in bad else fresh).append(name)
    row = peer.home.neighbours.all().get(author)
    epoch8 = "" if row is None else row.epoch[:8]
    fresh.sort(key=lambda name: (name.epoch8 != epoch8, name))
    tick = peer.home.state.get_int("tick")
    if not has_room:  # those that turned out to be bad cannot be told from others any more
        fresh = _rotate_pages(fresh, tick * MAX_WASTED_EXPECTED_READS)
    turns = [
        _ReadBatch(
            _rotate_pages(pages, tick * MAX_WASTED_ROTATING_READS), MAX_WASTED_ROTATING_READS
        )
        for pages in (again, others)
    ]
    return [
        _ReadBatch(fresh, MAX_WASTED_EXPECTED_READS),
        *turns,
    ], lambda name: has_room and is_awaited(name)


def _rotate_pages(pages: list[PageName], start: int) -> list[PageName]:
    """The same going round from there, so that all have their turn in some ticks."""
    start %= max(len(pages), 1)
    return pages[start:] + pages[:start]


def _read_page(
    peer: Context,
    authorization: Authorization,
    report: TickReport,
    name: PageName,
    recipient: str | None,
    should_report_damage: Callable[[PageName], bool],
) -> PageResult:
    """Take one page of an outbox, or say why not."""
    audience = ALL if recipient is None else peer.address
    found = PageFile(
        outbox.page_path(recipient, name),
        name,
        audience,
        in_author_folder=True,
        report_damage=should_report_damage(name),
    )
    try:
        data = outbox.read_page(peer.share, recipient, name)
    except ShareError as error:
        report.problems.append(f"{found.path}: {error}")
        return PageResult(done=False)
    if peer.home.quarantine.contains(found.path, data):
        return PageResult(done=False)
    taken = accept_page(peer, authorization, found, data)
    add_result_to_report(report, taken)
    return taken


def _filter_unread(
    peer: Context, author: str, audience: str, names: list[PageName]
) -> list[PageName]:
    places = [(name.epoch8, name.seq) for name in names]
    held = peer.home.received.filter_received(peer.full_address(author), audience, places)
    return [name for name in names if (name.epoch8, name.seq) not in held]


def build_expected_page_filter(peer: Context, audience: str) -> Callable[[PageName], bool]:
    """Whether a page is one that its author may have under way now, by what I know of it.

    In a flood these are read first: whoever floods a folder can hide none of them, as long as it
    cannot keep their own names occupied.
    """
    window = 0 if audience == ALL else limits.stream_pages_unreceipted_max
    known = {
        (peer.short_name(author), epoch8): (low, high + window)
        for author, epoch8, low, high in peer.home.received.list_stream_positions(audience)
    }
    for row in peer.home.neighbours.all().values():
        known.setdefault((row.name, row.epoch[:8]), (0, window))

    def is_awaited(page: PageName) -> bool:
        low, high = known.get((page.author, page.epoch8), (0, 0))
        return low < page.seq <= high

    return is_awaited


def add_result_to_report(report: TickReport, result: PageResult) -> None:
    """Put into the report what became of a file."""
    report.received += result.items
    report.processed += result.processed
    if result.problem is not None:
        report.quarantined += 1
        report.problems.append(result.problem)
