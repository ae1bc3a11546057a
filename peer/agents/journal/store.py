"""Store the actions of an agent's turns; `peer.agents.journal.replay` has the rules."""

from __future__ import annotations

from peer.home.storage.database import Store
from soma_protocol.records import NamedTuple

# The kinds of entry that the core adds; see `JournalEntry`.
ITEM = "item"
NOTICE = "notice"
CANCELLATION = "cancellation"
READ = "read"  # A call that changes nothing. It is no action, and only a trace shows it.
STEERING = "steering"  # Its digest is the id of a chat message that has joined the turn.


class JournalEntry(NamedTuple):
    """One action of a turn.

    Attributes:
        id: Its number, which increases.
        journal_id: The journal, which all turns that serve the same causes share.
        turn_id: The turn that performed it.
        last_turn_id: The latest turn that performed or replayed it.
        kind: `item` for messages and publications, `notice` for the automatic message about a
            failure, `tool_call` for an engine's own tool, or another noun such as `task`.
        digest: The hash of its arguments, or "" if it is never replayed.
        text: Its description. An `item` has none, so that erasing the item leaves no copy.
        result: Its result, or None if it has started and has none. An `item` has its ids,
            separated by spaces.
    """

    id: int
    journal_id: int
    turn_id: int
    last_turn_id: int
    kind: str
    digest: str
    text: str
    result: str | None


_SELECT = f"SELECT {', '.join(JournalEntry._fields)} FROM journal_entry"


class JournalStore(Store):
    """The table `journal_entry`. Writes require a transaction."""

    def add_entry(
        self,
        turn_id: int,
        kind: str,
        *,
        digest: str = "",
        text: str = "",
        result: str | None = None,
    ) -> int:
        """Append an entry to a turn's journal, and return its id. See `JournalEntry`."""
        return self._db.insert(
            "INSERT INTO journal_entry"
            " (journal_id, turn_id, last_turn_id, kind, digest, text, result)"
            " SELECT journal_id, id, id, ?, ?, ?, ? FROM turn WHERE id = ?",
            kind,
            digest,
            text,
            result,
            turn_id,
        )

    def set_result(self, entry_id: int, result: str) -> None:
        """Store the result of an action that has started."""
        self._db.write("UPDATE journal_entry SET result = ? WHERE id = ?", result, entry_id)

    def set_text(self, entry_id: int, text: str) -> None:
        """Replace the description of an action that a person has corrected."""
        self._db.write("UPDATE journal_entry SET text = ? WHERE id = ?", text, entry_id)

    def mark_replayed(self, entry_id: int, turn_id: int) -> None:
        """Record that a turn has used an entry in place of performing the action again."""
        self._db.write("UPDATE journal_entry SET last_turn_id = ? WHERE id = ?", turn_id, entry_id)

    def find_entry(self, entry_id: int) -> JournalEntry | None:
        """Return the entry with an id, or None."""
        row = self._db.read_one(f"{_SELECT} WHERE id = ?", entry_id)
        return None if row is None else JournalEntry(*row)

    def list_entries(self, journal_id: int, *, with_reads: bool = False) -> list[JournalEntry]:
        """Return the entries of a journal, oldest first."""
        sql = f"{_SELECT} WHERE journal_id = ? AND (? OR kind <> ?) ORDER BY id"
        return [JournalEntry(*row) for row in self._db.read(sql, journal_id, with_reads, READ)]

    def list_steered(self, journal_id: int) -> list[str]:
        """Return the ids of the messages that have steered a journal's turns, oldest first."""
        sql = "SELECT digest FROM journal_entry WHERE journal_id = ? AND kind = ? ORDER BY id"
        return [message_id for (message_id,) in self._db.read(sql, journal_id, STEERING)]

    def prune(self) -> None:
        """Delete the journals whose turns have all been deleted."""
        self._db.write(
            "DELETE FROM journal_entry WHERE journal_id NOT IN (SELECT journal_id FROM turn)"
        )
