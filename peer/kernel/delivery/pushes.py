"""Decide when to push to a rate-limited shared folder, such as a git remote (GIT-11, GIT-12).

A write for which another peer waits is urgent. The others, such as the receipts for messages
that get a reply, stay in the home and travel with the next push. They count as unsent until then,
so a crash loses nothing.

The idle members of a large cluster take turns to push their heartbeats. The turns follow the order
of the names in the roster, so they differ for any names and any start times.
"""

from __future__ import annotations

from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.push_turns import TURN_CYCLE_MS, get_turn_wait_ms
from peer.kernel.storage import Home, state_keys
from peer.kernel.storage.mail.sent import UnsentMonitor
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_registry.batch import get_batching

MAX_DEFERRAL_MS = 10 * 60_000  # Longer than the usual time between two heartbeats.
# A coordinator throttles its records when twice as many pages lack a receipt.
MAX_DEFERRED_PAGES = limits.stream_pages_unreceipted_max // 4
MAX_MEMBERS_WITHOUT_TURNS = 6
_MAX_TURN_DELAY_MS = 12_000  # A later push would meet that of the next member.
_MAX_REPEATED_TURN_DELAY_MS = 120_000  # A machine that is always slow must not stay silent.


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
        if has_pushed:
            home.state.delete(state_keys.HEARTBEAT_DUE_AT)
            home.state.delete(state_keys.HAS_MISSED_TURN)
        if has_pushed or not has_writes:
            home.state.delete(state_keys.PUSH_DUE_AT)
        if has_writes:
            _set_deadline(peer)


def has_become_due(peer: LocalPeer, since_ms: int) -> bool:
    """Return whether a postponed push has become due after a wall-clock time."""
    return get_batching(peer.share).is_rate_limited and any(
        since_ms < peer.home.state.get(key) <= peer.clock.wall_ms()
        for key in (state_keys.PUSH_DUE_AT, state_keys.HEARTBEAT_DUE_AT)
    )


def _set_deadline(peer: LocalPeer) -> None:
    if not peer.home.state.get(state_keys.PUSH_DUE_AT):
        peer.home.state.put(state_keys.PUSH_DUE_AT, peer.clock.wall_ms() + MAX_DEFERRAL_MS)


def assign_turn(peer: LocalPeer) -> None:
    """Store the local member's place in the cycle of turns, if the cluster needs turns."""
    state = peer.home.state
    offset_ms = 0
    if get_batching(peer.share).is_rate_limited:
        names = sorted({peer.name, *get_authorization(peer).active_members})
        if len(names) > MAX_MEMBERS_WITHOUT_TURNS:
            offset_ms = (names.index(peer.name) + 1) * TURN_CYCLE_MS // len(names)
    if offset_ms != state.get(state_keys.TURN_OFFSET_MS):
        with peer.home.transaction(durable=False):
            state.put(state_keys.TURN_OFFSET_MS, offset_ms)


def get_max_turn_wait_ms(home: Home) -> int:
    """Return the time that a promised heartbeat interval must allow for waiting for a turn."""
    return TURN_CYCLE_MS if home.state.get(state_keys.TURN_OFFSET_MS) else 0


def take_turn(peer: LocalPeer) -> bool:
    """Return whether an idle daemon may push its heartbeat now; if not, schedule that push."""
    now_ms = peer.clock.wall_ms()
    wait_ms = get_turn_wait_ms(peer.home, now_ms)
    delay_ms = now_ms - peer.home.state.get(state_keys.HEARTBEAT_DUE_AT)
    has_missed_turn = peer.home.state.get(state_keys.HAS_MISSED_TURN)
    max_delay_ms = _MAX_REPEATED_TURN_DELAY_MS if has_missed_turn else _MAX_TURN_DELAY_MS
    if not wait_ms or 0 <= delay_ms < max_delay_ms:
        return True
    with peer.home.transaction(durable=False):
        if 0 <= delay_ms < TURN_CYCLE_MS:
            peer.home.state.put(state_keys.HAS_MISSED_TURN, 1)
        peer.home.state.put(state_keys.HEARTBEAT_DUE_AT, now_ms + wait_ms)
    return False
