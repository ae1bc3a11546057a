"""Store invalid files from other peers, and items whose processing failed, with the reason."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Any

from peer.home.storage.database import Database, Store
from soma_protocol import limits
from soma_protocol.errors import OversizedError, RuleError, ShareError, SpecialFileError
from soma_protocol.records import NamedTuple
from soma_protocol.remote_text import RemoteText


class QuarantineEntry(NamedTuple):
    """A rejected file or item.

    Attributes:
        row_id: The entry's number.
        file: Its path in the shared folder.
        author: The address of its apparent author, if known.
        rule: The id of the rule that it broke.
        reason: A description of the violation, which can quote the content.
        size: Its original size in bytes.
        data: Its content, which may be truncated or empty.
        item: The item's id, if a stored item failed during processing.
        at: The wall-clock time at which it was quarantined.
        occurrences: How often the same bytes appeared at the same path.
    """

    row_id: int
    file: str
    author: str | None
    rule: str
    reason: RemoteText
    size: int
    data: bytes
    item: str | None
    at: int
    occurrences: int


MAX_ENTRIES = 10_000
INCOMPLETE_RETENTION_TICKS = 100  # Some files are read only occasionally.
MAX_INCOMPLETE_FILES = 200_000
TRIM_INTERVAL = 100  # In new entries. Up to 50 MiB can exceed the limit in between.
MAX_STORED_BYTES = 64 * 1024 * 1024
ROSTER_DEPENDENT_RULES = ("PAGE-11", "PAGE-12", "HB-4", "RCPT-4")
# These verdicts depend on who may sign for the network, and are reconsidered when that changes.
TRUST_DEPENDENT_RULES = (
    "AUTH-4",
    "AUTH-14",
    "AUTH-15",
    "AUTH-28",
    "ROOT-7",
    "ROOT-8",
    "ROOT-9",
    "ROOT-11",
    "AUTH-26",
)
# A non-member can claim any name, so all non-members count as one author.
_BY_AUTHOR = (
    "PARTITION BY CASE WHEN substr(author, 1, instr(author, '@') - 1)"
    " IN (SELECT name FROM neighbour) THEN author END ORDER BY row_id DESC"
)
_COLUMNS = "row_id, file, author, rule, reason, size, data, item, at, occurrences"


def _load_entry(row: Sequence[Any]) -> QuarantineEntry:
    row_id, file, author, rule, reason, *rest = row
    return QuarantineEntry(row_id, file, author, rule, RemoteText(reason, None), *rest)


def to_rule_violation(error: ShareError) -> RuleError | None:
    """Return the rule that an oversized or special file breaks, or None for a drive error."""
    if isinstance(error, OversizedError):
        return RuleError("ENV-1", error.reason)
    return RuleError("LAYOUT-9", error.reason) if isinstance(error, SpecialFileError) else None


class QuarantineStore(Store):
    """Quarantined files, and files that may be incomplete and await a second read.

    Uses the tables `quarantine` and `incomplete_file`. Writes require a transaction.

    Attributes:
        needs_trim: Whether either table may have grown since the last `trim`.
    """

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self.needs_trim = False
        self._added = 0

    def add_unless_incomplete(
        self, file: str, data: bytes, error: RuleError, tick: int, now_ms: int, author: str | None
    ) -> bool | None:
        """Quarantine a file, unless it may still be in the middle of being written (PAGE-14).

        Args:
            file: The path in the shared folder.
            data: The file's content.
            error: The rule that it breaks.
            tick: The current tick number.
            now_ms: The wall-clock time.
            author: The address of its apparent author.

        Returns:
            None if the file must be read again on a later tick, and otherwise the result of `add`.
        """
        if error.may_be_incomplete and not self.confirm_unchanged(file, data, tick):
            return None
        return self.add(file, data, error, now_ms, author)

    def add(
        self,
        file: str,
        data: bytes,
        error: RuleError,
        now_ms: int,
        author: str | None = None,
        item: str | None = None,
    ) -> bool:
        """Quarantine a file or item.

        Args:
            file: The path in the shared folder.
            data: The content, of which only the beginning is kept if it is large.
            error: The rule that it breaks.
            now_ms: The wall-clock time.
            author: The address of its apparent author.
            item: The item's id, if a stored item failed during processing.

        Returns:
            False if the same bytes at this path were already quarantined under this rule.
        """
        key = (file, hashlib.sha256(data).hexdigest(), error.rule)
        is_repeat = self._db.write(
            "UPDATE quarantine SET occurrences = occurrences + 1 WHERE file = ? AND digest = ?"
            " AND rule = ?",
            *key,
        )
        if is_repeat:
            return False
        excerpt = data[: limits.quarantine_bytes_max]
        self._db.write(
            "INSERT INTO quarantine (file, digest, rule, author, reason, size, data, item, at)"
            " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
            *key,
            author,
            error.reason,
            len(data),
            excerpt,
            item,
            now_ms,
        )
        self._db.write("DELETE FROM incomplete_file WHERE file = ?", file)
        self.needs_trim = True
        self._added += 1
        if self._added % TRIM_INTERVAL == 0:
            self._trim_entries()
        return True

    def contains(self, file: str, data: bytes, *, is_undecryptable: bool = False) -> bool:
        """Return whether these bytes at this path were quarantined permanently.

        A verdict that depends on the roster is not permanent, because a newer roster may list the
        key. Neither is a steward's exceeded quota, because the skipped document may matter later.
        A failure to decrypt counts only with `is_undecryptable`, so that a planted plain copy of a
        page cannot block the encrypted one.
        """
        digest = hashlib.sha256(data).hexdigest()
        rows = self._db.read(
            "SELECT rule FROM quarantine WHERE file = ? AND digest = ?", file, digest
        )
        if is_undecryptable:
            return any(rule == "CRYPT-5" for (rule,) in rows)
        return any(rule not in (*ROSTER_DEPENDENT_RULES, "AUTH-26", "CRYPT-5") for (rule,) in rows)

    def clear_by_rules(self, folders: Iterable[str], rules: Iterable[str]) -> None:
        """Delete the entries for these folders and rules, so that the files are checked again."""
        listed = ", ".join(f"'{rule}'" for rule in rules)
        for folder in folders:
            self._db.write(
                f"DELETE FROM quarantine WHERE file > ? AND file < ? AND rule IN ({listed})",
                f"{folder}/",
                f"{folder}0",
            )

    def list_files(self, folders: Iterable[str]) -> set[str]:
        """Return the paths in these folders that are quarantined or await a second read."""
        paths: set[str] = set()
        for folder in folders:
            rows = self._db.read_cached(
                "SELECT file FROM quarantine WHERE file > ?1 AND file < ?2"
                " UNION SELECT file FROM incomplete_file WHERE file > ?1 AND file < ?2",
                f"{folder}/",
                f"{folder}0",
            )
            paths.update(row[0] for row in rows)
        return paths

    def list_files_by_rule(self, rule: str) -> set[str]:
        """Return the paths that were quarantined under a rule."""
        return {row[0] for row in self._db.read("SELECT file FROM quarantine WHERE rule = ?", rule)}

    def confirm_unchanged(self, file: str, data: bytes, tick: int) -> bool:
        """Return whether an earlier tick saw the same unparsable bytes, and record them if not.

        Args:
            file: The path in the shared folder.
            data: The file's content.
            tick: The current tick number.
        """
        digest = hashlib.sha256(data).hexdigest()
        row = self._db.read_one("SELECT digest, tick FROM incomplete_file WHERE file = ?", file)
        if row is not None and row[0] == digest:
            return bool(row[1] < tick)
        self._db.write(
            "INSERT OR REPLACE INTO incomplete_file VALUES (?, ?, ?)", file, digest, tick
        )
        self.needs_trim = True
        return False

    def list_all(self) -> list[QuarantineEntry]:
        """Return all quarantine entries, oldest first."""
        return [
            _load_entry(row)
            for row in self._db.read(f"SELECT {_COLUMNS} FROM quarantine ORDER BY row_id")
        ]

    def get(self, row_id: int) -> QuarantineEntry | None:
        """Return the quarantine entry with this number, or None."""
        row = self._db.read_one(f"SELECT {_COLUMNS} FROM quarantine WHERE row_id = ?", row_id)
        return None if row is None else _load_entry(row)

    def delete(self, row_id: int) -> None:
        """Delete a quarantine entry."""
        self._db.write("DELETE FROM quarantine WHERE row_id = ?", row_id)

    def trim(self, tick: int) -> None:
        """Enforce the size limits, dropping old contents before old entries.

        The author with the most entries loses them first, so a flood never evicts the entries of a
        quieter author. Entries for stored items are kept.
        """
        self._db.write(
            "DELETE FROM incomplete_file WHERE tick < ?", tick - INCOMPLETE_RETENTION_TICKS
        )
        self._db.write(
            "DELETE FROM incomplete_file WHERE file IN"  # Ordering by digest favours no file name.
            " (SELECT file FROM incomplete_file ORDER BY tick DESC, digest LIMIT -1 OFFSET ?)",
            MAX_INCOMPLETE_FILES,
        )
        self._trim_entries()
        self.needs_trim = bool(self._db.read_one("SELECT 1 FROM incomplete_file LIMIT 1"))

    def _trim_entries(self) -> None:
        self._db.write(
            "DELETE FROM quarantine WHERE row_id IN (SELECT row_id FROM"
            f" (SELECT row_id, row_number() OVER ({_BY_AUTHOR}) AS position FROM quarantine"
            " WHERE item IS NULL) ORDER BY position, row_id DESC LIMIT -1 OFFSET ?)",
            MAX_ENTRIES,
        )
        self._db.write(
            "UPDATE quarantine SET data = x'' WHERE length(data) > 0 AND row_id IN (SELECT row_id"
            " FROM (SELECT row_id, sum(size) OVER (ORDER BY share, row_id DESC) AS total FROM"
            f" (SELECT row_id, length(data) AS size, sum(length(data)) OVER ({_BY_AUTHOR}) AS"
            " share FROM quarantine)) WHERE total > ?)",
            MAX_STORED_BYTES,
        )

    def count(self) -> int:
        """Count the quarantine entries."""
        return self._db.read_int("SELECT count(*) FROM quarantine")
