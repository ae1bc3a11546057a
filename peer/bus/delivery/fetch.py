"""Store some members' new messages between two ticks, and tell whether any is still missing."""

from __future__ import annotations

from collections.abc import Collection

from peer.bus.delivery.pull import filter_unread, pull_outbox
from peer.bus.delivery.receive import read_inbox, store_pending_pages
from peer.bus.delivery.store_pages import PendingPage
from peer.bus.delivery.tick_lock import LOCK_RETRY_MS
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.tick_report import TickReport
from peer.trust.governance.authorization import get_authorization
from soma_registry import inbox, outbox
from soma_registry.batch import get_batching
from soma_registry.layout import PageName

_TIMEOUT_MS = 10_000  # For the listing, for a running tick, and for the reading.


def fetch_messages(peer: LocalPeer, authors: Collection[str]) -> bool:
    """Store the direct messages that some members have put into the shared folder.

    Args:
        peer: The local peer.
        authors: The members' short names. The files of others never change the result.

    Returns:
        False if a page is left, for example because its attachments have not arrived.

    Raises:
        ShareError: The shared folder cannot be read.
    """
    with get_batching(peer.share).snapshot():
        share = _limit_time(peer).share
        listing = inbox.list_inbox(share, peer.name, lambda page: page.author in authors)
        delivered = [page for page in listing.pages if page.author in authors]
        offered = [page for name in authors for page in outbox.list_pages(share, name, peer.name)]
        for _ in range(_TIMEOUT_MS // LOCK_RETRY_MS):
            if not _list_missing(peer, [*delivered, *offered]):
                return True
            with lock.try_acquire_briefly(peer.folder) as acquired:
                if acquired:
                    return _read_pages(_limit_time(peer), delivered, offered)
            sleep_ms(LOCK_RETRY_MS)
    return False


def _limit_time(peer: LocalPeer) -> LocalPeer:
    return peer.with_deadline(peer.clock.monotonic_ms() + _TIMEOUT_MS)


def _list_missing(peer: LocalPeer, pages: Collection[PageName]) -> set[PageName]:
    return {
        missing
        for author in {page.author for page in pages}
        for missing in filter_unread(
            peer, author, peer.address, [page for page in pages if page.author == author]
        )
    }


def _read_pages(peer: LocalPeer, delivered: list[PageName], offered: list[PageName]) -> bool:
    """Read the inbox and the outboxes under the tick lock, and return whether no page is left."""
    authorization, report = get_authorization(peer), TickReport(peer.name)
    pending: list[PendingPage] = []
    done = read_inbox(peer, authorization, report, pending)  # It includes the forged files.
    incomplete = {
        author
        for author in {page.author for page in _list_missing(peer, offered)}
        if not pull_outbox(peer, authorization, report, author, peer.name, pending)
    }
    done += store_pending_pages(peer, authorization, report, pending)
    expected = [*delivered, *(page for page in offered if page.author in incomplete)]
    return _list_missing(peer, expected) <= set(done)
