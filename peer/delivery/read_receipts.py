"""Checking the receipts of others, which end my resending. Mine are written in `own_receipts`.

Rules: a receipt counts only under a key the roster knows, and only the furthest of each epoch of
its reader; one of a new epoch opens again what it does not cover. A receipt that claims more than
I ever wrote may be a lie: it stops that one stream and is told.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.core.context import Context
from peer.governance.authorization import get_authorization
from soma_protocol import canonical, wire
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    ShareDeniedError,
    SpecialFileError,
)
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_registry import layout, peer_folder
from soma_registry.layout import PageName

if TYPE_CHECKING:
    from soma_protocol.peer_documents import Receipt, RefusedPage, StreamReceipt


def read_receipt(peer: Context, recipient: str) -> bool:
    """Take the receipt of `reader` for me, if it is new; whether anything may have changed."""
    path = layout.receipt_path(recipient, peer.identity.cluster, peer.name)
    address = peer.full_address(recipient)
    try:
        data = peer_folder.read_receipt(peer.share, recipient, peer.identity.cluster, peer.name)
    except (MissingError, ShareDeniedError):
        return False
    except (OversizedError, SpecialFileError) as error:
        from peer.storage.quarantine import to_rule_violation

        rule = to_rule_violation(error)
        assert rule is not None
        _quarantine_receipt(peer, path, b"", rule, address)
        return False
    if data == peer.home.state.get_bytes(f"receipt:{recipient}"):
        return False
    from peer.delivery import remote_epochs
    from soma_protocol.peer_documents import verify_receipt

    try:
        receipt = verify_receipt(data, peer.identity.network, address, peer.address)
        if _uses_retired_key(peer, recipient, receipt):
            return False
    except RuleError as error:
        _quarantine_receipt(peer, path, data, error, address)
        return False
    if receipt.reader_epoch in remote_epochs.get_ended_epochs(peer, address):
        return False
    apply_receipt(peer, receipt, data)
    return True


def _uses_retired_key(peer: Context, recipient: str, receipt: Receipt) -> bool:
    """Whether its reader wrote it before it changed its key, and will write another one."""
    from peer.delivery import remote_epochs

    member = get_authorization(peer).find_member(recipient)
    if member is not None and remote_epochs.is_invitation_leftover(
        peer, member, receipt.key, receipt.reader_epoch
    ):
        return True
    state = None if member is None else member.get_key_state(receipt.key)
    if state not in ("active", "retired"):
        raise RuleError("RCPT-4", f"no steward admitted {receipt.reader} with this key")
    return state == "retired"


def _quarantine_receipt(
    peer: Context, path: str, data: bytes, error: RuleError, author: str
) -> None:
    with peer.home.transaction(durable=False):
        tick = peer.home.state.get_int("tick")
        now = peer.clock.wall_ms()
        peer.home.quarantine.add_unless_incomplete(path, data, error, tick, now, author)


def apply_receipt(peer: Context, receipt: Receipt, data: bytes) -> None:
    """Take what a reader says to have; its key was checked, and its epoch is not over."""
    from peer.delivery import remote_epochs

    sent = peer.home.sent
    receipts = peer.home.receipts
    now = peer.clock.wall_ms()
    with peer.home.db.atomic():  # the receipt stays in the shared folder, to be read again
        earlier = receipts.list_epochs(receipt.reader)
        remote_epochs.record_ended_epochs(peer, receipt.reader, receipt.earlier_epochs)
        if not receipts.save(receipt, now):
            return
        before = sent.count_open_pages(receipt.reader)
        anew = bool(earlier) and receipt.reader_epoch not in earlier
        if anew:
            receipts.reopen_all(receipt.reader, peer.age_ms)
        lines = (_validate_stream_receipt(peer, receipt.reader, line) for line in receipt.streams)
        honest = [line for line in lines if line is not None]
        covered = receipts.acknowledge_pages(receipt, honest, now, peer.age_ms)
        for line in honest:
            if line.audience in (receipt.reader, ALL):
                peer.home.attachments.mark_damaged(line.epoch, line.audience, line.damaged)
        if anew or sent.count_open_pages(receipt.reader) > before - covered:
            requeue_lost_messages(peer, receipt.reader)
        # What was opened again and stands in an epoch of mine that is over goes out in this one.
        sent.requeue_ended_epochs(peer.home.state.earlier_epochs, receipt.reader)
        mine = [line for line in honest if line.epoch == peer.home.state.epoch]
        for line in mine:
            for refused in line.refused:
                _notify_refused_page(peer, receipt.reader, refused)
        peer.home.state.put(f"receipt:{peer.short_name(receipt.reader)}", data)
        asked = peer.home.state.get_text(f"recheck:{receipt.reader}") or ""
        if asked.partition(" ")[0] == receipt.reader_epoch:
            peer.home.state.delete(f"recheck:{receipt.reader}")


def requeue_lost_messages(peer: Context, recipient: str) -> None:
    """A reader lost what it had received: what cannot be put back as it is goes into new pages.

    Inside a transaction.
    """
    from peer.storage.receipts import RESEND_DAYS

    past = peer.home.retention
    state = peer.home.state
    past.requeue_old_pages(
        recipient, past.get_cutoff(state.age_days - RESEND_DAYS).page, state.epoch
    )


def _validate_stream_receipt(
    peer: Context, recipient: str, stream_receipt: StreamReceipt
) -> StreamReceipt | None:
    """What a line tells of pages of this home; None where its reader cannot hold what it claims.

    In the present epoch that stops the stream, and a person is told. In one that is over it proves
    another life of mine: what that one wrote covers nothing, and only the chain below the head
    tells which one it was.
    """
    if stream_receipt.audience != recipient:
        return stream_receipt  # a feed, where only `damaged` is said
    sent = peer.home.sent
    furthest = max([stream_receipt.received, *(high for _, high in stream_receipt.have)])
    head = sent.get_page(stream_receipt.epoch, recipient, stream_receipt.received)
    if furthest > sent.get_last_seq(stream_receipt.epoch, recipient):
        why: str | None = f"{recipient} claims to hold page {furthest}, which this home never wrote"
    elif head is not None and stream_receipt.head != head.digest:
        why = f"{recipient} holds another page {stream_receipt.received} under my key than this home wrote"
    else:
        why = None
    if stream_receipt.epoch != peer.home.state.epoch:
        return replace(stream_receipt, have=()) if why is None else None
    if why is None:
        return stream_receipt
    sent.stop_stream(stream_receipt.epoch, recipient, why)
    peer.home.notices.open(
        f"claim:{recipient}:{stream_receipt.epoch}",
        "human",
        why,
        "if this home was restored from a backup run `peer repair`; else the receipt is a lie",
        peer.clock.wall_ms(),
    )
    return None


def _notify_refused_page(peer: Context, recipient: str, refused: RefusedPage) -> None:
    peer.home.notices.open(
        f"refused:{recipient}:{refused.seq}:{refused.rule}",
        "warn",
        f"{recipient} refused my page {refused.seq} by {refused.rule}",
        "run `peer repair`, which offers its messages again in a new epoch",
        peer.clock.wall_ms(),
    )


def is_acknowledged(peer: Context, recipient: str, name: PageName) -> bool:
    """Whether a receipt covers a page of mine that this home does not know (any more)."""
    from soma_protocol.peer_documents import Receipt

    for data in peer.home.receipts.list_bodies(recipient):
        for line in wire.trusted(Receipt, canonical.decode(data)).streams:
            if (
                line.audience == recipient
                and line.epoch[:8] == name.epoch8
                and line.covers(name.seq)
            ):
                return True
    return False
