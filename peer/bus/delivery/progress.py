"""Tell authors, through receipts, how the local sessions handled their messages, and the reverse.

A new event makes its author's receipt due, so any number of events cause one receipt per tick. The
events are information for `peer message trace` only. They never affect delivery, and they never
cause another event or receipt.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.bus.delivery.hooks import may_disclose
from peer.home.effective_documents import load_effective_roster
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.storage.mail.message_events import EVENT_TYPES, MessageEvent
from peer.trust.policy import Action, Classifier, allows
from soma_protocol import limits
from soma_protocol.peer_documents import MessageProgress, ProgressEvent

if TYPE_CHECKING:
    from soma_protocol.peer_documents import Receipt


def schedule_progress_receipts(peer: LocalPeer) -> None:
    """Make a receipt due for each author whose messages have new events."""
    events = peer.home.message_events
    if not events.list_unreported_authors():
        return
    with peer.home.transaction(durable=False):
        for author in events.list_unreported_authors():
            if _may_report_to(peer, author):
                peer.home.received.schedule_receipt(author)
        events.mark_reported()


def build_progress(peer: LocalPeer, author: str) -> tuple[MessageProgress, ...] | None:
    """Return the `progress` field of the receipt for an author, or None to omit it (SESS-57)."""
    if not _may_report_to(peer, author):
        return None
    store = peer.home.message_events
    entries = []
    is_trusted = allows(peer, Action.RECEIVE_PROGRESS, author)
    for item_id in store.list_recent_messages(author, limits.progress_messages_max):
        events = tuple(
            ProgressEvent(
                event=event.event,
                at=max(event.at, 0),
                session=event.session or None,
                reason=event.reason or None,
            )
            for event in store.list_events(item_id)[-limits.progress_events_max :]
            if is_trusted or _is_for_guests(event)
        )
        if events:
            entries.append(MessageProgress(item=item_id, events=events))
    return tuple(entries) or None


def _is_for_guests(event: MessageEvent | ProgressEvent) -> bool:
    """Return whether an event neither tells about a session nor contains a freely chosen word."""
    return event.reason == "untrusted" and not event.session


def _may_report_to(peer: LocalPeer, author: str) -> bool:
    """Return whether an author may learn about sessions, which are private to their cluster."""
    return may_disclose(peer, "progress") and "@" not in peer.short_name(author)


def extract_reported_events(
    home: Home, receipt: Receipt, now_ms: int
) -> dict[str, list[MessageEvent]]:
    """Return the events that a receipt may be believed about, by message id (SESS-58).

    Args:
        home: The home of the receipt's `author`.
        receipt: A receipt whose signature and key were verified.
        now_ms: The wall-clock time. The recipient's clock may be wrong, so each event's time is
            limited to the period between the sending of its message and this time.
    """
    if not receipt.progress:
        return {}
    roster = load_effective_roster(home, receipt.network, receipt.author.partition("@")[2])
    is_trusted = Classifier(home, receipt.author, roster).allows(Action.SHOW_TEXT, receipt.reader)
    events_by_id = {}
    for entry in receipt.progress:
        sent_ms = home.message_events.get_sent_time(entry.item, receipt.reader)
        if sent_ms is not None:
            events_by_id[entry.item] = [
                MessageEvent(
                    event.event,
                    max(min(event.at, now_ms), sent_ms),
                    event.session or "",
                    event.reason or "",
                )
                for event in entry.events
                if event.event in EVENT_TYPES and (is_trusted or _is_for_guests(event))
            ]
    return events_by_id


def save_reported_events(home: Home, receipt: Receipt, now_ms: int) -> None:
    """Store the result of `extract_reported_events`. Must be called inside a transaction."""
    for item_id, events in extract_reported_events(home, receipt, now_ms).items():
        if events != home.message_events.list_events(item_id):
            home.message_events.replace_reported(item_id, events)
