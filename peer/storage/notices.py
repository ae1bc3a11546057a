"""Concerns: what a person should know. Each says itself once and stays until it is resolved."""

from __future__ import annotations

from typing import Literal, NamedTuple

from peer.storage.database import Database

NoticeLevel = Literal["info", "warn", "human"]


class StoredNotice(NamedTuple):
    """`level` human: only a person can mend it. `mend` says how."""

    key: str
    level: str
    text: str
    fix: str
    since_ms: int

    @property
    def author(self) -> str | None:
        """Whose words it says (full address); None where they are this peer's own."""
        what, _, rest = self.key.partition(":")
        return rest.partition(":")[0] if what == "item" else None


class NoticeStore:
    """The table `concern`. Writers stand inside a transaction."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def open(
        self,
        key: str,
        level: NoticeLevel,
        text: str,
        fix: str,
        now_ms: int,
        *,
        item: str | None = None,
    ) -> bool:
        """Raise a concern; False when it is open already, so that nobody is told twice.

        `item`: the id of the item whose words it says.
        """
        changed = self._db.write(
            "INSERT INTO concern VALUES (?, ?, ?, ?, ?, NULL, ?) ON CONFLICT (key) DO UPDATE"
            " SET level = excluded.level, text = excluded.text, mend = excluded.mend,"
            " since = excluded.since, resolved = NULL, item = excluded.item"
            " WHERE resolved IS NOT NULL",
            *(key, level, text, fix, now_ms, item),
        )
        return changed > 0

    def open_or_update(
        self,
        key: str,
        level: NoticeLevel,
        text: str,
        fix: str,
        now_ms: int,
        *,
        item: str | None = None,
    ) -> bool:
        """`open`, where a concern that is open already says from now on what is said here.

        It is no newer for being worse, or better, than it was.
        """
        if self.open(key, level, text, fix, now_ms, item=item):
            return True
        self._db.write(
            "UPDATE concern SET text = ?, since = ? WHERE key = ? AND text <> ?",
            *(text, now_ms, key, text),
        )
        self._db.write(
            "UPDATE concern SET level = ?1, mend = ?2, item = ?4"
            " WHERE key = ?3 AND (level, mend, item) IS NOT (?1, ?2, ?4)",
            *(level, fix, key, item),
        )
        return False

    def resolve(self, key: str, now_ms: int) -> None:
        """The cause is gone."""
        self._db.write(
            "UPDATE concern SET resolved = ? WHERE key = ? AND resolved IS NULL", now_ms, key
        )

    def resolve_prefix(self, prefix: str, now_ms: int) -> None:
        """Every cause whose key begins so is gone."""
        self._db.write(
            "UPDATE concern SET resolved = ? WHERE resolved IS NULL AND substr(key, 1, ?) = ?",
            *(now_ms, len(prefix), prefix),
        )

    def list_open(self) -> list[StoredNotice]:
        """Every open concern, oldest first."""
        rows = self._db.read_cached(
            "SELECT key, level, text, mend, since FROM concern WHERE resolved IS NULL"
            " ORDER BY since, key"
        )
        return [StoredNotice(*row) for row in rows]

    def list_since(self, since_ms: int) -> list[tuple[StoredNotice, int | None]]:
        """What was raised since then, oldest first, each with the time at which it was over."""
        rows = self._db.read(
            "SELECT key, level, text, mend, since, resolved FROM concern WHERE since >= ?"
            " ORDER BY since, key",
            since_ms,
        )
        return [(StoredNotice(*row[:-1]), row[-1]) for row in rows]
