"""Decide when to push to a rate-limited shared folder, such as a git remote (GIT-9).

A write for which another peer waits is urgent. The others, such as the receipts for messages
that get a reply, stay in the home and travel with the next push. They count as unsent until then,
so a crash loses nothing.
"""

from __future__ import annotations

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.sent import UnsentMonitor
from soma_protocol import limits
from soma_registry.batch import get_batching

MAX_DEFERRAL_MS = 10 * 60_000  # Longer than the usual time between two heartbeats.
# A coordinator throttles its records when twice as many pages lack a receipt.
MAX_DEFERRED_PAGES = limits.stream_pages_unreceipted_max // 4


def defer_item(peer: LocalPeer, item_id: str) -> None:
    """Let a queued item wait for the next push, if pushes are scarce. Call inside a transaction."""
    if get_batching(peer.share).is_rate_limited:
        peer.home.sent.defer(item_id)
        _set_deadline(peer)


def expedite_items(peer: LocalPeer) -> None:
    """Make all deferred items urgent."""
    if get_batching(peer.share).is_rate_limited:
        with peer.home.db.atomic():
            peer.home.sent.expedite_all()


def has_urgent_items(peer: LocalPeer) -> bool:
    """Return whether an unsent item is worth a push of its own."""
    return UnsentMonitor(peer.home.db).has_unsent()


def has_urgent_receipts(peer: LocalPeer, inbox_pages: int) -> bool:
    """Return whether a receipt, or the removal of a number of inbox pages, is worth a push."""
    received = peer.home.received
    if not received.list_due_receipts():
        return inbox_pages > 0
    return inbox_pages >= MAX_DEFERRED_PAGES or received.has_urgent_receipt()


def is_deadline_reached(peer: LocalPeer) -> bool:
    """Return whether deferred writes have waited long enough, or the clock was set back."""
    due_ms = peer.home.state.get(state_keys.PUSH_DUE_AT)
    return bool(due_ms) and not 0 < due_ms - peer.clock.wall_ms() <= MAX_DEFERRAL_MS


def update_deadline(peer: LocalPeer, *, has_pushed: bool) -> None:
    """Record by when the writes that a tick has left in the home must be pushed."""
    if not get_batching(peer.share).is_rate_limited:
        return
    home = peer.home
    with home.transaction(durable=False):
        has_writes = home.sent.list_deferred_audiences() or home.received.list_due_receipts()
        if has_pushed or not has_writes:
            home.state.delete(state_keys.PUSH_DUE_AT)
        if has_writes:
            _set_deadline(peer)


def has_become_due(peer: LocalPeer, since_ms: int) -> bool:
    """Return whether a postponed push has become due after a wall-clock time."""
    due_ms = peer.home.state.get(state_keys.PUSH_DUE_AT)
    return get_batching(peer.share).is_rate_limited and since_ms < due_ms <= peer.clock.wall_ms()


def _set_deadline(peer: LocalPeer) -> None:
    if not peer.home.state.get(state_keys.PUSH_DUE_AT):
        peer.home.state.put(state_keys.PUSH_DUE_AT, peer.clock.wall_ms() + MAX_DEFERRAL_MS)
