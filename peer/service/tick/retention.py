"""Delete old data from the home and the shared folder, so that neither grows without bound.

Retention runs once per day of the home's age. A message whose attachment is lost expires in the
first tick after its deadline. An expired message is no longer resent. Its sender is notified then,
and also after a week without a receipt.

A page is removed from the shared folder before it is removed from the home, so a crash in between
only repeats the removal. Pages and heartbeats state the lowest sequence number that is still
available (the floor), so a recipient never waits for a deleted page. An item's id is retained for a
year after its last possible resend, so that no item is processed twice. An agent keeps its mail
for longer; see `peer.agents.memory.retention`.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import contextmanager

from peer.bus.delivery.send import publish_feed
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.inbox import InboxStore
from peer.home.storage.mail.retention import EMPTY_CUTOFF, AgeCutoff, PageRef, RetentionStore
from peer.home.tick_report import TickReport
from peer.service.tick.jobs import Tick
from peer.trust.governance.authorization import get_authorization
from peer.trust.members import is_mirrored_recipient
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
from soma_registry.batch import get_batching
from soma_registry.layout import PageName

DEFAULT_TTL_DAYS = 30
UNDELIVERED_WARNING_DAYS = 7
RECEIVED_PAGE_DAYS = 60  # Acknowledged pages are kept for a recipient that loses its home.
FEED_PAGE_DAYS = 90
MAX_FEED_PAGES = 1_000  # The pages that lasting items need are added to this.
EARLY_RENEWAL_DAYS = 30  # Items that are due this soon are renewed too, so that they share pages.
ITEM_DAYS = 365
MAX_TRACKED_PAGES = 200  # Pages that are recorded individually, per incoming stream.
INCOMPLETE_FILE_TICKS = 1_000
ORPHAN_BLOB_DAYS = 3  # For blobs that no message refers to.


def apply_retention(tick: Tick) -> None:
    """Expire overdue messages and, once a day, delete old pages, items and blobs.

    The peer's published pages (its feed) are pruned at once if there are too many. The insights
    in them are published again first.
    """
    peer, report = tick.peer, tick.report
    _expire_overdue(peer, report)
    retention = peer.home.retention
    day = peer.home.state.age_days
    if day <= peer.home.state.get(state_keys.LAST_RETENTION_DAY):
        excess_pages = len(peer.home.sent.get_page_sizes(ALL)) - MAX_FEED_PAGES * 5 // 4
        if excess_pages > 0 and excess_pages > peer.home.state.get(state_keys.FEED_EXTRA_PAGES):
            _prune_feed(peer, retention, day, report)
        return
    _report_undelivered(peer, retention.get_cutoff(day - UNDELIVERED_WARNING_DAYS))
    try:
        if retention.get_cutoff(day - DEFAULT_TTL_DAYS) != EMPTY_CUTOFF:
            _expire_old_messages(peer, retention, day, report)
        _prune_feed(peer, retention, day, report)
        _prune_lost_epochs(peer, day, report)
    except ShareError as error:
        report.problems.append(
            f"cannot delete old pages from the shared folder; will retry later: {error}"
        )
        return
    if unread := _prune_home(peer, retention, day):
        report.problems.append(f"deleted {unread} messages that were still unread after a year")
    from peer.service.tick.engines import ENGINE_JOBS

    if peer.home.db.read_one("SELECT 1 FROM listing LIMIT 1"):
        from peer.agents.requests.listings import prune_listings

        prune_listings(peer)
    tick.run_jobs(ENGINE_JOBS)
    tick.run_stage("retention")


def _prune_home(peer: LocalPeer, retention: RetentionStore, day: int) -> int:
    """Delete old rows and blobs from the home; return the number of unread messages deleted."""
    # Deferred, because only one tick a day needs this module.
    from peer.bus.delivery.download import delete_orphaned_blobs

    with peer.home.transaction():
        retention.prune_received_pages(MAX_TRACKED_PAGES, day - FEED_PAGE_DAYS)
        peer.home.nodes.prune(day - ITEM_DAYS)
        unread = _prune_items(peer, retention, day)
        peer.home.relays.requeue_rejected()
        peer.home.erasures.prune(day - ITEM_DAYS - FEED_PAGE_DAYS, peer.address)
        now_ms = peer.clock.wall_ms()
        tick = peer.home.state.get(state_keys.TICK) - INCOMPLETE_FILE_TICKS
        retention.prune_stale_rows(tick)
        peer.home.message_events.prune()
        peer.home[InboxStore].prune_marks()
        peer.home.attachments.prune()
        blob_sizes = peer.blobs.list_sizes()
        delete_orphaned_blobs(peer, blob_sizes, min_age_days=ORPHAN_BLOB_DAYS)
        _report_lost_attachments(peer, blob_sizes)
        peer.home.problems.prune(now_ms)
        peer.home.state.put(state_keys.LAST_RETENTION_DAY, day)
    return unread


def _prune_items(peer: LocalPeer, retention: RetentionStore, day: int) -> int:
    if not is_agent_home(peer.home):
        retention.record_day(day, ITEM_DAYS + 1)
        return retention.prune_items(retention.get_cutoff(day - ITEM_DAYS))
    from peer.agents.definition.config import MAX_KEEP_DAYS
    from peer.agents.memory.retention import prune_history

    retention.record_day(day, MAX_KEEP_DAYS + 1)
    return prune_history(peer, retention.get_cutoff(day - ITEM_DAYS))


def _report_lost_attachments(peer: LocalPeer, stored_digests: Container[str]) -> None:
    """Open or resolve the problem about missing attachments. Must be called in a transaction."""
    problems = peer.home.problems
    now_ms = peer.clock.wall_ms()
    lost = [
        digest for digest in peer.home.attachments.list_needed() if digest not in stored_digests
    ]
    if not lost:
        problems.resolve("lost_attachments", now_ms)
        return
    subject = "an attachment is" if len(lost) == 1 else f"{len(lost)} attachments are"
    remedy = (
        "restore this home's blobs/ folder from a backup, or ask the senders to send the files "
        "again"
    )
    problems.open_or_update(
        "lost_attachments", "warn", f"{subject} missing from this home", remedy, now_ms
    )


def _expire_old_messages(
    peer: LocalPeer, retention: RetentionStore, day: int, report: TickReport
) -> None:
    ttl_cutoff = retention.get_cutoff(day - DEFAULT_TTL_DAYS)
    page_cutoff = retention.get_cutoff(day - RECEIVED_PAGE_DAYS)
    overdue = _withdraw_pages(peer, retention.list_overdue_pages(ttl_cutoff), report)
    _withdraw_pages(peer, retention.list_withdrawn_pages(page_cutoff), report)
    with peer.home.transaction():
        _report_expired(peer, retention.expire_messages(ttl_cutoff, peer.clock.wall_ms()), report)
        due_before_ms = (day - RECEIVED_PAGE_DAYS + DEFAULT_TTL_DAYS) * DAY_MS
        if acknowledged := retention.collect_acknowledged_pages(page_cutoff, due_before_ms):
            retention.delete_pages(acknowledged)
        _delete_pages(peer, retention, overdue)


def _expire_overdue(peer: LocalPeer, report: TickReport) -> None:
    """Expire the messages that were given a deadline. Runs in every tick."""
    expiry = peer.home.expiry
    age_ms = peer.age_ms
    if peer.home.retention.has_lagging_floor():
        with peer.home.transaction():
            peer.home.retention.raise_floors(peer.home.state.epoch)
    next_deadline_ms = expiry.get_next_deadline_ms()
    if next_deadline_ms is None or next_deadline_ms > age_ms:
        return
    try:
        overdue = _withdraw_pages(peer, expiry.list_overdue_pages(age_ms), report)
    except ShareError as error:
        report.problems.append(f"cannot remove expired messages; the next tick will retry: {error}")
        return
    with peer.home.transaction():
        _report_expired(peer, expiry.expire_overdue(age_ms, peer.clock.wall_ms()), report)
        _delete_pages(peer, peer.home.retention, overdue)


def _delete_pages(peer: LocalPeer, retention: RetentionStore, overdue: list[PageRef]) -> None:
    """Delete withdrawn pages and raise the floor, so that recipients stop waiting for them."""
    if overdue:
        retention.delete_pages([page.row_id for page in overdue])
        retention.skip_pages(overdue, peer.home.state.epoch)


def _report_expired(peer: LocalPeer, expired: dict[str, int], report: TickReport) -> None:
    """Notify the user once about expired messages. Must be called inside a transaction."""
    for audience, count in sorted(expired.items()):
        if is_mirrored_recipient(peer, audience):
            continue
        recipient = peer.short_name(audience)
        total = peer.home.expiry.count_expired(audience)
        report.problems.append(
            f"{_format_message_count(count, recipient)} expired and will not be resent"
        )
        peer.home.problems.open_or_update(
            "expired_messages",
            "warn",
            f"{_format_message_count(total, recipient)} expired before {recipient} had received"
            f" {'it' if total == 1 else 'them'}",
            f"check that {recipient} is still running and resend any important messages; list the "
            "expired ones with `peer message trace` and dismiss them with `peer message erase "
            "ID`",
            peer.clock.wall_ms(),
            audience,
        )
        peer.home.problems.resolve("undelivered_messages", peer.clock.wall_ms(), audience)


def _report_undelivered(peer: LocalPeer, cutoff: AgeCutoff) -> None:
    """Keep a problem open for each recipient with messages unacknowledged for a week."""
    problems = peer.home.problems
    now_ms = peer.clock.wall_ms()
    undelivered = {
        audience: count
        for audience, count in peer.home.expiry.count_unacknowledged(cutoff).items()
        if not is_mirrored_recipient(peer, audience)
    }
    if not undelivered and not problems.list_open("undelivered_messages"):
        return
    with peer.home.transaction():
        for audience, count in sorted(undelivered.items()):
            recipient = peer.short_name(audience)
            problems.open_or_update(
                "undelivered_messages",
                "warn",
                f"{_format_message_count(count, recipient)} not received after "
                f"{UNDELIVERED_WARNING_DAYS} days",
                f"check with `peer member list` that {recipient} is still running; delivery will "
                "keep being retried",
                now_ms,
                audience,
            )
        problems.resolve_all("undelivered_messages", now_ms, keep=undelivered)


def _format_message_count(count: int, recipient: str) -> str:
    return f"{count} {'message' if count == 1 else 'messages'} to {recipient}"


def _prune_feed(peer: LocalPeer, retention: RetentionStore, day: int, report: TickReport) -> None:
    """Remove old and surplus feed pages, after their lasting items are in new ones (KEEP-1)."""
    from peer.bus.delivery import renewal  # Deferred, because most ticks do not need it.

    lasting = renewal.select_lasting_items(peer)
    extra_pages = renewal.estimate_page_count(lasting)
    expired = retention.list_expired_feed_pages(
        retention.get_cutoff(day - FEED_PAGE_DAYS), MAX_FEED_PAGES + extra_pages
    )
    expired_ids = {page.row_id for page in expired}
    due = {item.row_id for item in lasting if item.page_id is None or item.page_id in expired_ids}
    if due:
        soon_id = retention.get_cutoff(day - FEED_PAGE_DAYS + EARLY_RENEWAL_DAYS).page_row_id
        due.update(item.row_id for item in lasting if (item.page_id or 0) <= soon_id)
    with peer.home.transaction(durable=False):
        peer.home.state.put(state_keys.FEED_EXTRA_PAGES, extra_pages)
        peer.home.lasting.requeue(due)
    try:
        report.published += publish_feed(peer) if due else 0
    except ShareError as error:  # The home has the items, and a full drive needs the space.
        report.problems.append(f"cannot renew old insights; the next tick will retry: {error}")
    if old := _withdraw_pages(peer, expired, report):
        with peer.home.transaction():
            retention.delete_pages([page.row_id for page in old])


def withdraw_compromised_pages(peer: LocalPeer, report: TickReport) -> None:
    """Remove the published pages that this peer signed with a key that is now compromised.

    No reader accepts them, and their items were published again when the key changed (REKEY-1).
    """
    former_epochs = (peer.home.state.get(state_keys.FORMER_KEY_EPOCHS) or "").split()
    member = get_authorization(peer).member if former_epochs else None
    if member is None or all(key.state != "compromised" for key in member.keys):
        return
    retention = peer.home.retention
    for epoch in {epoch for epoch, _ in peer.home.sent.get_page_sizes(ALL)}.intersection(
        former_epochs
    ):
        pages = retention.list_feed_pages(epoch)
        first_page = peer.home.sent.get_page(epoch, ALL, pages[0].seq)
        assert first_page is not None
        # One key signs all pages of an epoch (REKEY-1).
        if (
            member.get_key_state(canonical.decode(first_page.data)["signed"]["key"])
            != "compromised"
        ):
            continue
        withdrawn = _withdraw_pages(peer, pages, report)
        with peer.home.transaction():
            retention.delete_pages([page.row_id for page in withdrawn])


def _prune_lost_epochs(peer: LocalPeer, day: int, report: TickReport) -> None:
    """Remove the old feed pages of epochs that this home no longer has records of.

    Delivery recorded the day on which it first saw each page. No reader waits for them, because
    their epoch has ended or they are below the floor.
    """
    state = peer.home.state
    pages = []
    for path in state.list_suffixes(state_keys.RETAINED_PAGE_DAY):
        name = layout.parse_outbox_file_name(path.rpartition("/")[2], peer.name)
        assert name is not None
        pages.append((state.get(state_keys.RETAINED_PAGE_DAY[path]), name.seq, name))
    newest = sorted(pages, reverse=True)
    old = [
        name for seen_day, _, name in newest[:MAX_FEED_PAGES] if seen_day <= day - FEED_PAGE_DAYS
    ]
    for name in old + [name for _, _, name in newest[MAX_FEED_PAGES:]]:
        with _report_file_errors(report):
            outbox.remove_page(peer.share, None, name)


def _withdraw_pages(peer: LocalPeer, pages: list[PageRef], report: TickReport) -> list[PageRef]:
    """Remove pages from the shared folder and return those removed, skipping failures.

    The removals are flushed, because the home is about to forget the pages and could not retry.
    """
    if not pages:
        return []
    withdrawn = []
    with get_batching(peer.share).batch():
        for page in pages:
            with _report_file_errors(report):
                _withdraw_page(peer, page)
                withdrawn.append(page)
    return withdrawn


@contextmanager
def _report_file_errors(report: TickReport) -> Iterator[None]:
    """Report an error that affects a single file instead of raising it; a later run retries."""
    try:
        yield
    except ShareUnavailableError:
        raise
    except ShareError as error:
        report.problems.append(f"cannot delete an old page: {error}")


def _withdraw_page(peer: LocalPeer, page: PageRef) -> None:
    """Remove a page from the outbox and, if permitted, from the recipient's inbox."""
    name = PageName(peer.name, page.epoch[:8], page.seq)
    if page.audience == ALL:
        outbox.remove_page(peer.share, None, name)
        return
    recipient = peer.short_name(page.audience)
    if "@" in recipient:
        return  # Pages for another cluster travel in relays and have no file of their own.
    outbox.remove_page(peer.share, recipient, name)
    try:
        inbox.remove_page(peer.share, recipient, name)
    except MissingError, ShareDeniedError, SpecialFileError, OversizedError:
        return
