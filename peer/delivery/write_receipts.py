"""Receipts that I owe: what I hold of each author, told where its author looks.

Rules: a number is durable before its bytes are shared. A receipt of mine that I did not write
proves another one of me.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.delivery.key_state import pause_for_clone, require_not_exported
from peer.governance.authorization import get_authorization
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
from soma_registry import peer_folder
from soma_registry.interface import content_digest

if TYPE_CHECKING:
    from peer.core.tick_report import TickReport
    from peer.storage.received import IncomingStream


def audit_own_receipt(peer: Context, names: Sequence[str]) -> None:
    """Look at one of my receipts for these members, in turn.

    It may be the last trace of a life that this home has lost (EPOCH-2, EPOCH-6). Where it is not
    what I wrote last, it is written again (RCPT-16).
    """
    if not names:
        return
    name = names[peer.home.state.get_int("tick") % len(names)]
    author = peer.full_address(name)
    placed = peer.home.received.get_receipt_digest(author)
    data = peer_folder.try_read_receipt(peer.share, peer.name, peer.identity.cluster, name)
    if placed == (None if data is None else content_digest(data)):
        return
    mine = _detect_clone_in_receipt(peer, author, data)
    if placed is not None or not mine:
        with peer.home.transaction(durable=False):
            peer.home.received.schedule_receipt(author)


def write_due_receipts(peer: Context, report: TickReport) -> None:
    """Write every receipt that is due; its number is durable before its bytes are shared."""
    for author in peer.home.received.list_due_receipts():
        name = peer.short_name(author)
        try:
            if "@" in name:
                _send_remote_receipt(peer, author)
                continue
            there = peer_folder.try_read_receipt(peer.share, peer.name, peer.identity.cluster, name)
            _detect_clone_in_receipt(peer, author, there)
            with peer.home.transaction():
                require_not_exported(peer)
                n = peer.home.received.allocate_receipt_number(author)
                data = _sign_within_limit(peer, build_receipt(peer, author, n))
            peer_folder.write_receipt(peer.share, peer.name, peer.identity.cluster, name, data)
        except ShareError as error:
            report.problems.append(f"the receipt for {name} waits: {error}")
            continue
        with peer.home.transaction(durable=False):
            peer.home.received.mark_receipt_written(author, n, content_digest(data))


def _send_remote_receipt(peer: Context, author: str) -> None:
    """Whoever wrote from another cluster gets its receipt as its message came; not while halted."""
    from peer.delivery.cross_cluster import queue_remote_receipt
    from peer.delivery.send import send_messages

    if not get_authorization(peer).may_act:
        return
    with peer.home.transaction():
        require_not_exported(peer)
        n = peer.home.received.allocate_receipt_number(author)
        data = _sign_within_limit(peer, build_receipt(peer, author, n), limits.carried_bytes_max)
        to = queue_remote_receipt(peer, author, data)
        if to is not None:
            peer.home.received.mark_receipt_written(author, n, content_digest(data))
    if to not in (None, peer.address):
        send_messages(peer, to)


def _sign_within_limit(
    peer: Context, receipt: Receipt, max_bytes: int = limits.document_bytes_max
) -> bytes:
    """The signed receipt, without its oldest streams where all of them would be too much."""
    while receipt.streams:
        with suppress(ValueError):
            if len(data := peer_documents.sign_peer_document(receipt, peer.signer)) <= max_bytes:
                return data
        receipt = replace(receipt, streams=receipt.streams[: len(receipt.streams) // 2])
    return peer_documents.sign_peer_document(receipt, peer.signer)


def _detect_clone_in_receipt(peer: Context, author: str, data: bytes | None) -> bool:
    """A receipt under my key beyond my number, or beyond my epoch, proves another one of me.

    Returns whether nothing, or a receipt under my key, stands there.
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
    newer = receipt.reader_epoch == epoch and receipt.n > peer.home.received.get_receipt_number(
        author
    )
    if newer or epoch in receipt.earlier_epochs:
        pause_for_clone(peer, f"receipt {receipt.n} for {author}")
    return True


def build_receipt(peer: Context, author: str, number: int) -> Receipt:
    """What I hold of an author, as a receipt numbered `n`."""
    streams = peer.home.received.list_streams(author, peer.address)[
        : limits.receipt_streams_max - 1
    ]
    feeds = peer.home.received.list_streams(author, ALL)[:1]
    return Receipt(
        network=peer.identity.network,
        reader=peer.address,
        key=peer.signer.key,
        reader_epoch=peer.home.state.epoch,
        earlier_epochs=peer.home.state.earlier_epochs[-limits.earlier_epochs_max :],
        n=number,
        at=peer.clock.wall_ms(),
        author=author,
        streams=tuple(_build_stream_receipt(peer, stream) for stream in feeds + streams),
    )


def _build_stream_receipt(peer: Context, stream: IncomingStream) -> StreamReceipt:
    journal = peer.home.received
    damaged = tuple(
        seq
        for epoch8, audience, seq in journal.list_damaged(stream.author)
        if (epoch8, audience) == (stream.epoch[:8], stream.audience)
    )[: limits.damaged_max]
    line = StreamReceipt(
        key=stream.key,
        epoch=stream.epoch,
        audience=stream.audience,
        received=0,
        processed=0,
        damaged=damaged,
    )
    if stream.audience == ALL:
        return line
    refused = journal.list_refused_pages(stream, limits.refused_max)
    return replace(
        line,
        received=stream.received,
        head=stream.head,
        processed=journal.get_processed_seq(stream),
        have=to_ranges(journal.list_seqs_after_gap(stream)),
        refused=tuple(RefusedPage(seq=seq, rule=rule) for seq, rule in refused),
    )
