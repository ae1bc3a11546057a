"""Checking the receipts of others, which end my resending. Mine are written in `own_receipts`.

Rules: a receipt counts only under a key the roster knows, and only the furthest of each epoch of
its reader; one of a new epoch opens again what it does not cover. A receipt that claims more than
I ever wrote may be a lie: it stops that one stream and is told.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.governance.in_force import authorization
from protocol import canonical, wire
from protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    ShareDeniedError,
    SpecialFileError,
)
from protocol.page import ALL
from protocol.records import replace
from registry import layout, peer_folder
from registry.layout import PageName

if TYPE_CHECKING:
    from protocol.self_signed import Receipt, Refused, StreamReceipt


def read_receipt(peer: Context, reader: str) -> bool:
    """Take the receipt of `reader` for me, if it is new; whether anything may have changed."""
    path = layout.receipt(reader, peer.identity.cluster, peer.name)
    address = peer.full(reader)
    try:
        data = peer_folder.read_receipt(peer.share, reader, peer.identity.cluster, peer.name)
    except (MissingError, ShareDeniedError):
        return False
    except (OversizedError, SpecialFileError) as error:
        from peer.storage.quarantine import unreadable

        rule = unreadable(error)
        assert rule is not None
        _set_aside(peer, path, b"", rule, address)
        return False
    if data == peer.home.state.data(f"receipt:{reader}"):
        return False
    from peer.delivery import epochs
    from protocol.self_signed import open_receipt

    try:
        receipt = open_receipt(data, peer.identity.network, address, peer.address)
        if _is_of_old_key(peer, reader, receipt):
            return False
    except RuleError as error:
        _set_aside(peer, path, data, error, address)
        return False
    if receipt.reader_epoch in epochs.ended(peer, address):
        return False
    apply_receipt(peer, receipt, data)
    return True


def _is_of_old_key(peer: Context, reader: str, receipt: Receipt) -> bool:
    """Whether its reader wrote it before it changed its key, and will write another one."""
    from peer.delivery import epochs

    member = authorization(peer).find(reader)
    if member is not None and epochs.is_invitation_leftover(
        peer, member, receipt.key, receipt.reader_epoch
    ):
        return True
    state = None if member is None else member.state_of(receipt.key)
    if state not in ("active", "retired"):
        raise RuleError("RCPT-4", f"no steward admitted {receipt.reader} with this key")
    return state == "retired"


def _set_aside(peer: Context, path: str, data: bytes, error: RuleError, author: str) -> None:
    with peer.home.transaction(durable=False):
        tick, now = peer.home.state.number("tick"), peer.clock.wall_ms()
        peer.home.quarantine.refuse(path, data, error, tick, now, author)


def apply_receipt(peer: Context, receipt: Receipt, data: bytes) -> None:
    """Take what a reader says to have; its key was checked, and its epoch is not over."""
    from peer.delivery import epochs

    sent, receipts, now = peer.home.sent, peer.home.receipts, peer.clock.wall_ms()
    with peer.home.db.part():  # the receipt stays in the shared folder, to be read again
        earlier = receipts.epochs(receipt.reader)
        epochs.end(peer, receipt.reader, receipt.earlier_epochs)
        if not receipts.keep(receipt, now):
            return
        before = sent.open_count(receipt.reader)
        anew = bool(earlier) and receipt.reader_epoch not in earlier
        if anew:
            receipts.reopen(receipt.reader, peer.lived_ms)
        lines = (_check_stream(peer, receipt.reader, line) for line in receipt.streams)
        honest = [line for line in lines if line is not None]
        covered = receipts.cover(receipt, honest, now, peer.lived_ms)
        for line in honest:
            if line.audience in (receipt.reader, ALL):
                peer.home.attachments.damaged(line.epoch, line.audience, line.damaged)
        if anew or sent.open_count(receipt.reader) > before - covered:
            offer_anew(peer, receipt.reader)
        # What was opened again and stands in an epoch of mine that is over goes out in this one.
        sent.queue_again(peer.home.state.earlier_epochs, receipt.reader)
        mine = [line for line in honest if line.epoch == peer.home.state.epoch]
        for line in mine:
            for refused in line.refused:
                _tell_refused(peer, receipt.reader, refused)
        peer.home.state.put(f"receipt:{peer.bare(receipt.reader)}", data)
        asked = peer.home.state.text(f"recheck:{receipt.reader}") or ""
        if asked.partition(" ")[0] == receipt.reader_epoch:
            peer.home.state.forget(f"recheck:{receipt.reader}")


def offer_anew(peer: Context, reader: str) -> None:
    """A reader lost what it had received: what cannot be put back as it is goes into new pages.

    Inside a transaction.
    """
    from peer.storage.receipts import OFFERED_AGAIN_DAYS

    past, state = peer.home.retention, peer.home.state
    past.offer_anew(reader, past.until(state.days_lived - OFFERED_AGAIN_DAYS).page, state.epoch)


def _check_stream(peer: Context, reader: str, line: StreamReceipt) -> StreamReceipt | None:
    """What a line tells of pages of this home; None where its reader cannot hold what it claims.

    In the present epoch that stops the stream, and a person is told. In one that is over it proves
    another life of mine: what that one wrote covers nothing, and only the chain below the head
    tells which one it was.
    """
    if line.audience != reader:
        return line  # a feed, where only `damaged` is said
    sent = peer.home.sent
    furthest = max([line.received, *(high for _, high in line.have)])
    head = sent.page(line.epoch, reader, line.received)
    if furthest > sent.position(line.epoch, reader):
        why: str | None = f"{reader} claims to hold page {furthest}, which this home never wrote"
    elif head is not None and line.head != head.digest:
        why = f"{reader} holds another page {line.received} under my key than this home wrote"
    else:
        why = None
    if line.epoch != peer.home.state.epoch:
        return replace(line, have=()) if why is None else None
    if why is None:
        return line
    sent.stop(line.epoch, reader, why)
    peer.home.concerns.open(
        f"claim:{reader}:{line.epoch}",
        "human",
        why,
        "if this home was restored from a backup run `peer repair`; else the receipt is a lie",
        peer.clock.wall_ms(),
    )
    return None


def _tell_refused(peer: Context, reader: str, refused: Refused) -> None:
    peer.home.concerns.open(
        f"refused:{reader}:{refused.seq}:{refused.rule}",
        "warn",
        f"{reader} refused my page {refused.seq} by {refused.rule}",
        "run `peer repair`, which offers its messages again in a new epoch",
        peer.clock.wall_ms(),
    )


def is_receipted(peer: Context, reader: str, name: PageName) -> bool:
    """Whether a receipt covers a page of mine that this home does not know (any more)."""
    from protocol.self_signed import Receipt

    for data in peer.home.receipts.bodies(reader):
        for line in wire.trusted(Receipt, canonical.decode(data)).streams:
            if line.audience == reader and line.epoch[:8] == name.epoch8 and line.covers(name.seq):
                return True
    return False
