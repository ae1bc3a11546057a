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
from peer.core.report import Report
from peer.governance.in_force import authorization
from peer.governance.policy import BOUND_KEY
from peer.storage import statistics
from peer.storage.retention import NOTHING, Ages, Retention, Retired
from protocol import DAY_MS, canonical
from protocol.errors import (
    MissingError,
    OversizedError,
    ShareDeniedError,
    ShareError,
    ShareUnavailableError,
    SpecialFileError,
)
from protocol.page import ALL
from registry import inbox, layout, outbox
from registry.layout import PageName

message_days = 30  # how long a message is offered that has no term of its own
unheard_days = 7  # after which its writer is told that it was not received yet
received_days = 60  # how long its page is kept for a reader who loses its home
feed_days = 90
feed_pages_max = 1_000
item_days = 365
pages_max = 200  # of each stream that I read are known one by one
ticks_unripe = 1_000
orphan_days = 3  # how long a file stays in the home that no message names
said_days = 90  # how long a concern stays after it is resolved, or an alert without an all-clear


def retire(peer: Context, report: Report) -> None:
    """Let go of what is old, once a day; of a feed that is too long, at once."""
    _end_terms(peer, report)
    past, day = peer.home.retention, peer.home.state.days_lived
    if day <= peer.home.state.number("retired_day"):
        if len(peer.home.sent.sizes(ALL)) > feed_pages_max * 5 // 4:
            _feed(peer, past, day, report)
        return
    _tell_unheard(peer, past.until(day - unheard_days))
    if statistics.had_tasks(peer.home.db):
        from peer.tasks.agents import end_old_rests
        from peer.tasks.queue import forget

        forget(peer)
        end_old_rests(peer)
    try:
        if past.until(day - message_days) != NOTHING:
            _messages(peer, past, day, report)
        _feed(peer, past, day, report)
        _lost_lives(peer, day, report)
    except ShareError as error:
        report.problems.append(f"what is old stays another day: {error}")
        return
    with peer.home.transaction():
        past.mark(day, item_days + 1)
        past.forget_received(pages_max, day - feed_days)
        unread = past.forget_items(past.until(day - item_days))
        from peer.storage.mail_index import drop_gone

        drop_gone(peer.home.db)
        peer.home.knowledge.age(day - item_days)
        peer.home.erasures.forget_notes(day - item_days - feed_days)
        now = peer.clock.wall_ms()
        tick = peer.home.state.number("tick") - ticks_unripe
        past.forget_rest(now - said_days * DAY_MS, tick)
        peer.home.attachments.forget()
        here = peer.blobs.sizes()
        from peer.delivery.fetch_attachments import drop_orphans

        drop_orphans(peer, here, days=orphan_days)
        _tell_lost_files(peer, here)
        for one in peer.home.concerns.all():
            if one.key == BOUND_KEY and now - one.since >= DAY_MS:
                peer.home.concerns.resolve(one.key, now)
        peer.home.state.put("retired_day", day)
    if unread:
        report.problems.append(f"{unread} messages that nobody read in a year are gone")


def _tell_lost_files(peer: Context, here: Container[str]) -> None:
    """Attachments that this home should have and has not; inside a transaction."""
    concerns, now = peer.home.concerns, peer.clock.wall_ms()
    lost = [name for name in peer.home.attachments.wanted() if name not in here]
    if not lost:
        concerns.resolve("files", now)
        return
    count = "an attachment is" if len(lost) == 1 else f"{len(lost)} attachments are"
    mend = "put back the folder blobs/ of this home, or ask whoever wrote to you to send them anew"
    concerns.renew("files", "warn", f"{count} gone from this home", mend, now)


def _messages(peer: Context, past: Retention, day: int, report: Report) -> None:
    ages, long_ago = past.until(day - message_days), past.until(day - received_days)
    overdue = _withdrawn(peer, past.overdue(ages), report)
    _withdrawn(peer, past.withdrawn(long_ago), report)
    with peer.home.transaction():
        _tell_expired(peer, past.expire(ages, peer.clock.wall_ms()), report)
        due_before_ms = (day - received_days + message_days) * DAY_MS
        if done := past.received_long_ago(long_ago, due_before_ms):
            past.forget_pages(done)
        _forget(peer, past, overdue)


def _end_terms(peer: Context, report: Report) -> None:
    """Messages whose writer chose for how long they are offered: to the tick, not to the day."""
    terms, lived = peer.home.expiry, peer.lived_ms
    if peer.home.retention.lags():
        with peer.home.transaction():
            peer.home.retention.raise_floors(peer.home.state.epoch)
    soonest = terms.soonest()
    if soonest is None or soonest > lived:
        return
    try:
        overdue = _withdrawn(peer, terms.overdue(lived), report)
    except ShareError as error:
        report.problems.append(f"messages past their term stay until the next tick: {error}")
        return
    with peer.home.transaction():
        _tell_expired(peer, terms.expire(lived, peer.clock.wall_ms()), report)
        _forget(peer, peer.home.retention, overdue)


def _forget(peer: Context, past: Retention, overdue: list[Retired]) -> None:
    """Pages that were withdrawn are kept no more, and readers are told not to wait for them."""
    if overdue:
        past.forget_pages([page.n for page in overdue])
        past.pass_over(overdue, peer.home.state.epoch)


def _tell_expired(peer: Context, expired: dict[str, int], report: Report) -> None:
    """Their writer hears of it once; inside a transaction."""
    for audience, count in sorted(expired.items()):
        to, total = peer.bare(audience), peer.home.expiry.expired(audience)
        report.problems.append(f"{_messages_to(count, to)} expired, and will be offered no more")
        peer.home.concerns.renew(
            f"expired:{audience}",
            "warn",
            f"{_messages_to(total, to)} expired before {to} had received"
            f" {'it' if total == 1 else 'them'}",
            f"see whether {to} still runs; then send again what matters, and put each away with"
            " `peer outbox cancel ID` (`peer outbox` lists them)",
            peer.clock.wall_ms(),
        )
        peer.home.concerns.resolve(f"unheard:{audience}", peer.clock.wall_ms())


def _tell_unheard(peer: Context, ages: Ages) -> None:
    """Messages wait for a week: their writer hears of it once, until they are received."""
    concerns, now = peer.home.concerns, peer.clock.wall_ms()
    unheard = peer.home.expiry.unheard(ages)
    open_ = {c.key for c in concerns.all() if c.key.startswith("unheard:")}
    if not unheard and not open_:
        return
    with peer.home.transaction():
        for audience, count in sorted(unheard.items()):
            to = peer.bare(audience)
            concerns.renew(
                f"unheard:{audience}",
                "warn",
                f"{_messages_to(count, to)} not received after {unheard_days} days",
                f"see whether {to} still runs (`peer peers`); they stay on their way",
                now,
            )
        for key in open_.difference(f"unheard:{audience}" for audience in unheard):
            concerns.resolve(key, now)


def _messages_to(count: int, to: str) -> str:
    return f"{count} {'message' if count == 1 else 'messages'} to {to}"


def _feed(peer: Context, past: Retention, day: int, report: Report) -> None:
    old = _withdrawn(peer, past.feed(past.until(day - feed_days), feed_pages_max), report)
    if old:
        with peer.home.transaction():
            past.forget_pages([page.n for page in old])


def withdraw_compromised_pages(peer: Context, report: Report) -> None:
    """Remove the feed pages that this peer signed with a key that is now compromised.

    No reader accepts them, and their items were published again when the key changed (REKEY-2).
    """
    former_epochs = (peer.home.state.text("former_epochs") or "").split()
    member = authorization(peer).member if former_epochs else None
    if member is None or all(key.state != "compromised" for key in member.keys):
        return
    past = peer.home.retention
    for epoch in {epoch for epoch, _ in peer.home.sent.sizes(ALL)}.intersection(former_epochs):
        pages = past.list_feed_pages(epoch)
        first_page = peer.home.sent.page(epoch, ALL, pages[0].seq)
        assert first_page is not None
        # One key signs all pages of an epoch (REKEY-3).
        if member.state_of(canonical.decode(first_page.data)["signed"]["key"]) != "compromised":
            continue
        withdrawn = _withdrawn(peer, pages, report)
        with peer.home.transaction():
            past.forget_pages([page.n for page in withdrawn])


def _lost_lives(peer: Context, day: int, report: Report) -> None:
    """What a life that this home has lost published goes as its own does; `deliver` noted the day.

    Nobody waits for it: its epoch is over, or its pages lie below a floor.
    """
    state = peer.home.state
    kept = []
    for path in state.flags("kept:"):
        name = layout.read_page_file(path.rpartition("/")[2], peer.name)
        assert name is not None
        kept.append((state.number(f"kept:{path}"), name.seq, name))
    newest = sorted(kept, reverse=True)
    old = [name for seen, _, name in newest[:feed_pages_max] if seen <= day - feed_days]
    for name in old + [name for _, _, name in newest[feed_pages_max:]]:
        with _reported(report):
            outbox.withdraw(peer.share, None, name)


def _withdrawn(peer: Context, pages: list[Retired], report: Report) -> list[Retired]:
    """Those of these pages that could be withdrawn; one that stays keeps no other one."""
    gone = []
    for page in pages:
        with _reported(report):
            _withdraw(peer, page)
            gone.append(page)
    return gone


@contextmanager
def _reported(report: Report) -> Iterator[None]:
    """What is wrong with a single name is told, and tried again another time."""
    try:
        yield
    except ShareUnavailableError:
        raise
    except ShareError as error:
        report.problems.append(f"what is old stays: {error}")


def _withdraw(peer: Context, page: Retired) -> None:
    """Take a page back from where it lies; who may not touch the inbox leaves it there."""
    name = PageName(peer.name, page.epoch[:8], page.seq)
    if page.audience == ALL:
        outbox.withdraw(peer.share, None, name)
        return
    to = peer.bare(page.audience)
    if "@" in to:
        return  # in another cluster there is nothing of mine
    outbox.withdraw(peer.share, to, name)
    try:
        inbox.discard(peer.share, to, name)
    except (MissingError, ShareDeniedError, SpecialFileError, OversizedError):
        return
