"""Read and modify a home's sent and received items."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from peer.home.storage.mail.messages import StoredMessage
from soma_protocol import canonical
from soma_protocol.messages import Item
from tests.support.homes._base import HomeOwner, ReadableHome, _get_home, _read_records, _read_rows


class ItemRow(NamedTuple):
    """A row of the table `item`, in any state. The fields are its column names."""

    row_id: int
    id: str
    is_local: int
    author: str
    audience: str
    kind: str
    auto: int
    state: str
    failed_attempts: int
    processed_at: int | None
    due_ms: int | None
    data: bytes

    @property
    def body(self) -> dict[str, Any]:
        """The item's decoded body."""
        body: dict[str, Any] = canonical.decode(self.data)["body"]
        return body

    @property
    def processed(self) -> bool:
        """Whether the item was received and processed."""
        return not self.is_local and self.state == "processed"

    @property
    def is_waiting(self) -> bool:
        """Whether the item awaits a page."""
        return self.state == "waiting"


def list_written(owner: ReadableHome, *kinds: str) -> list[ItemRow]:
    """Return the outgoing items, optionally only of some kinds, oldest first."""
    entries = _read_records(owner, ItemRow, "item", "WHERE is_local = 1 ORDER BY row_id")
    return [entry for entry in entries if not kinds or entry.kind in kinds]


def list_received(owner: ReadableHome, *kinds: str) -> list[ItemRow]:
    """Return the received items, optionally only of some kinds, oldest first."""
    entries = _read_records(owner, ItemRow, "item", "WHERE is_local = 0 ORDER BY row_id")
    return [entry for entry in entries if not kinds or entry.kind in kinds]


def list_processed_texts(owner: ReadableHome) -> list[str]:
    """Return "author: text" for each processed item, sorted."""
    return sorted(
        f"{entry.author.partition('@')[0]}: {entry.body.get('text')}"
        for entry in list_received(owner)
        if entry.processed
    )


def get_message(owner: HomeOwner, item_id: str, *, cancelled: bool = False) -> StoredMessage:
    """Return a stored message, or raise `NotFoundError`."""
    return _get_home(owner).messages.get(item_id, cancelled=cancelled)


def add_message_event(owner: HomeOwner, item_id: str, event: str, now_ms: int) -> None:
    """Record a session event of a received message, without naming a session."""
    home = _get_home(owner)
    with home.db.atomic():
        home.db.write(
            "INSERT INTO message_event SELECT id, ?, '', '', ?, author, 1 FROM item WHERE id = ?",
            event,
            now_ms,
            item_id,
        )


def list_inbox(owner: HomeOwner) -> list[StoredMessage]:
    """Return all inbox messages, read or not."""
    return _get_home(owner).messages.list_inbox(include_read=True)


def count_unread(owner: HomeOwner) -> int:
    """Count the unread inbox messages."""
    return _get_home(owner).messages.count_inbox()


def list_unacknowledged(owner: HomeOwner) -> list[StoredMessage]:
    """Return the outgoing messages that have no receipt."""
    return _get_home(owner).messages.list_unacknowledged()


def list_pending_audiences(owner: HomeOwner) -> list[str]:
    """Return the audiences that still have undelivered items."""
    return _get_home(owner).sent.list_pending_audiences()


def count_automatic(owner: HomeOwner, audience: str) -> int:
    """Count the automatic messages sent to an audience."""
    return _get_home(owner).sent.count_automatic(audience, 0, 1 << 62)


def count_waiting(owner: HomeOwner, audience: str) -> int:
    """Count the items for an audience that await a page."""
    return len(_get_home(owner).sent.list_waiting(audience, 10_000))


def list_received_files(owner: ReadableHome) -> list[tuple[str, int]]:
    """Return the (hash, size) of every received attachment."""
    return _read_rows(owner, "SELECT sha256, size FROM attachment WHERE is_local = 0")


def queue_items(
    owner: HomeOwner, items: Sequence[Item], audience: str, now_ms: int = 0, state: str = "waiting"
) -> None:
    """Queue items for sending, bypassing the checks of the normal send path."""
    with _get_home(owner).db.atomic():
        _get_home(owner).sent.add(items, audience, now_ms, state=state)


def update_item(
    owner: HomeOwner, item_id: str, *, new_id: str | None = None, thread: str | None = None
) -> None:
    """Give an item another id, or put it into another thread."""
    with _get_home(owner).db.atomic():
        _get_home(owner).db.write(
            "UPDATE item SET id = coalesce(?, id), thread = coalesce(?, thread) WHERE id = ?",
            new_id,
            thread,
            item_id,
        )


def delete_item(owner: HomeOwner, item_id: str) -> None:
    """Delete an item's row."""
    with _get_home(owner).db.atomic():
        _get_home(owner).db.write("DELETE FROM item WHERE id = ?", item_id)


def make_overdue(owner: HomeOwner, item_id: str) -> None:
    """Move the deadline of an item and its page into the past."""
    db = _get_home(owner).db
    with db.atomic():
        db.write("UPDATE item SET due_ms = 1 WHERE id = ?", item_id)
        db.write(
            "UPDATE outgoing_page SET due_ms = 1 WHERE (epoch, audience, seq)"
            " = (SELECT epoch, audience, seq FROM item WHERE id = ?)",
            item_id,
        )


def list_sent(owner: HomeOwner, limit: int) -> list[StoredMessage]:
    """Return the messages that the user sent, newest first."""
    return _get_home(owner).messages.list_sent(limit)


def list_thread(owner: HomeOwner, thread: str) -> list[StoredMessage]:
    """Return all items in a thread, oldest first."""
    return _get_home(owner).messages.list_thread(thread)


def get_item_files(owner: HomeOwner, item_id: str) -> set[str]:
    """Return the hashes of an item's attachments."""
    return _get_home(owner).attachments.list_for_item(item_id)


def get_item_hash(owner: HomeOwner, item_id: str) -> str | None:
    """Return the hash of a stored item, or None if it is unknown or erased."""
    return _get_home(owner).erasures.get_item_hash(item_id)


def get_erased_hashes(owner: HomeOwner, author: str) -> frozenset[str]:
    """Return the hashes of the items that an author erased."""
    return _get_home(owner).erasures.get_erased_hashes(author)


def mark_read(owner: HomeOwner, row_ids: list[int], now_ms: int) -> None:
    """Mark messages as read."""
    with _get_home(owner).db.atomic():
        _get_home(owner).messages.mark_read(row_ids, now_ms)


def requeue_quarantined(owner: HomeOwner, item_id: str) -> bool:
    """Queue a quarantined item for processing again, and return whether it existed."""
    with _get_home(owner).db.atomic():
        return _get_home(owner).received.requeue_quarantined(item_id)


def is_marked_written(owner: HomeOwner, item_id: str) -> bool:
    """Return whether the home records a sent item's page as written to the shared folder."""
    return _get_home(owner).messages.get(item_id).delivered_at is not None
