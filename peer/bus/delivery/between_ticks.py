"""Use the shared folder between two ticks, under the tick lock and with a deadline."""

from __future__ import annotations

from contextlib import suppress

from peer.bus.delivery import key_state, pushes
from peer.bus.delivery.pending import send_messages
from peer.bus.delivery.read_heartbeats import read_member_heartbeats
from peer.bus.delivery.receive import receive_pages
from peer.bus.delivery.send import publish_feed
from peer.bus.delivery.tick_lock import LOCK_RETRY_MS, SHARE_TIMEOUT_MS, run_with_tick_lock
from peer.bus.delivery.write_heartbeat import publish_between_ticks, publish_current_heartbeat
from peer.bus.delivery.write_receipts import write_due_receipts
from peer.bus.drive.prefetch import prefetch_for_receiving
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.trust.governance import refresh
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HomeError, HumanNeededError, ShareError
from soma_protocol.page import ALL
from soma_registry.batch import get_batching
from soma_registry.drive.access import share_reads

_PUSH_LOCK_TIMEOUT_MS = 10_000


def fetch_orders(peer: LocalPeer) -> None:
    """Load new steward documents, such as a halt, unless a daemon is watching for them."""
    with suppress(HomeError, HumanNeededError, ShareError):
        if peer.folder is not None and not lock.is_held(peer.folder, lock.DAEMON_LOCK):
            bounded_peer = peer.with_deadline(peer.clock.monotonic_ms() + SHARE_TIMEOUT_MS)
            with get_batching(peer.share).snapshot(allow_cached=True):
                refresh.refresh_documents(bounded_peer)


def send_and_announce(peer: LocalPeer, address: str) -> None:
    """Deliver the messages for a full address, with a heartbeat if they stay in the outbox.

    That happens if the recipient's inbox is not writable, or is missing because it has just joined.
    """
    was_written = send_messages(peer, address)
    uses_outbox = peer.home.state.has(state_keys.HAS_OUTBOX_MAIL[address])
    if was_written and uses_outbox and not peer.is_ticking:
        publish_current_heartbeat(peer, halted=get_authorization(peer).halted)


def push_urgent_items(peer: LocalPeer) -> None:
    """Push all queued items if one is urgent, unless a running tick does so first.

    Raises:
        ShareError: The push failed, and the items stay queued.
        HumanNeededError: The peer is paused.
    """
    for _ in range(_PUSH_LOCK_TIMEOUT_MS // LOCK_RETRY_MS):
        with lock.try_acquire_briefly(peer.folder) as acquired:
            if not pushes.has_urgent_items(peer):
                return
            if acquired:
                _push_items(peer, holds_tick_lock=True)
                return
        sleep_ms(LOCK_RETRY_MS)
    _push_items(peer, holds_tick_lock=False)


def _push_items(peer: LocalPeer, *, holds_tick_lock: bool) -> None:
    batching = get_batching(peer.share)
    with batching.snapshot():  # A push on top of an older fetch would often be rejected.
        refresh.refresh_documents(peer)
        if not get_authorization(peer).may_act:
            return
        with batching.batch():
            for audience in peer.home.sent.list_pending_audiences():
                with suppress(ShareError):
                    if audience != ALL:
                        send_messages(peer, audience)
                    elif holds_tick_lock:
                        publish_feed(peer)
            if holds_tick_lock and batching.has_deferred_writes() and publish_between_ticks(peer):
                write_due_receipts(peer, TickReport(peer.name))


def refresh_heartbeats(peer: LocalPeer) -> None:
    """Store the latest heartbeats and the pages that they announce. A tick reports any failure."""
    with suppress(HomeError):
        run_with_tick_lock(peer, _read_heartbeats)


def _read_heartbeats(peer: LocalPeer) -> bool:
    key_state.require_not_paused(peer)
    with share_reads(peer.raw_share):
        prefetch_for_receiving(peer)
        refresh.refresh_documents(peer)
        if get_authorization(peer).member is None:
            return False
        report = TickReport(peer.name)
        if updated_peers := read_member_heartbeats(peer, get_authorization(peer), report):
            receive_pages(peer, get_authorization(peer), report, updated_peers, None)
    return True
