"""Retention: what is old leaves the home and the shared folder; neither grows with history.

Rules: once a day that this home has lived, and at once where a message's own term ends. A message
that nobody received in time is offered no more and its writer is told, as it is after a week; a
page goes from the shared folder before it goes from the home, so a tick that dies in between puts
it back and comes again. A reader never waits for what is gone: pages and heartbeats name the floor.
An item's id is known for a year after its author would last offer it, so that nothing is done
twice.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import contextmanager

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.governance.authorization import get_authorization
from peer.governance.policy import RATE_LIMIT_NOTICE_KEY
from peer.storage import statistics
from peer.storage.retention import EMPTY_CUTOFF, AgeCutoff, PageRef, RetentionStore
from soma_protocol import DAY_MS, canonical
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    ShareDeniedError,
    ShareError,
    ShareUnavailableError,
    SpecialFileError,
)
from soma_protocol.page import ALL
from soma_registry import inbox, layout, outbox
from soma_registry.layout import PageName

DEFAULT_TTL_DAYS = 30  # how long a message is offered that has no term of its own
UNDELIVERED_WARNING_DAYS = 7  # after which its writer is told that it was not received yet
RECEIVED_PAGE_DAYS = 60  # how long its page is kept for a reader who loses its home
FEED_PAGE_DAYS = 90
MAX_FEED_PAGES = 1_000
ITEM_DAYS = 365
MAX_TRACKED_PAGES = 200  # of each stream that I read are known one by one
INCOMPLETE_FILE_TICKS = 1_000
ORPHAN_BLOB_DAYS = 3  # how long a file stays in the home that no message names
NOTICE_DAYS = 90  # how long a concern stays after it is resolved, or an alert without an all-clear


def apply_retention(peer: Context, report: TickReport) -> None:
    """Let go of what is old, once a day; of a feed that is too long, at once."""
    _expire_by_ttl(peer, report)
    past = peer.home.retention
    day = peer.home.state.age_days
    if day <= peer.home.state.get_int("retired_day"):
        if len(peer.home.sent.get_page_sizes(ALL)) > MAX_FEED_PAGES * 5 // 4:
            _prune_feed(peer, past, day, report)
        return
    _report_undelivered(peer, past.get_cutoff(day - UNDELIVERED_WARNING_DAYS))
    if statistics.has_any_task(peer.home.db):
        from peer.tasks.engine_status import clear_expired_cooldowns
        from peer.tasks.queue import delete_old_tasks

        delete_old_tasks(peer)
        clear_expired_cooldowns(peer)
    try:
        if past.get_cutoff(day - DEFAULT_TTL_DAYS) != EMPTY_CUTOFF:
            _expire_old_messages(peer, past, day, report)
        _prune_feed(peer, past, day, report)
        _prune_lost_epochs(peer, day, report)
    except ShareError as error:
        report.problems.append(f"what is old stays another day: {error}")
        return
    with peer.home.transaction():
        past.record_day(day, ITEM_DAYS + 1)
        past.prune_received_pages(MAX_TRACKED_PAGES, day - FEED_PAGE_DAYS)
        unread = past.prune_items(past.get_cutoff(day - ITEM_DAYS))
        from peer.storage.mail_index import prune_index

        prune_index(peer.home.db)
        peer.home.knowledge.prune(day - ITEM_DAYS)
        peer.home.erasures.prune(day - ITEM_DAYS - FEED_PAGE_DAYS)
        now = peer.clock.wall_ms()
        tick = peer.home.state.get_int("tick") - INCOMPLETE_FILE_TICKS
        past.prune_stale_rows(now - NOTICE_DAYS * DAY_MS, tick)
        peer.home.attachments.prune()
        here = peer.blobs.list_sizes()
        from peer.delivery.download import delete_orphaned_blobs

        delete_orphaned_blobs(peer, here, min_age_days=ORPHAN_BLOB_DAYS)
        _report_lost_attachments(peer, here)
        for one in peer.home.notices.list_open():
            if one.key == RATE_LIMIT_NOTICE_KEY and now - one.since_ms >= DAY_MS:
                peer.home.notices.resolve(one.key, now)
        peer.home.state.put("retired_day", day)
    if unread:
        report.problems.append(f"{unread} messages that nobody read in a year are gone")


def _report_lost_attachments(peer: Context, stored_digests: Container[str]) -> None:
    """Attachments that this home should have and has not; inside a transaction."""
    concerns = peer.home.notices
    now = peer.clock.wall_ms()
    lost = [name for name in peer.home.attachments.list_needed() if name not in stored_digests]
    if not lost:
        concerns.resolve("files", now)
        return
    count = "an attachment is" if len(lost) == 1 else f"{len(lost)} attachments are"
    mend = "put back the folder blobs/ of this home, or ask whoever wrote to you to send them anew"
    concerns.open_or_update("files", "warn", f"{count} gone from this home", mend, now)


def _expire_old_messages(
    peer: Context, retention: RetentionStore, day: int, report: TickReport
) -> None:
    ages = retention.get_cutoff(day - DEFAULT_TTL_DAYS)
    long_ago = retention.get_cutoff(day - RECEIVED_PAGE_DAYS)
    overdue = _withdraw_pages(peer, retention.list_overdue_pages(ages), report)
    _withdraw_pages(peer, retention.list_withdrawn_pages(long_ago), report)
    with peer.home.transaction():
        _report_expired(peer, retention.expire_messages(ages, peer.clock.wall_ms()), report)
        due_before_ms = (day - RECEIVED_PAGE_DAYS + DEFAULT_TTL_DAYS) * DAY_MS
        if done := retention.collect_acknowledged_pages(long_ago, due_before_ms):
            retention.delete_pages(done)
        _delete_pages(peer, retention, overdue)


def _expire_by_ttl(peer: Context, report: TickReport) -> None:
    """Messages whose writer chose for how long they are offered: to the tick, not to the day."""
    terms = peer.home.expiry
    lived = peer.age_ms
    if peer.home.retention.has_lagging_floor():
        with peer.home.transaction():
            peer.home.retention.raise_floors(peer.home.state.epoch)
    soonest = terms.get_next_deadline_ms()
    if soonest is None or soonest > lived:
        return
    try:
        overdue = _withdraw_pages(peer, terms.list_overdue_pages(lived), report)
    except ShareError as error:
        report.problems.append(f"messages past their term stay until the next tick: {error}")
        return
    with peer.home.transaction():
        _report_expired(peer, terms.expire_overdue(lived, peer.clock.wall_ms()), report)
        _delete_pages(peer, peer.home.retention, overdue)


def _delete_pages(peer: Context, retention: RetentionStore, overdue: list[PageRef]) -> None:
    """Pages that were withdrawn are kept no more, and readers are told not to wait for them."""
    if overdue:
        retention.delete_pages([page.row_id for page in overdue])
        retention.skip_pages(overdue, peer.home.state.epoch)


def _report_expired(peer: Context, expired: dict[str, int], report: TickReport) -> None:
    """Their writer hears of it once; inside a transaction."""
    for audience, count in sorted(expired.items()):
        to = peer.short_name(audience)
        total = peer.home.expiry.count_expired(audience)
        report.problems.append(
            f"{_format_message_count(count, to)} expired, and will be offered no more"
        )
        peer.home.notices.open_or_update(
            f"expired:{audience}",
            "warn",
            f"{_format_message_count(total, to)} expired before {to} had received"
            f" {'it' if total == 1 else 'them'}",
            f"see whether {to} still runs; then send again what matters, and put each away with"
            " `peer outbox cancel ID` (`peer outbox` lists them)",
            peer.clock.wall_ms(),
        )
        peer.home.notices.resolve(f"unheard:{audience}", peer.clock.wall_ms())


def _report_undelivered(peer: Context, ages: AgeCutoff) -> None:
    """Messages wait for a week: their writer hears of it once, until they are received."""
    concerns = peer.home.notices
    now = peer.clock.wall_ms()
    unheard = peer.home.expiry.count_unacknowledged(ages)
    open_ = {c.key for c in concerns.list_open() if c.key.startswith("unheard:")}
    if not unheard and not open_:
        return
    with peer.home.transaction():
        for audience, count in sorted(unheard.items()):
            to = peer.short_name(audience)
            concerns.open_or_update(
                f"unheard:{audience}",
                "warn",
                f"{_format_message_count(count, to)} not received after {UNDELIVERED_WARNING_DAYS} days",
                f"see whether {to} still runs (`peer peers`); they stay on their way",
                now,
            )
        for key in open_.difference(f"unheard:{audience}" for audience in unheard):
            concerns.resolve(key, now)


def _format_message_count(count: int, recipient: str) -> str:
    return f"{count} {'message' if count == 1 else 'messages'} to {recipient}"


def _prune_feed(peer: Context, retention: RetentionStore, day: int, report: TickReport) -> None:
    old = _withdraw_pages(
        peer,
        retention.list_expired_feed_pages(
            retention.get_cutoff(day - FEED_PAGE_DAYS), MAX_FEED_PAGES
        ),
        report,
    )
    if old:
        with peer.home.transaction():
            retention.delete_pages([page.row_id for page in old])


def withdraw_compromised_pages(peer: Context, report: TickReport) -> None:
    """Remove the feed pages that this peer signed with a key that is now compromised.

    No reader accepts them, and their items were published again when the key changed (REKEY-2).
    """
    former_epochs = (peer.home.state.get_text("former_epochs") or "").split()
    member = get_authorization(peer).member if former_epochs else None
    if member is None or all(key.state != "compromised" for key in member.keys):
        return
    past = peer.home.retention
    for epoch in {epoch for epoch, _ in peer.home.sent.get_page_sizes(ALL)}.intersection(
        former_epochs
    ):
        pages = past.list_feed_pages(epoch)
        first_page = peer.home.sent.get_page(epoch, ALL, pages[0].seq)
        assert first_page is not None
        # One key signs all pages of an epoch (REKEY-3).
        if (
            member.get_key_state(canonical.decode(first_page.data)["signed"]["key"])
            != "compromised"
        ):
            continue
        withdrawn = _withdraw_pages(peer, pages, report)
        with peer.home.transaction():
            past.delete_pages([page.row_id for page in withdrawn])


def _prune_lost_epochs(peer: Context, day: int, report: TickReport) -> None:
    """What a life that this home has lost published goes as its own does; `deliver` noted the day.

    Nobody waits for it: its epoch is over, or its pages lie below a floor.
    """
    state = peer.home.state
    kept = []
    for path in state.list_suffixes("kept:"):
        name = layout.parse_outbox_file_name(path.rpartition("/")[2], peer.name)
        assert name is not None
        kept.append((state.get_int(f"kept:{path}"), name.seq, name))
    newest = sorted(kept, reverse=True)
    old = [name for seen, _, name in newest[:MAX_FEED_PAGES] if seen <= day - FEED_PAGE_DAYS]
    for name in old + [name for _, _, name in newest[MAX_FEED_PAGES:]]:
        with _report_file_errors(report):
            outbox.remove_page(peer.share, None, name)


def _withdraw_pages(peer: Context, pages: list[PageRef], report: TickReport) -> list[PageRef]:
    """Those of these pages that could be withdrawn; one that stays keeps no other one."""
    gone = []
    for page in pages:
        with _report_file_errors(report):
            _withdraw_page(peer, page)
            gone.append(page)
    return gone


@contextmanager
def _report_file_errors(report: TickReport) -> Iterator[None]:
    """What is wrong with a single name is told, and tried again another time."""
    try:
        yield
    except ShareUnavailableError:
        raise
    except ShareError as error:
        report.problems.append(f"what is old stays: {error}")


def _withdraw_page(peer: Context, page: PageRef) -> None:
    """Take a page back from where it lies; who may not touch the inbox leaves it there."""
    name = PageName(peer.name, page.epoch[:8], page.seq)
    if page.audience == ALL:
        outbox.remove_page(peer.share, None, name)
        return
    to = peer.short_name(page.audience)
    if "@" in to:
        return  # in another cluster there is nothing of mine
    outbox.remove_page(peer.share, to, name)
    try:
        inbox.remove_page(peer.share, to, name)
    except (MissingError, ShareDeniedError, SpecialFileError, OversizedError):
        return
