"""Start the reads of a tick together, on a network drive; see `peer.bus.drive.prefetch`."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.replication.machines import exchanges_copies, iter_copy_keys
from peer.bus.delivery.write_receipts import iter_due_receipt_paths, select_audited_author
from peer.bus.drive.prefetch import (
    is_pinned,
    iter_folder_keys,
    iter_receipt_keys,
    prefetch_for_receiving,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from soma_registry import layout
from soma_registry.drive.access import get_drive


def prefetch_for_tick(peer: LocalPeer) -> None:
    """Start the reads of a peer's next tick, inside a snapshot."""
    if drive := get_drive(peer.raw_share):
        if is_pinned(peer):
            drive.prefetch(_iter_own_keys(peer))  # These are deeper, and so take longer.
        prefetch_for_receiving(peer)


def prefetch_if_looped_back(peer: LocalPeer) -> None:
    """Start the reads of a peer's next tick if this machine has mail for it, before any scan."""
    if (drive := get_drive(peer.raw_share)) and drive.has_loopback_page(
        layout.inbox_folder(peer.name)
    ):
        prefetch_for_tick(peer)


def _iter_own_keys(peer: LocalPeer) -> Iterator[str]:
    home, cluster = peer.home, peer.identity.cluster
    yield f"{layout.feed_folder(peer.name)}/"
    with_outbox = home.state.list_suffixes(state_keys.HAS_OUTBOX_MAIL)
    yield from iter_folder_keys(peer, (*home.sent.list_pending_audiences(), *with_outbox))
    yield from iter_receipt_keys(peer, (*home.sent.list_busy_audiences(), *with_outbox))
    if audited := select_audited_author(peer, home.state.get(state_keys.TICK) + 1):
        yield layout.receipt_path(peer.name, cluster, audited)
    yield from iter_due_receipt_paths(peer)
    if exchanges_copies(peer):
        yield from iter_copy_keys(peer)
