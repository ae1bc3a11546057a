"""What waits for a steward's yes, and what stewards are to be told of.

Rules: an item that waits for a yes has the state `asked`, which no page takes; it becomes `waiting`
only together with the mark that a yes is there. Writers stand inside a transaction.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from peer.storage.database import Database


class ApprovalRecord(NamedTuple):
    """One item that needs, or needed, a yes. `because`: why a steward said no."""

    item: str
    hash: str
    effect: str
    audience: str
    kind: str
    rule: str
    requested_ms: int
    deadline_ms: int
    due_ms: int
    state: str = "open"
    reason: str = ""
    ended_ms: int | None = None


class UnpagedItem(NamedTuple):
    """An item of mine that was never in a page."""

    id: str
    audience: str
    data: bytes
    due_ms: int | None


_SELECT_APPROVALS = (
    "SELECT item, hash, effect, audience, kind, rule, at, until, due_ms, state, because, ended"
    " FROM ask"
)


class ApprovalStore:
    """The tables `ask`, `ask_told`, `deed`, and the states of own items that hang on them."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, request: ApprovalRecord, cause: str | None) -> None:
        """Remember what is asked for."""
        self._db.write(
            "INSERT INTO ask (item, hash, effect, audience, kind, rule, at, until, due_ms, cause)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            *(*request[:9], cause),
        )

    def has_request_for(self, cause: str) -> bool:
        """Whether this very cause asked before, whatever became of it."""
        return self._db.read_one("SELECT 1 FROM ask WHERE cause = ?", cause) is not None

    def is_task_approved(self, task_id: str) -> bool:
        """Whether a steward said yes to a task, at whichever attempt that was asked for."""
        sql = "SELECT 1 FROM ask WHERE cause > ? AND cause < ? AND state = 'approved'"
        return self._db.read_one(sql, f"{task_id}:", f"{task_id};") is not None

    def list_unfinished(self) -> list[ApprovalRecord]:
        """What is open, or was approved and is in no page yet; oldest first."""
        rows = self._db.read_cached(
            f"{_SELECT_APPROVALS} WHERE state = 'open' OR (state = 'approved' AND EXISTS"
            " (SELECT 1 FROM item WHERE id = ask.item AND state = 'waiting')) ORDER BY at, item"
        )
        return [ApprovalRecord(*row) for row in rows]

    def list_open(self) -> list[ApprovalRecord]:
        """What waits for a yes, oldest first."""
        return [
            ApprovalRecord(*row)
            for row in self._db.read_cached(
                f"{_SELECT_APPROVALS} WHERE state = 'open' ORDER BY at, item"
            )
        ]

    def list_all(self) -> list[ApprovalRecord]:
        """Whatever was asked for and is still known, oldest first."""
        return [
            ApprovalRecord(*row) for row in self._db.read(f"{_SELECT_APPROVALS} ORDER BY at, item")
        ]

    def is_approved(self, item_id: str) -> bool:
        """Whether a steward said yes to an item."""
        row = self._db.read_one("SELECT 1 FROM ask WHERE item = ? AND state = 'approved'", item_id)
        return row is not None

    def list_unpaged(self) -> list[UnpagedItem]:
        """Items that wait for their first page; what waits for another one was signed before."""
        rows = self._db.read(
            "SELECT id, audience, data, due_ms FROM item WHERE state = 'waiting' AND mine = 1"
            " AND place IS NOT NULL ORDER BY n"
        )
        return [UnpagedItem(*row) for row in rows]

    def hold_item(self, item_id: str) -> None:
        """An item that waited for a page waits for a yes first; nothing answers from it."""
        from peer.storage.knowledge import remove_node  # few ever need a yes

        held = "UPDATE item SET state = 'asked' WHERE id = ? AND state = 'waiting'"
        if self._db.write(held, item_id):
            remove_node(self._db, item_id)

    def approve(self, item_id: str, now_ms: int) -> bool:
        """A steward said yes: the item may go into a page. False: it waits for that no more."""
        self._close_request(item_id, "approved", "", now_ms)
        changed = self._db.write(
            "UPDATE item SET state = 'waiting' WHERE id = ? AND state = 'asked'", item_id
        )
        return changed > 0

    def drop_item(self, item_id: str, state: str, reason: str, now_ms: int) -> None:
        """An item that is in no page never will be."""
        from peer.storage.knowledge import remove_node

        self._close_request(item_id, state, reason, now_ms)
        if self._db.write(
            "UPDATE item SET state = 'dropped' WHERE id = ? AND state IN ('asked', 'waiting')",
            item_id,
        ):
            remove_node(self._db, item_id)

    def _close_request(self, item_id: str, state: str, reason: str, now_ms: int) -> None:
        self._db.write(
            "UPDATE ask SET state = ?, because = ?, ended = ? WHERE item = ?",
            *(state, reason, now_ms, item_id),
        )

    def withdraw(self, item_id: str, now_ms: int) -> None:
        """Its author took it back."""
        self._db.write(
            "UPDATE ask SET state = 'withdrawn', ended = ? WHERE item = ? AND state = 'open'",
            *(now_ms, item_id),
        )

    def list_notified(self) -> set[tuple[str, str]]:
        """(item, mailbox) of everybody who has been asked."""
        return {
            (row[0], row[1]) for row in self._db.read_cached("SELECT item, mailbox FROM ask_told")
        }

    def mark_notified(self, item_id: str, mailbox: str) -> None:
        """A mailbox has been asked."""
        self._db.write("INSERT OR IGNORE INTO ask_told VALUES (?, ?)", item_id, mailbox)

    def count_action(self, verdict: str, effect: str, kind: str) -> None:
        """Something was done that stewards want to be told of, or refused."""
        self._db.write(
            "INSERT INTO deed VALUES (?, ?, ?, 1) ON CONFLICT (verdict, effect, kind)"
            " DO UPDATE SET times = times + 1",
            *(verdict, effect, kind),
        )

    def list_action_counts(self) -> list[tuple[str, str, str, int]]:
        """(verdict, effect, kind, how often) since the last digest."""
        rows = self._db.read_cached(
            "SELECT verdict, effect, kind, times FROM deed ORDER BY verdict, effect, kind"
        )
        return [(row[0], row[1], row[2], row[3]) for row in rows]

    def clear_action_counts(self) -> None:
        """They are told."""
        self._db.write("DELETE FROM deed")

    def count_written(self, *, published: bool, since_ms: int, exclude: Iterable[str]) -> int:
        """How many items of mine were written after `since`, but for those of some kinds."""
        row = self._db.read_one(
            f"SELECT count(*) {self._build_written_clause(published, exclude)}", since_ms
        )
        return 0 if row is None else int(row[0])

    def get_written_time_ms(
        self, *, published: bool, since_ms: int, exclude: Iterable[str], ordinal: int
    ) -> int | None:
        """When the n-th of them, from 1, oldest first, was written."""
        row = self._db.read_one(
            f"SELECT stored_at {self._build_written_clause(published, exclude)} ORDER BY stored_at LIMIT 1 OFFSET ?",
            *(since_ms, ordinal - 1),
        )
        return None if row is None else int(row[0])

    def _build_written_clause(self, published: bool, exclude: Iterable[str]) -> str:
        kinds = ", ".join(f"'{kind}'" for kind in sorted(exclude))
        return (
            "FROM item WHERE mine = 1 AND stored_at > 0 AND stored_at > ?"
            f" AND kind NOT IN ({kinds}) AND audience {'=' if published else '<>'} 'all'"
            " AND audience <> author"
        )
