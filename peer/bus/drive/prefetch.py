"""Name the files that a send or a reception is about to read, so that a drive reads them together.

The results are keys for `soma_registry.drive.access.prefetch`. They are only hints: a file that is
left out is read later, at the cost of its round trips.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from peer.bus.drive.loopback import uses_loopback
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from soma_protocol import wire
from soma_protocol.page import ALL
from soma_registry import inbox, layout, steward_documents
from soma_registry.drive.access import get_drive


def iter_folder_keys(peer: LocalPeer, audiences: Iterable[str]) -> Iterator[str]:
    """Yield the keys of the folders that hold a peer's pages for some full addresses or `ALL`."""
    for name in map(peer.short_name, audiences):
        if name == ALL:
            yield f"{layout.feed_folder(peer.name)}/"
        elif name in get_authorization(peer).active_members:
            yield f"{layout.mail_folder(peer.name, name)}/"
            yield f"{layout.inbox_folder(name)}/"


def iter_receipt_keys(peer: LocalPeer, audiences: Iterable[str]) -> Iterator[str]:
    """Yield the keys of the receipts that some full addresses write for a peer."""
    for name in map(peer.short_name, audiences):
        if name in get_authorization(peer).active_members:
            yield layout.receipt_path(name, peer.identity.cluster, peer.name)


def prefetch_for_sending(peer: LocalPeer, recipients: Iterable[str]) -> None:
    """Start the reads of a send, except those that a recent send has made unnecessary."""
    if (drive := get_drive(peer.raw_share)) is None or not is_pinned(peer):
        return
    addresses = {name if name == ALL else peer.full_address(name) for name in recipients}
    addresses = {*filter(peer.is_poll_due, addresses)} - {peer.address}
    distant = {each for each in addresses - {ALL} if not uses_loopback(peer, peer.short_name(each))}
    keys = [*iter_receipt_keys(peer, distant), *iter_folder_keys(peer, addresses)]
    if peer.is_poll_due("stewards"):
        keys += steward_documents.PREFETCH_KEYS
    if peer.is_poll_due("heartbeat"):
        keys.append(layout.heartbeat_path(peer.name))
    drive.prefetch(keys)
    if distant.intersection(peer.home.sent.list_pending_audiences()):
        from soma_protocol.peer_documents import Receipt

        wire.prepare_validator(Receipt)  # A new receipt is likely, and the drive takes longer.


def prefetch_for_receiving(peer: LocalPeer) -> None:
    """Start the reads of the inbox, the steward documents, awaited receipts and all heartbeats."""
    if (drive := get_drive(peer.raw_share)) is None:
        return
    from peer.trust.governance.refresh import iter_document_keys  # `peer send` rarely needs it.

    inbox.prefetch_inbox(peer.raw_share, peer.name)
    drive.prefetch(iter_document_keys(peer))
    if is_pinned(peer):
        drive.prefetch(iter_receipt_keys(peer, peer.home.sent.list_pending_audiences()))
        drive.prefetch(map(layout.heartbeat_path, get_authorization(peer).active_members))


def is_pinned(peer: LocalPeer) -> bool:
    """Return whether the home has its network's first root, without which it knows no roster."""
    return peer.identity.network in peer.home.documents.get_digests()
