"""Receipts that I owe: what I hold of each author, told where its author looks.

Rules: a number is durable before its bytes are shared. A receipt of mine that I did not write
proves another one of me.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.delivery.own_key import check_moved, pause
from peer.governance.in_force import authorization
from protocol import limits, self_signed
from protocol.errors import (
    RuleError,
    ShareError,
)
from protocol.page import ALL
from protocol.records import replace
from protocol.self_signed import Receipt, Refused, StreamReceipt, open_receipt, runs
from registry import peer_folder
from registry.share import digest

if TYPE_CHECKING:
    from peer.core.report import Report
    from peer.storage.received import StreamState


def audit(peer: Context, names: Sequence[str]) -> None:
    """Look at one of my receipts for these members, in turn.

    It may be the last trace of a life that this home has lost (EPOCH-2, EPOCH-6). Where it is not
    what I wrote last, it is written again (RCPT-16).
    """
    if not names:
        return
    name = names[peer.home.state.number("tick") % len(names)]
    author = peer.full(name)
    placed = peer.home.received.receipt_placed(author)
    data = peer_folder.fetch_receipt(peer.share, peer.name, peer.identity.cluster, name)
    if placed == (None if data is None else digest(data)):
        return
    mine = _check_own(peer, author, data)
    if placed is not None or not mine:
        with peer.home.transaction(durable=False):
            peer.home.received.owe_receipt(author)


def write_receipts(peer: Context, report: Report) -> None:
    """Write every receipt that is due; its number is durable before its bytes are shared."""
    for author in peer.home.received.receipts_due():
        name = peer.bare(author)
        try:
            if "@" in name:
                _send_abroad(peer, author)
                continue
            there = peer_folder.fetch_receipt(peer.share, peer.name, peer.identity.cluster, name)
            _check_own(peer, author, there)
            with peer.home.transaction():
                check_moved(peer)
                n = peer.home.received.next_receipt(author)
                data = _sign_fitting(peer, compose_receipt(peer, author, n))
            peer_folder.place_receipt(peer.share, peer.name, peer.identity.cluster, name, data)
        except ShareError as error:
            report.problems.append(f"the receipt for {name} waits: {error}")
            continue
        with peer.home.transaction(durable=False):
            peer.home.received.receipt_done(author, n, digest(data))


def _send_abroad(peer: Context, author: str) -> None:
    """Whoever wrote from another cluster gets its receipt as its message came; not while halted."""
    from peer.delivery.abroad import hand_back
    from peer.delivery.outbox import send_messages

    if not authorization(peer).may_act:
        return
    with peer.home.transaction():
        check_moved(peer)
        n = peer.home.received.next_receipt(author)
        data = _sign_fitting(peer, compose_receipt(peer, author, n), limits.carried_bytes_max)
        to = hand_back(peer, author, data)
        if to is not None:
            peer.home.received.receipt_done(author, n, digest(data))
    if to not in (None, peer.address):
        send_messages(peer, to)


def _sign_fitting(
    peer: Context, receipt: Receipt, bytes_max: int = limits.document_bytes_max
) -> bytes:
    """The signed receipt, without its oldest streams where all of them would be too much."""
    while receipt.streams:
        with suppress(ValueError):
            if len(data := self_signed.sign(receipt, peer.signer)) <= bytes_max:
                return data
        receipt = replace(receipt, streams=receipt.streams[: len(receipt.streams) // 2])
    return self_signed.sign(receipt, peer.signer)


def _check_own(peer: Context, author: str, data: bytes | None) -> bool:
    """A receipt under my key beyond my number, or beyond my epoch, proves another one of me.

    Returns whether nothing, or a receipt under my key, stands there.
    """
    if data is None:
        return True
    try:
        receipt = open_receipt(data, peer.identity.network, peer.address, author)
    except RuleError:
        return False
    if receipt.key != peer.signer.key:
        return False
    epoch = peer.home.state.epoch
    newer = receipt.reader_epoch == epoch and receipt.n > peer.home.received.receipt_number(author)
    if newer or epoch in receipt.earlier_epochs:
        pause(peer, f"receipt {receipt.n} for {author}")
    return True


def compose_receipt(peer: Context, author: str, n: int) -> Receipt:
    """What I hold of an author, as a receipt numbered `n`."""
    streams = peer.home.received.streams(author, peer.address)[: limits.receipt_streams_max - 1]
    feeds = peer.home.received.streams(author, ALL)[:1]
    return Receipt(
        network=peer.identity.network,
        reader=peer.address,
        key=peer.signer.key,
        reader_epoch=peer.home.state.epoch,
        earlier_epochs=peer.home.state.earlier_epochs[-limits.earlier_epochs_max :],
        n=n,
        at=peer.clock.wall_ms(),
        author=author,
        streams=tuple(_line(peer, stream) for stream in feeds + streams),
    )


def _line(peer: Context, stream: StreamState) -> StreamReceipt:
    journal = peer.home.received
    damaged = tuple(
        seq
        for epoch8, audience, seq in journal.damaged(stream.author)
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
    refused = journal.refusals(stream, limits.refused_max)
    return replace(
        line,
        received=stream.received,
        head=stream.head,
        processed=journal.processed(stream),
        have=runs(journal.beyond(stream)),
        refused=tuple(Refused(seq=seq, rule=rule) for seq, rule in refused),
    )
