"""Store approval requests for outgoing items, and the action counts for the stewards' digest.

An item that awaits approval has the state `held` and is never put into a page. It becomes
`waiting` only in the transaction that closes its request.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peer.kernel.storage.database import Store


class ApprovalRecord(NamedTuple):
    """A request for a steward to approve an outgoing item.

    Attributes:
        item: The item's id.
        hash: The hash that the steward's decision must name.
        effect: The action to approve, such as sending or publishing.
        audience: The item's recipient, or `all`.
        kind: The item's kind.
        rule: The policy rule that requires approval.
        requested_at: The wall-clock time of the request.
        deadline_ms: The wall-clock deadline shown to stewards.
        due_ms: The home's age at which the request lapses.
        state: `open`, `approved`, `denied`, `lapsed`, `forbidden` or `withdrawn`.
        reason: The reason why the request was closed.
        ended_at: The wall-clock time at which the request was closed.
    """

    item: str
    hash: str
    effect: str
    audience: str
    kind: str
    rule: str
    requested_at: int
    deadline_ms: int
    due_ms: int
    state: str = "open"
    reason: str = ""
    ended_at: int | None = None


class UnpagedItem(NamedTuple):
    """An outgoing item that has never been put into a page, so no other peer has seen it."""

    id: str
    audience: str
    data: bytes
    due_ms: int | None


_SELECT_APPROVALS = (
    "SELECT item, hash, effect, audience, kind, rule, requested_at, deadline_ms, due_ms, state,"
    " reason, ended_at FROM approval_request"
)


class ApprovalStore(Store):
    """Approval requests, the stewards notified of them, and audit counts.

    Uses the tables `approval_request`, `approval_recipient` and `action_count`. Writes require a
    transaction.
    """

    def add(self, request: ApprovalRecord, cause: str | None) -> None:
        """Store or reopen a request. `cause` identifies its trigger, to prevent duplicates."""
        self._db.write(
            "INSERT INTO approval_request (item, hash, effect, audience, kind, rule, requested_at,"
            " deadline_ms, due_ms, cause) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
            " ON CONFLICT (item) DO UPDATE SET state = 'open', reason = '', ended_at = NULL,"
            " rule = excluded.rule",
            *request[:9],
            cause,
        )

    def has_request_for(self, cause: str) -> bool:
        """Return whether approval was ever requested for this cause, whatever the outcome."""
        return (
            self._db.read_one("SELECT 1 FROM approval_request WHERE cause = ?", cause) is not None
        )

    def list_approved_hashes(self, subject: str) -> list[str]:
        """Return the hashes of the approved requests whose cause is `SUBJECT:...`."""
        sql = (
            "SELECT hash FROM approval_request WHERE cause > ? AND cause < ? AND state = 'approved'"
        )
        return [row[0] for row in self._db.read(sql, f"{subject}:", f"{subject};")]

    def has_open_request(self, subject: str) -> bool:
        """Return whether a request whose cause is `SUBJECT:...` awaits a steward's decision."""
        sql = "SELECT 1 FROM approval_request WHERE cause > ? AND cause < ? AND state = 'open'"
        return self._db.read_one(sql, f"{subject}:", f"{subject};") is not None

    def list_unfinished(self) -> list[ApprovalRecord]:
        """Return the requests that are open, or approved but not yet sent, oldest first."""
        rows = self._db.read_cached(
            f"{_SELECT_APPROVALS} WHERE state = 'open' OR (state = 'approved' AND EXISTS (SELECT 1"
            " FROM item WHERE id = approval_request.item AND state = 'waiting'))"
            " ORDER BY requested_at, item"
        )
        return [ApprovalRecord(*row) for row in rows]

    def list_open(self) -> list[ApprovalRecord]:
        """Return the requests that await a steward's decision, oldest first."""
        return [
            ApprovalRecord(*row)
            for row in self._db.read_cached(
                f"{_SELECT_APPROVALS} WHERE state = 'open' ORDER BY requested_at, item"
            )
        ]

    def list_all(self) -> list[ApprovalRecord]:
        """Return all stored approval requests, oldest first."""
        return [
            ApprovalRecord(*row)
            for row in self._db.read(f"{_SELECT_APPROVALS} ORDER BY requested_at, item")
        ]

    def is_approved(self, item_id: str) -> bool:
        """Return whether a steward approved an item."""
        row = self._db.read_one(
            "SELECT 1 FROM approval_request WHERE item = ? AND state = 'approved'", item_id
        )
        return row is not None

    def is_withdrawn(self, item_id: str) -> bool:
        """Return whether an item's request was withdrawn, as when the item was superseded."""
        sql = "SELECT 1 FROM approval_request WHERE item = ? AND state = 'withdrawn'"
        return self._db.read_one(sql, item_id) is not None

    def list_unpaged(self) -> list[UnpagedItem]:
        """Return the outgoing items that await their first page, excluding requeued ones."""
        rows = self._db.read(
            "SELECT id, audience, data, due_ms FROM item WHERE state = 'waiting' AND is_local = 1"
            " AND position IS NOT NULL ORDER BY row_id"
        )
        return [UnpagedItem(*row) for row in rows]

    def hold_item(self, item_id: str) -> None:
        """Hold a queued item for approval, and remove it from the knowledge graph meanwhile."""
        from peer.kernel.storage.knowledge.graph import remove_node  # Deferred: rarely needed.

        sql = "UPDATE item SET state = 'held' WHERE id = ? AND state = 'waiting'"
        if self._db.write(sql, item_id):
            remove_node(self._db, item_id)

    def release_item(self, item_id: str, state: str, reason: str, now_ms: int) -> bool:
        """Close a request as `drop_item` does, but queue its item; return whether it was held."""
        self._close_request(item_id, state, reason, now_ms)
        changed = self._db.write(
            "UPDATE item SET state = 'waiting' WHERE id = ? AND state = 'held'", item_id
        )
        return changed > 0

    def drop_item(self, item_id: str, state: str, reason: str, now_ms: int) -> None:
        """Close an approval request, and drop its item unless it has already been sent.

        Args:
            item_id: The item to drop.
            state: The final state of the request, such as `denied` or `lapsed`.
            reason: The explanation shown to the author.
            now_ms: The wall-clock time.
        """
        from peer.kernel.storage.knowledge.graph import remove_node

        self._close_request(item_id, state, reason, now_ms)
        if self._db.write(
            "UPDATE item SET state = 'dropped' WHERE id = ? AND state IN ('held', 'waiting')",
            item_id,
        ):
            remove_node(self._db, item_id)

    def _close_request(self, item_id: str, state: str, reason: str, now_ms: int) -> None:
        self._db.write(
            "UPDATE approval_request SET state = ?, reason = ?, ended_at = ? WHERE item = ?",
            state,
            reason,
            now_ms,
            item_id,
        )

    def withdraw(self, item_id: str, now_ms: int) -> None:
        """Mark an open approval request as withdrawn by its author."""
        self._db.write(
            "UPDATE approval_request SET state = 'withdrawn', ended_at = ? WHERE item = ?"
            " AND state = 'open'",
            now_ms,
            item_id,
        )

    def list_notified(self) -> set[tuple[str, str]]:
        """Return (item id, steward's address) for each approval request that was sent."""
        return {
            (row[0], row[1])
            for row in self._db.read_cached("SELECT item, mailbox FROM approval_recipient")
        }

    def mark_notified(self, item_id: str, mailbox: str) -> None:
        """Record that an item's approval request was sent to a steward's mailbox."""
        self._db.write("INSERT OR IGNORE INTO approval_recipient VALUES (?, ?)", item_id, mailbox)

    def list_unreported_withdrawals(self) -> list[tuple[str, str, str]]:
        """Return (item id, audience, mailbox) for each closed request that a steward sees open."""
        rows = self._db.read_cached(
            "SELECT item, audience, mailbox FROM approval_recipient JOIN approval_request"
            " USING (item) WHERE state IN ('withdrawn', 'forbidden') ORDER BY item, mailbox"
        )
        return [(row[0], row[1], row[2]) for row in rows]

    def clear_notified(self, item_id: str, mailbox: str) -> None:
        """Record that a steward's mailbox no longer has an open request for an item."""
        sql = "DELETE FROM approval_recipient WHERE item = ? AND mailbox = ?"
        self._db.write(sql, item_id, mailbox)

    def is_superseded(self, item_id: str) -> bool:
        """Return whether the local peer has written an insight that replaces one of its own."""
        sql = (
            "SELECT 1 FROM item WHERE row_id > (SELECT row_id FROM item WHERE id = ?1)"
            " AND is_local = 1 AND kind = 'insight' AND audience = 'all' AND EXISTS (SELECT 1"
            " FROM json_each(CAST(data AS TEXT), '$.body.supersedes') WHERE value = ?1)"
        )
        return self._db.read_one(sql, item_id) is not None

    def count_action(self, verdict: str, effect: str, kind: str) -> None:
        """Count a reportable or forbidden action for the next activity summary to stewards.

        Args:
            verdict: The policy's decision about the action.
            effect: The action, such as sending or publishing.
            kind: The kind of item involved.
        """
        self._db.write(
            "INSERT INTO action_count VALUES (?, ?, ?, 1) ON CONFLICT (verdict, effect, kind)"
            " DO UPDATE SET occurrences = occurrences + 1",
            verdict,
            effect,
            kind,
        )

    def list_action_counts(self) -> list[tuple[str, str, str, int]]:
        """Return (verdict, action, item kind, count) for actions not yet reported to stewards."""
        rows = self._db.read_cached(
            "SELECT verdict, effect, kind, occurrences FROM action_count"
            " ORDER BY verdict, effect, kind"
        )
        return [(row[0], row[1], row[2], row[3]) for row in rows]

    def clear_action_counts(self) -> None:
        """Reset the action counts after their summary (digest) has been sent to the stewards."""
        self._db.write("DELETE FROM action_count")

    def count_written(self, *, published: bool, since_ms: int, exclude: Iterable[str]) -> int:
        """Count the items that the local peer wrote recently, for rate limits.

        Args:
            published: Whether to count feed items rather than direct messages.
            since_ms: Only items written after this wall-clock time count.
            exclude: The item kinds that do not count.
        """
        return self._db.read_int(
            f"SELECT count(*) {self._build_written_clause(published, exclude)}", since_ms
        )

    def get_written_time_ms(
        self, *, published: bool, since_ms: int, exclude: Iterable[str], ordinal: int
    ) -> int | None:
        """Return the time at which one of the items counted by `count_written` was written.

        Args:
            published: Whether to consider feed items rather than direct messages.
            since_ms: Only items written after this wall-clock time count.
            exclude: The item kinds that do not count.
            ordinal: The item's position, starting at 1 for the oldest.

        Returns:
            The wall-clock time in milliseconds, or None if there are fewer items.
        """
        row = self._db.read_one(
            f"SELECT stored_at {self._build_written_clause(published, exclude)} ORDER BY "
            "stored_at LIMIT 1 OFFSET ?",
            since_ms,
            ordinal - 1,
        )
        return None if row is None else int(row[0])

    def _build_written_clause(self, published: bool, exclude: Iterable[str]) -> str:
        kinds = ", ".join(f"'{kind}'" for kind in sorted(exclude))
        return (
            "FROM item WHERE is_local = 1 AND stored_at > 0 AND stored_at > ?"
            f" AND kind NOT IN ({kinds}) AND audience {'=' if published else '<>'} 'all'"
            " AND audience <> author"
        )
