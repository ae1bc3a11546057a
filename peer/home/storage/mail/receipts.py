"""Store the receipts from recipients, and track which outgoing pages they acknowledge.

If a page was acknowledged and no longer is, its recipient lost it with its home. The page is then
resent for at least `RESEND_DAYS`, even if its messages' time to live has ended. The local peer's
own receipts are tracked in `peer.home.storage.mail.received`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.home.storage.database import Store
from peer.home.storage.mail.sent import WITHDRAWN
from soma_protocol import DAY_MS, canonical, wire

if TYPE_CHECKING:
    from soma_protocol.peer_documents import Receipt, StreamReceipt

RESEND_DAYS = 15
_RESEND_MS = RESEND_DAYS * DAY_MS


class ReceiptStore(Store):
    """Received receipts, and the acknowledgement state of outgoing pages.

    Uses the tables `incoming_receipt` and `outgoing_page`. Writes require a transaction.
    """

    def save(self, receipt: Receipt, now_ms: int) -> bool:
        """Store a receipt, or return False if its epoch already has one that is at least as new.

        An epoch is one instance of the recipient's database; receipts are numbered within it.
        """
        return bool(
            self._db.write(
                "INSERT INTO incoming_receipt VALUES (?, ?, ?, ?, ?, 0)"
                " ON CONFLICT (reader, epoch) DO UPDATE SET seq = excluded.seq,"
                " data = excluded.data, stored_at = excluded.stored_at WHERE excluded.seq > seq",
                receipt.reader,
                receipt.reader_epoch,
                receipt.seq,
                canonical.encode(wire.dump(receipt)),
                now_ms,
            )
        )

    def list_epochs(self, recipient: str) -> list[str]:
        """Return a recipient's database instances (epochs) seen in its receipts, newest first."""
        rows = self._db.read(
            "SELECT epoch FROM incoming_receipt WHERE reader = ? ORDER BY stored_at DESC", recipient
        )
        return [row[0] for row in rows]

    def list_bodies(self, recipient: str) -> list[bytes]:
        """Return a recipient's receipts from epochs that have not ended, as canonical JSON.

        An epoch (one instance of the recipient's database) ends when it is repaired or restored.
        """
        rows = self._db.read(
            "SELECT data FROM incoming_receipt WHERE reader = ? AND epoch_ended = 0", recipient
        )
        return [row[0] for row in rows]

    def end_epochs(self, recipient: str, epochs: tuple[str, ...]) -> None:
        """Invalidate the receipts that a recipient wrote before its database was replaced.

        `epochs` are the ids of its earlier database instances.
        """
        self._db.write_many(
            "UPDATE incoming_receipt SET epoch_ended = 1 WHERE reader = ? AND epoch = ?",
            [(recipient, epoch) for epoch in epochs],
        )

    def reopen_all(self, recipient: str, age_ms: int) -> None:
        """Mark all pages to a recipient as unacknowledged, because it may have lost its home."""
        rows = self._db.read(
            "SELECT row_id FROM outgoing_page WHERE audience = ? AND acknowledged_at <> ?",
            recipient,
            WITHDRAWN,
        )
        self._reopen_pages([row[0] for row in rows], age_ms)

    def acknowledge_pages(
        self, receipt: Receipt, streams: Sequence[StreamReceipt], now_ms: int, age_ms: int
    ) -> int:
        """Mark the pages that a receipt covers as acknowledged, and reopen any that it lost.

        Damaged, processed and rejected pages are recorded too.

        Args:
            receipt: The verified receipt.
            streams: Those of its stream entries that passed validation.
            now_ms: The wall-clock time.
            age_ms: The home's age.

        Returns:
            The number of newly acknowledged pages.
        """
        covered = 0
        for stream in streams:
            rows = self._db.read(  # The + makes SQLite use the index of open pages.
                "SELECT row_id, seq FROM outgoing_page WHERE audience = ?"
                " AND acknowledged_at IS NULL AND +epoch = ?",
                receipt.reader,
                stream.epoch,
            )
            acknowledged = [row_id for row_id, seq in rows if stream.covers(seq)]
            covered += len(acknowledged)
            # A page that is no longer covered was lost with the recipient's home.
            previously_acknowledged = self._db.read(
                "SELECT row_id, seq FROM outgoing_page WHERE epoch = ? AND audience = ? AND seq > ?"
                " AND acknowledged_at > ?",
                stream.epoch,
                receipt.reader,
                stream.received,
                WITHDRAWN,
            )
            self._reopen_pages(
                [row_id for row_id, seq in previously_acknowledged if not stream.covers(seq)],
                age_ms,
            )
            self._db.write_many(
                "UPDATE outgoing_page SET acknowledged_at = ? WHERE row_id = ?",
                [(now_ms, row_id) for row_id in acknowledged],
            )
            self._db.write_many(
                "UPDATE outgoing_page SET delivered_at = NULL WHERE epoch = ? AND seq = ?"
                " AND audience = ? AND acknowledged_at IS NULL",
                [(stream.epoch, seq, stream.audience) for seq in stream.damaged],
            )
            self._db.write_many(
                "UPDATE outgoing_page SET processed_at = ? WHERE epoch = ? AND audience = ?"
                " AND seq <= ? AND processed_at IS NULL AND acknowledged_at IS NOT NULL",
                [(now_ms, stream.epoch, receipt.reader, stream.processed)],
            )
            self._db.write_many(
                "UPDATE outgoing_page SET refused = ? WHERE epoch = ? AND audience = ? AND seq = ?",
                [
                    (refusal.rule, stream.epoch, receipt.reader, refusal.seq)
                    for refusal in stream.refused
                ],
            )
        return covered

    def reopen_unproven(self, epoch: str, age_ms: int) -> None:
        """Mark sent pages as unacknowledged again unless a receipt proves their content.

        Only the pages of `epoch`, one instance of the local database, are affected. A receipt's
        head is the hash of the last page received without a gap. If it matches the local page, the
        hash chain proves every page up to it. Ranges after a gap have no hash, and could be pages
        that another copy of this home wrote.
        """
        from soma_protocol.peer_documents import Receipt

        proven: dict[str, int] = {}
        for recipient, data in self._db.read(
            "SELECT reader, data FROM incoming_receipt WHERE epoch_ended = 0"
        ):
            for entry in wire.trusted(Receipt, canonical.decode(data)).streams:
                if (entry.epoch, entry.audience) == (epoch, recipient):
                    head = self._get_page_digest(epoch, recipient, entry.received)
                    if head == entry.head:
                        proven[recipient] = max(proven.get(recipient, 0), entry.received)
        rows = self._db.read(
            "SELECT row_id, audience, seq FROM outgoing_page"
            " WHERE epoch = ? AND audience <> 'all' AND acknowledged_at > ?",
            epoch,
            WITHDRAWN,
        )
        self._reopen_pages(
            [row_id for row_id, recipient, seq in rows if seq > proven.get(recipient, 0)], age_ms
        )

    def _get_page_digest(self, epoch: str, recipient: str, seq: int) -> str | None:
        row = self._db.read_one(
            "SELECT hash FROM outgoing_page WHERE epoch = ? AND audience = ? AND seq = ?",
            epoch,
            recipient,
            seq,
        )
        return None if row is None else str(row[0])

    def _reopen_pages(self, row_ids: list[int], age_ms: int) -> None:
        """Mark pages as unacknowledged, and extend their deadlines."""
        rows = [(age_ms + _RESEND_MS, row_id) for row_id in row_ids]
        self._db.write_many(
            "UPDATE outgoing_page SET acknowledged_at = NULL, due_ms = max(due_ms, ?)"
            " WHERE row_id = ?",
            rows,
        )
        self._db.write_many(
            "UPDATE item SET due_ms = max(due_ms, ?) WHERE due_ms IS NOT NULL AND is_local = 1"
            " AND (epoch, audience, seq) = (SELECT epoch, audience, seq FROM outgoing_page"
            " WHERE row_id = ?)",
            rows,
        )
