"""Deliver pending items: directly within the cluster, and through a bridge beyond it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.bus.delivery.agent_keys import describe_holder, has_new_holder
from peer.bus.delivery.hooks import DeliveryHooks
from peer.bus.delivery.read_receipts import read_receipt, requeue_lost_messages
from peer.bus.delivery.send import (
    clean_pull_outbox,
    publish_feed,
    repair_feed,
    select_missing_pages,
    send_to_member,
    sync_recipient_state,
)
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from soma_protocol.errors import ShareError
from soma_protocol.page import ALL
from soma_registry.batch import get_batching

if TYPE_CHECKING:
    from peer.home.tick_report import TickReport

MAX_RECEIPT_CHECKS = 3


def deliver_pending(peer: LocalPeer, report: TickReport, *, is_pushing: bool = True) -> None:
    """Send all waiting and unacknowledged items, then repair the outbox and its attachments.

    Args:
        peer: The local peer.
        report: Receives the counters and any problems.
        is_pushing: If False, deferred writes are made only if an urgent page is written too.
    """
    batching = get_batching(peer.share)
    _follow_agents(peer, report)
    _recheck_receipts(peer, report)
    if peer.home.state.get(state_keys.RENEWAL_DUE):
        from peer.bus.delivery import renewal

        renewal.renew_in_new_epoch(peer)
    deferred = [] if is_pushing else peer.home.sent.list_deferred_audiences()
    for audience in sorted(peer.home.sent.list_pending_audiences(), key=deferred.__contains__):
        if not peer.should_continue():
            return
        try:
            if audience in deferred and not _must_send_deferred(peer, audience):
                continue
            if audience == ALL:
                report.published += publish_feed(peer)
            else:
                report.delivered += send_messages(peer, audience)
        except ShareError as error:
            report.problems.append(f"cannot deliver to {peer.short_name(audience)} yet: {error}")
    for audience in [*peer.home.state.list_suffixes(state_keys.HAS_OUTBOX_MAIL), ALL]:
        try:
            if audience == ALL:
                repair_feed(peer, report)
            else:
                clean_pull_outbox(peer, audience, report)
        except ShareError as error:
            report.problems.append(f"cannot repair this peer's outbox: {error}")
    from peer.bus.delivery import upload

    try:
        may_remove = (
            is_pushing
            or batching.has_deferred_writes()
            or not any(hooks.defers_removals(peer) for hooks in list_hooks(DeliveryHooks))
        )
        upload.reconcile_attachments(peer, report, may_remove=may_remove)
    except ShareError as error:
        report.problems.append(
            f"cannot update this peer's attachments in the shared folder: {error}"
        )


def _must_send_deferred(peer: LocalPeer, audience: str) -> bool:
    """Return whether a push is certain, or an earlier page to an audience needs one."""
    if get_batching(peer.share).has_deferred_writes() or "@" in peer.short_name(audience):
        return True
    if audience == ALL:
        return False
    listing = sync_recipient_state(peer, audience)
    return bool(select_missing_pages(peer, peer.home.sent.list_open_pages(audience), listing))


def _follow_agents(peer: LocalPeer, report: TickReport) -> None:
    """Learn which messages the agents have handled, and resend the others to a new key."""
    for address in peer.home.state.list_suffixes(state_keys.AGENT_HOLDER):
        try:
            if has_new_holder(peer, address):
                from peer.bus.delivery.resend import resend_unhandled

                resend_unhandled(peer, address)
            elif address in peer.home.sent.list_busy_audiences() and describe_holder(peer, address):
                read_receipt(peer, peer.short_name(address))
        except ShareError as error:
            report.problems.append(f"cannot reach {peer.short_name(address)} yet: {error}")


def _recheck_receipts(peer: LocalPeer, report: TickReport) -> None:
    """Check the receipts of recipients that started a new epoch and may have lost messages.

    If the new receipt was lost too, neither side would notice. After a few checks, everything that
    was acknowledged is therefore sent again, which makes the recipient write a receipt.
    """
    state = peer.home.state
    for address in state.list_suffixes(state_keys.RECEIPT_RECHECK):
        try:
            read_receipt(peer, peer.short_name(address))
        except ShareError as error:
            report.problems.append(
                f"cannot read the receipt from {peer.short_name(address)}: {error}"
            )
            continue
        epoch, _, checks = (state.get(state_keys.RECEIPT_RECHECK[address]) or "").partition(" ")
        if not epoch:
            continue
        with peer.home.transaction():
            if epoch in peer.home.receipts.list_epochs(address):
                state.delete(state_keys.RECEIPT_RECHECK[address])
            elif int(checks or 0) + 1 < MAX_RECEIPT_CHECKS:
                state.put(state_keys.RECEIPT_RECHECK[address], f"{epoch} {int(checks or 0) + 1}")
            else:
                peer.home.receipts.reopen_all(address, peer.age_ms)
                requeue_lost_messages(peer, address)
                peer.home.sent.requeue_ended_epochs(state.earlier_epochs, address)
                state.delete(state_keys.RECEIPT_RECHECK[address])


def send_messages(peer: LocalPeer, audience: str) -> int:
    """Deliver the pending messages for a full address, and return the number of pages written."""
    if "@" not in peer.short_name(audience):
        return send_to_member(peer, audience)
    from peer.bus.delivery.cross_cluster import send_via_bridge  # Deferred: rarely needed.

    return send_via_bridge(peer, audience)
