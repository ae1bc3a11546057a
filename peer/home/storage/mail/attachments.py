"""Track which attachments belong to which items, and which must stay in the shared folder.

An outgoing attachment stays published while an unacknowledged page references it. The file contents
are in `peer.home.storage.mail.blobs`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from peer.home.storage.database import Store
from soma_protocol.records import NamedTuple

if TYPE_CHECKING:
    from soma_protocol.messages import Item


class RequiredFile(NamedTuple):
    """An outgoing attachment that an unacknowledged page references.

    Attributes:
        page_id: The page's row id.
        sha256: The file's hash.
        size: The file's size in bytes.
        needs_reupload: Whether a recipient reported the file as damaged.
    """

    page_id: int
    sha256: str
    size: int
    needs_reupload: bool


_FROM_OPEN_ATTACHMENTS = (
    "FROM attachment JOIN item ON item.id = attachment.item LEFT JOIN outgoing_page"
    " ON (outgoing_page.epoch, outgoing_page.audience, outgoing_page.seq) = (item.epoch,"
    " item.audience, item.seq) WHERE attachment.upload_state > 0 AND item.is_local = 1"
)


class AttachmentStore(Store):
    """Attachment metadata in the table `attachment`. Writes require a transaction."""

    def add(self, items: Iterable[Item], *, is_local: bool) -> None:
        """Record the attachments of newly stored items. `is_local` marks outgoing items."""
        rows = [
            (item.id, attachment.sha256, attachment.size, is_local, is_local)
            for item in items
            for attachment in item.head.attachments
        ]
        self._db.write_many("INSERT OR IGNORE INTO attachment VALUES (?, ?, ?, ?, ?)", rows)

    def list_item_data(self, sha256: str) -> list[bytes]:
        """Return the stored items that have the file with this hash attached."""
        rows = self._db.read(
            "SELECT item.data FROM attachment JOIN item ON item.id = attachment.item"
            " WHERE sha256 = ? AND item.state <> 'erased' AND length(item.data) > 0",
            sha256,
        )
        return [row[0] for row in rows]

    def list_required(self, window: int) -> list[RequiredFile]:
        """Return the outgoing attachments that must be in the shared folder now.

        Args:
            window: The number of unacknowledged pages per recipient that are in flight.
                Attachments of later pages are left out.
        """
        earlier_pages = (
            "SELECT 1 FROM outgoing_page AS other WHERE other.audience = outgoing_page.audience"
            " AND other.acknowledged_at IS NULL AND other.row_id < outgoing_page.row_id LIMIT ?1"
        )
        rows = self._db.read(
            f"SELECT outgoing_page.row_id, sha256, size, upload_state = 2 {_FROM_OPEN_ATTACHMENTS}"
            " AND outgoing_page.row_id IS NOT NULL AND outgoing_page.acknowledged_at IS NULL"
            " AND item.state <> 'erased' AND (outgoing_page.audience = 'all' OR (SELECT count(*)"
            f" FROM ({earlier_pages})) < ?1) ORDER BY outgoing_page.row_id, sha256",
            window,
        )
        return [
            RequiredFile(page_id, sha256, size, bool(is_damaged))
            for page_id, sha256, size, is_damaged in rows
        ]

    def list_finished(self) -> list[tuple[str, str]]:
        """Return the (item id, hash) of outgoing attachments that recipients no longer need."""
        return self._db.read(
            f"SELECT item.id, sha256 {_FROM_OPEN_ATTACHMENTS} AND item.state <> 'waiting'"
            " AND (outgoing_page.row_id IS NULL OR outgoing_page.acknowledged_at IS NOT NULL"
            " OR item.state = 'erased')"
        )

    def mark_finished(self, finished: Iterable[tuple[str, str]]) -> None:
        """Mark (item id, hash) pairs as no longer needed in the shared folder."""
        self._db.write_many(
            "UPDATE attachment SET upload_state = 0 WHERE item = ? AND sha256 = ?", list(finished)
        )

    def mark_damaged(self, epoch: str, audience: str, seqs: Iterable[int]) -> None:
        """Schedule a new upload for all attachments of pages that a recipient reported damaged.

        Args:
            epoch: The local epoch of the pages.
            audience: The pages' recipient, or `all`.
            seqs: The pages' sequence numbers.
        """
        self._db.write_many(
            "UPDATE attachment SET upload_state = 2 WHERE upload_state = 1 AND is_local = 1 AND"
            " (SELECT (epoch, audience, seq) = (?, ?, ?) FROM item WHERE id = attachment.item)",
            [(epoch, audience, seq) for seq in seqs],
        )

    def mark_reuploaded(self, names: Iterable[str]) -> None:
        """Record that the damaged attachments with these hashes were uploaded again."""
        self._db.write_many(
            "UPDATE attachment SET upload_state = 1 WHERE upload_state = 2 AND sha256 = ?",
            [(name,) for name in names],
        )

    def filter_local(self, names: Iterable[str]) -> set[str]:
        """Return those of the given hashes that belong to a stored outgoing item."""
        query = "SELECT 1 FROM attachment WHERE sha256 = ? AND is_local = 1"
        return {name for name in names if self._db.read_one(query, name)}

    def list_needed(self) -> set[str]:
        """Return the hashes of the attachment files that the home must keep."""
        rows = self._db.read(
            "SELECT sha256 FROM attachment JOIN item ON item.id = attachment.item"
            " LEFT JOIN outgoing_page ON (outgoing_page.epoch, outgoing_page.audience,"
            " outgoing_page.seq) = (item.epoch, item.audience, item.seq)"
            " WHERE attachment.is_local = 0 OR item.state IN ('held', 'unassigned', 'waiting')"
            " OR (outgoing_page.row_id IS NOT NULL AND item.state <> 'erased'"
            " AND (item.kind <> 'relay' OR acknowledged_at IS NULL))"
        )
        return {row[0] for row in rows}

    def release(self, item_ids: Iterable[str]) -> None:
        """Drop the attachment records of forwarded items, so that their files can be deleted."""
        self._db.write_many(
            "DELETE FROM attachment WHERE item = ?", [(item_id,) for item_id in item_ids]
        )

    def list_for_item(self, item_id: str) -> set[str]:
        """Return the hashes of an item's attachments."""
        rows = self._db.read("SELECT sha256 FROM attachment WHERE item = ?", item_id)
        return {row[0] for row in rows}

    def sum_received_bytes(self) -> Mapping[str, int]:
        """Return the total size of the received attachments, by the sender's full address."""
        rows = self._db.read(
            "SELECT author, sum(size) FROM (SELECT DISTINCT author, sha256, size FROM attachment"
            " JOIN item ON item.id = attachment.item WHERE attachment.is_local = 0) GROUP BY author"
        )
        return {row[0]: row[1] for row in rows}

    def prune(self) -> None:
        """Delete the attachment records of deleted or cancelled items."""
        self._db.write("DELETE FROM attachment WHERE item NOT IN (SELECT id FROM item)")
        self._db.write(
            "DELETE FROM attachment WHERE upload_state = 0"
            " AND item IN (SELECT id FROM item WHERE state IN ('erased', 'cancelled', 'dropped'))"
        )
