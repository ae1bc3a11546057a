"""Receiving: heartbeats first, then whatever they and the inbox say is new.

Rules: everything is untrusted until `accept_page` has taken it; one bad file keeps no other from
being read; what stands at a message's name and is no message is removed, because the inbox is mine.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from peer.core.context import Context
from peer.core.report import Report
from peer.delivery.feeds import awaited, awaiting_max, collect, count
from peer.delivery.fetch_attachments import fetch
from peer.delivery.inbox_cleanup import sweep
from peer.delivery.verify import Accepted, Awaiting, FoundPage, accept_page
from peer.governance.in_force import Authorization
from protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    ShareError,
    SpecialFileError,
)
from protocol.page import Page, open_page
from registry import inbox, layout, outbox
from registry.layout import PageName

inbox_ms_max = 120_000  # in one tick; then others have their turn, and the rest waits
crowd = 1_000  # messages; fewer are read by author and number
shown_every = 500
ahead_max, ahead_ms_max = 32, 50  # of a crowd, read before the first of them is journalled
ahead_bytes_max = 16 * 1024  # larger pages gain nothing, and take much memory once opened
Ahead = tuple[bytes, Page | None]  # a file, and its page where that was opened


def receive(
    peer: Context,
    authorization: Authorization,
    report: Report,
    fresh: list[str],
    ignores: Callable[[str], bool] | None = None,
) -> list[PageName]:
    """Journal every page beyond what I have: messages, mail kept for me, feeds.

    `fresh` are the members whose heartbeat is new in this tick; `ignores` says whether nothing is
    to be done about messages of a kind. Returns the messages that need not lie in the inbox any
    more, for `discard`.
    """
    awaiting: list[Awaiting] = []
    done = _read_inbox(peer, authorization, report, awaiting, ignores)
    for neighbour in peer.home.neighbours.all().values():
        if neighbour.mail and authorization.find(neighbour.name) is not None and peer.goes_on():
            collect(peer, authorization, report, neighbour.name, peer.name, awaiting)
            if neighbour.name in fresh:
                _owe_again(peer, neighbour.name)
    _read_feeds(peer, authorization, report)
    for message in fetch(peer, awaiting, report):
        if _read_again(peer, authorization, report, message.found):
            done.append(message.found.name)
    return done


def _read_again(
    peer: Context, authorization: Authorization, report: Report, found: FoundPage
) -> bool:
    """Take a message whose files have come; whether it need not lie in my inbox any more."""
    if not found.own_folder:
        return _read_message(peer, authorization, report, found.name, [])
    try:
        data = outbox.fetch(peer.share, peer.name, found.name)
        count(report, accept_page(peer, authorization, found, data))
    except ShareError as error:
        report.problems.append(f"{found.path}: {error}")
    return False


def _read_feeds(peer: Context, authorization: Authorization, report: Report) -> None:
    """List every feed that is ahead of me, and those of which something could not be read."""
    state = peer.home.state
    unread = state.flags("feed:")
    for author in sorted({*peer.home.received.feeds_ahead(), *unread}):
        if authorization.find(peer.bare(author)) is None or not peer.goes_on():
            continue
        complete = collect(peer, authorization, report, peer.bare(author), None, [])
        if complete == (author in unread):
            with peer.home.transaction(durable=False):
                state.forget(f"feed:{author}") if complete else state.put(f"feed:{author}", 1)


def discard(peer: Context, names: list[PageName], report: Report) -> None:
    """Remove messages from my inbox.

    After the receipts are written, so that at every moment one of the two lies in the shared
    folder: an author restored from a backup learns from either that this number is taken.
    """
    for name in names:
        try:
            inbox.discard(peer.share, peer.name, name)
        except MissingError:
            continue
        except ShareError as error:
            report.problems.append(f"{inbox.path(peer.name, name)} cannot be removed: {error}")


def _owe_again(peer: Context, author: str) -> None:
    """Who still keeps mail for me has not seen my receipt."""
    with peer.home.transaction(durable=False):
        peer.home.received.owe_receipt(peer.full(author))


def _read_inbox(
    peer: Context,
    authorization: Authorization,
    report: Report,
    awaiting: list[Awaiting],
    ignores: Callable[[str], bool] | None,
) -> list[PageName]:
    found = inbox.messages(peer.share, peer.name)
    if found.put_off:
        found = inbox.messages(peer.share, peer.name, awaited(peer, peer.address))
    elif len(found.pages) > crowd:  # on a slow drive not all of them may be read in time
        is_awaited = awaited(peer, peer.address)
        found.pages.sort(key=lambda page: (not is_awaited(page), page))
    began, done, looked = peer.clock.monotonic_ms(), list[PageName](), 0
    stuck = Counter[str]()  # of each author, what waits for its attachments
    ahead: dict[PageName, Ahead] = {}
    for place, name in enumerate(found.pages):
        if peer.clock.monotonic_ms() - began >= inbox_ms_max or not peer.goes_on():
            break
        if stuck[name.author] == awaiting_max:
            continue
        if len(found.pages) > crowd and place % ahead_max == 0:
            ahead = _read_ahead(peer, found.pages[place : place + ahead_max])
        looked += 1
        before = len(awaiting)
        if _read_message(peer, authorization, report, name, awaiting, ignores, ahead.get(name)):
            done.append(name)
        stuck[name.author] += len(awaiting) - before
        if looked % shown_every == 0:
            peer.progress(looked, len(found.pages), "messages read")
    if put_off := found.put_off + len(found.pages) - looked:
        report.problems.append(
            f"{put_off} files in my inbox are put off to the next tick; messages of members whom"
            " I know come first"
        )
    sweep(peer, layout.inbox(peer.name), found.junk, inbox.is_message, report)
    return done


def _read_ahead(peer: Context, names: list[PageName]) -> dict[PageName, Ahead]:
    """Read some files, then open them: a step is quicker while it is in the processor's cache.

    Each step ends at its first fault, which `_read_message` meets again and deals with.
    """
    until, ahead = peer.clock.monotonic_ms() + ahead_ms_max, dict[PageName, Ahead]()
    with suppress(ShareError):
        for name in names:
            ahead[name] = inbox.fetch(peer.share, peer.name, name), None
            if peer.clock.monotonic_ms() >= until:
                break
    with suppress(RuleError):
        for name, (data, _) in ahead.items():
            if len(data) <= ahead_bytes_max:
                ahead[name] = data, open_page(data, peer.identity.network)
    return ahead


def _read_message(
    peer: Context,
    authorization: Authorization,
    report: Report,
    name: PageName,
    awaiting: list[Awaiting],
    ignores: Callable[[str], bool] | None = None,
    ahead: Ahead | None = None,
) -> bool:
    """Take one file of my inbox; whether it need not lie there any more."""
    found = FoundPage(inbox.path(peer.name, name), name, peer.address, own_folder=False)
    try:
        data, page = ahead or (inbox.fetch(peer.share, peer.name, name), None)
        taken = accept_page(peer, authorization, found, data, ignores=ignores, opened=page)
    except (OversizedError, SpecialFileError) as error:
        taken = _clear(peer, found, error)
    except MissingError:
        return False
    except ShareError as error:
        report.problems.append(f"{found.path}: {error}")
        return False
    count(report, taken)
    if taken.awaiting is not None:
        awaiting.append(taken.awaiting)
    return taken.done


def _clear(peer: Context, found: FoundPage, error: ShareError) -> Accepted:
    """Something that cannot be a page stands at a page's name."""
    rule = RuleError("PAGE-13", str(error))
    with peer.home.transaction():
        peer.home.quarantine.add(
            found.path, b"", rule, peer.clock.wall_ms(), author=peer.full(found.name.author)
        )
    return Accepted(problem=f"{found.path}: {rule}")
