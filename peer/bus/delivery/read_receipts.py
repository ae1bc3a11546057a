"""Verify and apply the receipts with which recipients acknowledge local pages.

A receipt stops the resending of the pages that it covers. It counts only under a key in the roster,
and only if it is the latest of its epoch. A receipt from a new epoch reopens the pages that it does
not cover. A receipt that claims pages this home never wrote may be false: it stops that one stream
and raises a problem.

The local peer's own receipts are written by `write_receipts`.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from peer.bus.delivery.agent_keys import has_new_holder
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, wire
from soma_protocol.errors import (
    MissingError,
    OversizedError,
    RuleError,
    ShareDeniedError,
    ShareError,
    SpecialFileError,
    UndecryptableError,
    UnknownKeyError,
)
from soma_protocol.governance.documents import VALID_STATES
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_registry import layout, peer_folder
from soma_registry.layout import PageName

if TYPE_CHECKING:
    from soma_protocol.peer_documents import Receipt, RefusedPage, StreamReceipt


def read_awaited_receipts(peer: LocalPeer) -> None:
    """Apply the receipts of the cluster's members that have not confirmed all their messages.

    A tick does this as it delivers. Between ticks, an answered message would otherwise still count
    as not received. A receipt that cannot be read is left to the next tick, which reports it.
    """
    members = get_authorization(peer).active_members
    for audience in peer.home.sent.list_pending_audiences():
        recipient = peer.short_name(audience)
        if recipient in members and peer.should_continue():
            with suppress(ShareError):
                read_receipt(peer, recipient)


def read_receipt(peer: LocalPeer, recipient: str) -> bool:
    """Read a recipient's receipt for the local peer, and apply it if it is new and valid.

    Args:
        peer: The local peer.
        recipient: The recipient's short name.

    Returns:
        Whether a receipt was applied.
    """
    path = layout.receipt_path(recipient, peer.identity.cluster, peer.name)
    address = peer.full_address(recipient)
    try:
        data = peer_folder.read_receipt(peer.share, recipient, peer.identity.cluster, peer.name)
    except MissingError, ShareDeniedError, UnknownKeyError:
        return False  # A receipt for a lost key is replaced once the pages have been resent.
    except UndecryptableError as error:
        _quarantine_receipt(peer, path, error.data, error.violation, address)
        return False
    except (OversizedError, SpecialFileError) as error:
        from peer.home.storage.mail.quarantine import to_rule_violation

        violation = to_rule_violation(error)
        assert violation is not None
        _quarantine_receipt(peer, path, b"", violation, address)
        return False
    if data == peer.home.state.get(state_keys.LAST_RECEIPT[recipient]) or has_new_holder(
        peer, address
    ):
        return False
    from peer.bus.delivery import remote_epochs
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


def _uses_retired_key(peer: LocalPeer, recipient: str, receipt: Receipt) -> bool:
    """Return whether a receipt predates its signer's key rotation or departure from a pool."""
    member = get_authorization(peer).find_member(recipient)
    if member is None and get_worker_pool(recipient):
        return True  # A worker leaves the roster before its files are deleted.
    state = None if member is None else member.get_key_state(receipt.key)
    if state not in VALID_STATES:
        raise RuleError(
            "RCPT-4", f"the signing key is not a valid key of {receipt.reader} in the roster"
        )
    return state != "active"


def _quarantine_receipt(
    peer: LocalPeer, path: str, data: bytes, error: RuleError, author: str
) -> None:
    with peer.home.transaction(durable=False):
        tick = peer.home.state.get(state_keys.TICK)
        now = peer.clock.wall_ms()
        peer.home.quarantine.add_unless_incomplete(path, data, error, tick, now, author)


def apply_receipt(peer: LocalPeer, receipt: Receipt, data: bytes) -> None:
    """Mark pages as acknowledged, and requeue any that the recipient has lost.

    Args:
        peer: The local peer.
        receipt: A receipt whose key was verified and whose epoch (database instance) has not ended.
        data: The receipt's bytes, saved so that an unchanged file is not verified again.
    """
    from peer.bus.delivery import progress, remote_epochs

    sent = peer.home.sent
    receipts = peer.home.receipts
    now_ms = peer.clock.wall_ms()
    with peer.home.db.atomic():  # This need not be durable, because the receipt can be read again.
        known_epochs = receipts.list_epochs(receipt.reader)
        remote_epochs.record_ended_epochs(peer, receipt.reader, receipt.earlier_epochs)
        if not receipts.save(receipt, now_ms):
            return
        open_before = sent.count_open_pages(receipt.reader)
        is_new_epoch = bool(known_epochs) and receipt.reader_epoch not in known_epochs
        if is_new_epoch:
            receipts.reopen_all(receipt.reader, peer.age_ms)
        checked = (
            _validate_stream_receipt(peer, receipt.reader, entry) for entry in receipt.streams
        )
        valid = [entry for entry in checked if entry is not None]
        covered = receipts.acknowledge_pages(receipt, valid, now_ms, peer.age_ms)
        for entry in valid:
            if entry.audience in (receipt.reader, ALL):
                peer.home.attachments.mark_damaged(entry.epoch, entry.audience, entry.damaged)
        if is_new_epoch or sent.count_open_pages(receipt.reader) > open_before - covered:
            requeue_lost_messages(peer, receipt.reader)
        # Reopened pages of an ended local epoch must be sent in the current one.
        sent.requeue_ended_epochs(peer.home.state.earlier_epochs, receipt.reader)
        current = [entry for entry in valid if entry.epoch == peer.home.state.epoch]
        for entry in current:
            for refused in entry.refused:
                _notify_refused_page(peer, receipt.reader, refused)
        progress.save_reported_events(peer.home, receipt, now_ms)
        peer.home.state.put(state_keys.LAST_RECEIPT[peer.short_name(receipt.reader)], data)
        recheck = peer.home.state.get(state_keys.RECEIPT_RECHECK[receipt.reader]) or ""
        if recheck.partition(" ")[0] == receipt.reader_epoch:
            peer.home.state.delete(state_keys.RECEIPT_RECHECK[receipt.reader])


def requeue_lost_messages(peer: LocalPeer, recipient: str) -> None:
    """Requeue the messages that a recipient lost and whose pages are too old to resend as they are.

    Must be called inside a transaction.
    """
    from peer.home.storage.mail.receipts import RESEND_DAYS

    retention = peer.home.retention
    state = peer.home.state
    retention.requeue_old_pages(
        recipient, retention.get_cutoff(state.age_days - RESEND_DAYS).page_row_id, state.epoch
    )


def _validate_stream_receipt(
    peer: LocalPeer, recipient: str, stream_receipt: StreamReceipt
) -> StreamReceipt | None:
    """Return the trustworthy part of a stream's acknowledgement, or None if it is impossible.

    In the current epoch, an impossible claim stops the stream and raises a problem. In an ended
    epoch it shows that another copy of this home wrote pages, and acknowledges nothing. There, only
    the hash chain up to the head identifies the copy, so ranges after a gap are ignored.
    """
    if stream_receipt.audience != recipient:
        return stream_receipt  # For a feed, a receipt reports only damaged pages.
    sent = peer.home.sent
    furthest = max([stream_receipt.received, *(high for _, high in stream_receipt.received_ranges)])
    head = sent.get_page(stream_receipt.epoch, recipient, stream_receipt.received)
    if furthest > sent.get_last_seq(stream_receipt.epoch, recipient):
        reason: str | None = (
            f"{recipient} claims to have page {furthest}, which this home never wrote"
        )
    elif head is not None and stream_receipt.head != head.hash:
        reason = (
            f"{recipient} has a page {stream_receipt.received} under this peer's key that differs "
            "from the one this home wrote"
        )
    else:
        reason = None
    if stream_receipt.epoch != peer.home.state.epoch:
        return replace(stream_receipt, received_ranges=()) if reason is None else None
    if reason is None:
        return stream_receipt
    sent.stop_stream(stream_receipt.epoch, recipient, reason)
    peer.home.problems.open(
        "invalid_receipt",
        "critical",
        reason,
        "if this home was restored from a backup, run `peer member repair`; otherwise the "
        "receipt is false",
        peer.clock.wall_ms(),
        f"{recipient}:{stream_receipt.epoch}",
    )
    return None


def _notify_refused_page(peer: LocalPeer, recipient: str, refused: RefusedPage) -> None:
    peer.home.problems.open(
        "refused_page",
        "warn",
        f"{recipient} rejected page {refused.seq} from this peer under {refused.rule}",
        "run `peer member repair` to resend the rejected messages",
        peer.clock.wall_ms(),
        f"{recipient}:{refused.seq}:{refused.rule}",
    )


def is_acknowledged(peer: LocalPeer, recipient: str, name: PageName) -> bool:
    """Return whether a stored receipt covers a local page that this home has no record of.

    Args:
        peer: The local peer.
        recipient: The recipient's full address.
        name: The page's file name.
    """
    from soma_protocol.peer_documents import Receipt

    for data in peer.home.receipts.list_bodies(recipient):
        for entry in wire.trusted(Receipt, canonical.decode(data)).streams:
            if (
                entry.audience == recipient
                and entry.epoch[:8] == name.epoch8
                and entry.covers(name.seq)
            ):
                return True
    return False
