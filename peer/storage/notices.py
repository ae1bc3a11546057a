"""Store notices: conditions that the user should know about.

A notice is identified by its key, so it is raised only once and stays open until it is resolved.
"""

from __future__ import annotations

from typing import Literal, NamedTuple

from peer.storage.database import Database

NoticeLevel = Literal["info", "warn", "human"]


class StoredNotice(NamedTuple):
    """A condition that the user should know about.

    Attributes:
        key: The identifier that prevents duplicates.
        level: `info`, `warn`, or `human` if only the user can fix it.
        text: The description.
        fix: The suggested remedy.
        since_ms: The wall-clock time at which it was opened.
    """

    key: str
    level: str
    text: str
    fix: str
    since_ms: int

    @property
    def author(self) -> str | None:
        """The address of the peer whose item the notice quotes, or None if it is local."""
        prefix, _, rest = self.key.partition(":")
        return rest.partition(":")[0] if prefix == "item" else None


class NoticeStore:
    """Notices for the user, in the table `concern`. Writes require a transaction."""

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
        """Open a notice unless one with this key is already open.

        Args:
            key: The identifier that prevents duplicates.
            level: The notice's severity.
            text: The description.
            fix: The suggested remedy.
            now_ms: The wall-clock time.
            item: The id of the item that the text quotes, if any.

        Returns:
            Whether the notice was opened, so that the user is notified only once.
        """
        changed = self._db.write(
            "INSERT INTO concern VALUES (?, ?, ?, ?, ?, NULL, ?) ON CONFLICT (key) DO UPDATE"
            " SET level = excluded.level, text = excluded.text, mend = excluded.mend,"
            " since = excluded.since, resolved = NULL, item = excluded.item"
            " WHERE resolved IS NOT NULL",
            key,
            level,
            text,
            fix,
            now_ms,
            item,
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
        """Open a notice, or replace the content of the open notice with this key.

        A new text resets the notice's time; a new level alone does not.

        Args:
            key: The identifier that prevents duplicates.
            level: The notice's severity.
            text: The description.
            fix: The suggested remedy.
            now_ms: The wall-clock time.
            item: The id of the item that the text quotes, if any.

        Returns:
            Whether the notice was newly opened.
        """
        if self.open(key, level, text, fix, now_ms, item=item):
            return True
        self._db.write(
            "UPDATE concern SET text = ?, since = ? WHERE key = ? AND text <> ?",
            text,
            now_ms,
            key,
            text,
        )
        self._db.write(
            "UPDATE concern SET level = ?1, mend = ?2, item = ?4"
            " WHERE key = ?3 AND (level, mend, item) IS NOT (?1, ?2, ?4)",
            level,
            fix,
            key,
            item,
        )
        return False

    def resolve(self, key: str, now_ms: int) -> None:
        """Mark the notice (a warning for the user) with this key as resolved, if it is open."""
        self._db.write(
            "UPDATE concern SET resolved = ? WHERE key = ? AND resolved IS NULL", now_ms, key
        )

    def resolve_prefix(self, prefix: str, now_ms: int) -> None:
        """Resolve all open notices whose key starts with a prefix."""
        self._db.write(
            "UPDATE concern SET resolved = ? WHERE resolved IS NULL AND substr(key, 1, ?) = ?",
            now_ms,
            len(prefix),
            prefix,
        )

    def list_open(self) -> list[StoredNotice]:
        """Return all unresolved notices (conditions that the user should know of), oldest first."""
        rows = self._db.read_cached(
            "SELECT key, level, text, mend, since FROM concern WHERE resolved IS NULL"
            " ORDER BY since, key"
        )
        return [StoredNotice(*row) for row in rows]

    def list_since(self, since_ms: int) -> list[tuple[StoredNotice, int | None]]:
        """Return the notices opened since a time, oldest first, each with its resolution time."""
        rows = self._db.read(
            "SELECT key, level, text, mend, since, resolved FROM concern WHERE since >= ?"
            " ORDER BY since, key",
            since_ms,
        )
        return [(StoredNotice(*row[:-1]), row[-1]) for row in rows]
