"""Receive heartbeats and pages, as a phase of a tick or between two ticks."""

from __future__ import annotations

from functools import partial

from peer.bus.delivery import key_state
from peer.bus.delivery.read_heartbeats import read_member_heartbeats
from peer.bus.delivery.read_receipts import read_awaited_receipts
from peer.bus.delivery.receive import read_inbox, read_outboxes, receive_pages
from peer.bus.delivery.store_pages import PendingPage
from peer.bus.delivery.tick_lock import LOCK_RETRY_MS, SHARE_TIMEOUT_MS, run_with_tick_lock
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.tick_report import TickReport
from peer.trust.governance import refresh
from peer.trust.governance.authorization import (
    Authorization,
    cache_halt_status,
    cache_roster_digest,
    get_authorization,
)
from soma_protocol.messages import InboxUpdate, Note
from soma_registry.drive.access import get_drive, share_reads
from soma_registry.layout import PageName


def receive_only(peer: LocalPeer) -> bool:
    """Receive new pages and receipts without processing items or sending receipts.

    Processing is left to the next tick.

    Returns:
        Whether everything was received. False if a tick is running or a stop was requested.

    Raises:
        HumanNeededError: The peer is paused.
        ShareError: The shared folder failed.
    """
    for _ in range(SHARE_TIMEOUT_MS // LOCK_RETRY_MS):
        was_tidying = lock.is_held(peer.folder, lock.TIDY_LOCK)
        with lock.try_acquire_briefly(peer.folder) as acquired:
            if acquired:
                return _receive_while_locked(peer)
        if not (was_tidying and peer.should_continue()):
            break
        sleep_ms(LOCK_RETRY_MS)
    return False


def _receive_while_locked(peer: LocalPeer) -> bool:
    """Do the work of `receive_only` while the caller holds the tick lock."""
    key_state.require_not_paused(peer)
    with share_reads(peer.raw_share):
        if get_drive(peer.raw_share):
            from peer.bus.drive.prefetch import prefetch_for_receiving

            prefetch_for_receiving(peer)
        return _receive_from_snapshot(peer)


def _receive_from_snapshot(peer: LocalPeer) -> bool:
    refresh.refresh_documents(peer)
    key_state.reload_signing_key(peer)
    # Under its old key the peer is no longer a member and could not receive.
    if key_state.is_rotation_due(peer):
        key_state.rotate_key(peer)
    cache_roster_digest(peer)
    cache_halt_status(peer)
    if get_authorization(peer).member is not None:
        # The inbox comes first, because the time may run out among many heartbeats.
        report, pending = TickReport(peer.name), list[PendingPage]()
        read_inbox(peer, get_authorization(peer), report, pending)
        updated_peers = read_member_heartbeats(peer, get_authorization(peer), report)
        authorization = get_authorization(peer)
        read_outboxes(peer, authorization, report, updated_peers, pending)
        if peer.home.received.has_unprocessed(InboxUpdate.kind):
            from peer.bus.mail.shared_inbox import apply_received_updates

            apply_received_updates(peer)
        if authorization.may_act:
            read_awaited_receipts(peer)
    return peer.should_continue()


def receive_items(peer: LocalPeer, report: TickReport) -> tuple[Authorization, list[PageName]]:
    """Read a tick's heartbeats and pages; return the current authorization and the pages to delete.

    Notes, which have no handler, are marked as processed on arrival.
    """
    updated_peers = read_member_heartbeats(peer, get_authorization(peer), report)
    authorization = get_authorization(peer)
    is_ignored = partial(_is_unhandled_note, peer) if authorization.may_act else None
    return authorization, receive_pages(peer, authorization, report, updated_peers, is_ignored)


def _is_unhandled_note(peer: LocalPeer, kind: str) -> bool:
    """Return whether `kind` is a note and the peer's table has no handler for notes."""
    from peer.service.tick.routing import get_handlers

    return kind == Note.kind and kind not in get_handlers(peer)


def fetch_presence(peer: LocalPeer) -> bool:
    """Read the latest heartbeats within `SHARE_TIMEOUT_MS`, and return whether that succeeded.

    Waiting messages are received too, because a heartbeat may announce them.
    """
    return run_with_tick_lock(peer, _receive_while_locked)


def refresh_presence(peer: LocalPeer) -> str | None:
    """Run `fetch_presence` for a command that lists something, and return a warning if it fails."""
    if fetch_presence(peer):
        return None
    if peer.home.state.has(state_keys.PAUSE_REASON, state_keys.HAS_LEFT):
        return None  # Such a peer reads nothing, and `peer status` says why.
    return "the shared folder is slow or unavailable, so this may be incomplete or out of date"
