"""Write the receipts that tell each author which of its pages the local peer has stored.

A receipt's number is committed durably before the receipt is shared. A receipt under the local key
that this home did not write proves that a clone exists.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from peer.bus.delivery.key_state import pause_for_clone, reload_signing_key
from peer.bus.delivery.progress import build_progress
from peer.home.agent_facts import limit_to_handled
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits, peer_documents
from soma_protocol.errors import RuleError, ShareError
from soma_protocol.page import ALL
from soma_protocol.peer_documents import (
    Receipt,
    RefusedPage,
    StreamReceipt,
    to_ranges,
    verify_receipt,
)
from soma_protocol.records import replace
from soma_registry import layout, peer_folder
from soma_registry.batch import get_batching
from soma_registry.drive.access import prefetch
from soma_registry.interface import content_digest

if TYPE_CHECKING:
    from peer.home.storage.mail.received import IncomingStream
    from peer.home.tick_report import TickReport


def select_audited_author(peer: LocalPeer, tick: int) -> str:
    """Return the member whose receipt a tick checks, in rotation, or "" if there is no other."""
    authorization = get_authorization(peer)
    names = (*authorization.other_members, *authorization.mailboxes)
    return names[tick % len(names)] if names else ""


def audit_own_receipt(peer: LocalPeer) -> None:
    """Check one published receipt per tick, and schedule a rewrite if it changed (RCPT-12).

    The receipt may also be the last evidence of a database instance (epoch) that this home lost
    (EPOCH-2).

    Raises:
        HumanNeededError: The receipt was written by another copy of this home.
    """
    if not (name := select_audited_author(peer, peer.home.state.get(state_keys.TICK))):
        return
    author = peer.full_address(name)
    written_digest = peer.home.received.get_receipt_digest(author)
    data = peer_folder.try_read_receipt(peer.share, peer.name, peer.identity.cluster, name)
    if written_digest == (None if data is None else content_digest(data)):
        return
    is_genuine_or_absent = _detect_clone_in_receipt(peer, author, data)
    if written_digest is not None or not is_genuine_or_absent:
        with peer.home.transaction(durable=False):
            peer.home.received.schedule_receipt(author)


def iter_due_receipt_paths(peer: LocalPeer) -> Iterator[str]:
    """Yield the paths of the receipts that `write_due_receipts` will read and replace."""
    for name in map(peer.short_name, peer.home.received.list_due_receipts()):
        if "@" not in name:
            yield layout.receipt_path(peer.name, peer.identity.cluster, name)


def write_due_receipts(peer: LocalPeer, report: TickReport) -> None:
    """Sign and publish a receipt for every author that is due one."""
    prefetch(peer.raw_share, iter_due_receipt_paths(peer))
    for author in peer.home.received.list_due_receipts():
        name = peer.short_name(author)
        try:
            if "@" in name:
                _send_remote_receipt(peer, author)
                continue
            if not peer.share.can_write(
                layout.receipt_path(peer.name, peer.identity.cluster, name)
            ):
                with peer.home.transaction(durable=False):  # The author's keys were revoked.
                    peer.home.received.cancel_receipt(author)
                continue
            existing = peer_folder.try_read_receipt(
                peer.share, peer.name, peer.identity.cluster, name
            )
            _detect_clone_in_receipt(peer, author, existing)
            with peer.home.transaction():
                reload_signing_key(peer)
                number = peer.home.received.allocate_receipt_number(author)
                data = _sign_within_limit(peer, build_receipt(peer, author, number))
            peer_folder.write_receipt(peer.share, peer.name, peer.identity.cluster, name, data)
        except ShareError as error:
            report.problems.append(f"cannot write the receipt for {name} yet: {error}")
            continue
        get_batching(peer.share).after_batch(partial(_record_receipt, peer, author, number, data))


def _record_receipt(
    peer: LocalPeer, author: str, number: int, data: bytes, is_durable: bool
) -> None:
    """Record a receipt as written. If its batch failed, the receipt stays due."""
    if is_durable:
        with peer.home.transaction(durable=False):
            peer.home.received.mark_receipt_written(author, number, content_digest(data))


def _send_remote_receipt(peer: LocalPeer, author: str) -> None:
    """Send a receipt to an author in another cluster through a bridge, unless halted."""
    from peer.bus.delivery.cross_cluster import queue_remote_receipt
    from peer.bus.delivery.send import send_to_member

    if not get_authorization(peer).may_act:
        return
    with peer.home.transaction():
        reload_signing_key(peer)
        number = peer.home.received.allocate_receipt_number(author)
        data = _sign_within_limit(
            peer, build_receipt(peer, author, number), limits.relayed_bytes_max
        )
        bridge = queue_remote_receipt(peer, author, data)
        if bridge is not None:
            peer.home.received.mark_receipt_written(author, number, content_digest(data))
    if bridge not in (None, peer.address):
        send_to_member(peer, bridge)


def _sign_within_limit(
    peer: LocalPeer, receipt: Receipt, max_bytes: int = limits.document_bytes_max
) -> bytes:
    """Sign a receipt, dropping its oldest progress, then streams, until it fits the size limit."""
    while receipt.streams or receipt.progress:
        with suppress(ValueError):
            if len(data := peer_documents.sign_peer_document(receipt, peer.signer)) <= max_bytes:
                return data
        if progress := receipt.progress:
            receipt = replace(receipt, progress=progress[: len(progress) // 2] or None)
        else:
            receipt = replace(receipt, streams=receipt.streams[: len(receipt.streams) // 2])
    return peer_documents.sign_peer_document(receipt, peer.signer)


def _detect_clone_in_receipt(peer: LocalPeer, author: str, data: bytes | None) -> bool:
    """Pause the peer if a receipt under the local key has a later number or epoch than this home.

    Returns:
        Whether the file is absent or signed with the local key.
    """
    if data is None:
        return True
    try:
        receipt = verify_receipt(data, peer.identity.network, peer.address, author)
    except RuleError:
        return False
    if receipt.key != peer.signer.key:
        return False
    epoch = peer.home.state.epoch
    received = peer.home.received
    is_ahead = receipt.reader_epoch == epoch and receipt.seq > received.get_receipt_number(author)
    if is_ahead or epoch in receipt.earlier_epochs:
        pause_for_clone(peer, f"receipt {receipt.seq} for {author}")
    return True


def build_receipt(peer: LocalPeer, author: str, number: int) -> Receipt:
    """Build an unsigned receipt that lists the pages received from one author.

    Args:
        peer: The local peer.
        author: The author's full address.
        number: The receipt's sequence number.
    """
    received = peer.home.received
    streams = received.list_streams(author, peer.address)[: limits.receipt_streams_max - 1]
    feeds = received.list_streams(author, ALL)[:1]
    return Receipt(
        network=peer.identity.network,
        reader=peer.address,
        key=peer.signer.key,
        reader_epoch=peer.home.state.epoch,
        earlier_epochs=peer.home.state.earlier_epochs[-limits.earlier_epochs_max :],
        seq=number,
        at=peer.clock.wall_ms(),
        author=author,
        streams=tuple(_build_stream_receipt(peer, stream) for stream in feeds + streams),
        progress=build_progress(peer, author),
    )


def _build_stream_receipt(peer: LocalPeer, stream: IncomingStream) -> StreamReceipt:
    """Build a receipt's entry for one stream. For a feed, it lists only damaged pages."""
    received = peer.home.received
    damaged = tuple(
        seq
        for epoch8, audience, seq in received.list_damaged(stream.author)
        if (epoch8, audience) == (stream.epoch[:8], stream.audience)
    )[: limits.damaged_max]
    entry = StreamReceipt(
        key=stream.key,
        epoch=stream.epoch,
        audience=stream.audience,
        received=0,
        processed=0,
        damaged=damaged,
    )
    if stream.audience == ALL:
        return entry
    refused = received.list_refused_pages(stream, limits.refused_max)
    return replace(
        entry,
        received=stream.received,
        head=stream.head,
        processed=limit_to_handled(peer.home, stream.row_id, received.get_processed_seq(stream)),
        received_ranges=to_ranges(received.list_seqs_after_gap(stream)),
        refused=tuple(RefusedPage(seq=seq, rule=rule) for seq, rule in refused),
    )
