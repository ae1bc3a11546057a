"""What crossed between clusters: who brought which item here, and what I may still bring.

Rules: an item is known by its id, whoever brought it and however often. Writers stand inside a
transaction. Not here: what may cross, and when (`soma_protocol.relay`, `peer.gossip`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from peer.storage.database import Database
from soma_protocol.page import ALL

_BATCH = 500  # values in one question
WITHDRAWN_RELAY = "gone"  # in place of a relay that was taken back, once that was seen to
_COPY_WITH_RELAY = "INSERT OR IGNORE INTO carried SELECT id, ?, by, source, key, day FROM carried"
ACTIVE_RELAY_SQL = f"relay NOT IN ('', '{WITHDRAWN_RELAY}')"


class PendingForward(NamedTuple):
    """An item of another home of mine that may still be brought; ms as this home has lived."""

    id: str
    since_ms: int
    due_ms: int
    reason: str


class ItemSource(NamedTuple):
    """Where an item stands: the signed header of its page, or the relay that brought it here."""

    page: bytes
    bridge: str | None


class RelayStore:
    """The tables `carried` and `crossing`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def record_forwarded(
        self, ids: Iterable[str], key: str, relay_id: str, bridge: str, source: str, day: int
    ) -> None:
        """These came, signed with `key`, in a relay of `by` (full address) on this day."""
        self._db.write_many(
            "INSERT OR IGNORE INTO carried VALUES (?, ?, ?, ?, ?, ?)",
            [(id_, relay_id, bridge, source, key, day) for id_ in ids],
        )

    def count_forwarded(self, bridge: str, source: str, since_day: int) -> int:
        """How many items somebody brought from a cluster since that day."""
        row = self._db.read_one(
            "SELECT count(DISTINCT id) FROM carried WHERE by = ? AND day >= ? AND source = ?",
            *(bridge, since_day, source),
        )
        return 0 if row is None else int(row[0])

    def get_last_forward_ms(self, bridge: str) -> int | None:
        """When somebody brought something last, as this home saw it, ms; None: nothing yet."""
        row = self._db.read_one(
            "SELECT item.stored_at FROM carried JOIN item ON item.id = carried.relay"
            " WHERE carried.by = ? ORDER BY carried.day DESC, item.n DESC LIMIT 1",
            bridge,
        )
        return None if row is None else int(row[0])

    def list_relay_items(self, relay_id: str) -> list[str]:
        """What a relay brought."""
        rows = self._db.read("SELECT id FROM carried WHERE relay = ? ORDER BY id", relay_id)
        return [row[0] for row in rows]

    def find_relays(self, ids: Collection[str], bridge: str) -> list[str]:
        """The relays of somebody in which these are."""
        found = {
            row[0]
            for part in _split_batches(sorted(ids))
            for row in self._db.read(
                f"SELECT relay FROM carried WHERE by = ? AND {ACTIVE_RELAY_SQL} AND id IN ({_make_placeholders(part)})",
                *(bridge, *part),
            )
        }
        return sorted(found)

    def list_received_relays(
        self, after: int, until_ms: int, max_relays: int
    ) -> list[tuple[int, bytes]]:
        """(number, item) of relays of others that were taken in, beyond a number, until a time."""
        rows = self._db.read(
            "SELECT n, data FROM item WHERE kind = 'relay' AND mine = 0 AND state = 'processed'"
            " AND audience = 'all' AND n > ? AND stored_at < ?"
            " AND id IN (SELECT relay FROM carried) ORDER BY n LIMIT ?",
            *(after, until_ms, max_relays),
        )
        return [(row[0], row[1]) for row in rows]

    def list_direct_relays(
        self, recipient: str, after: int, max_relays: int
    ) -> list[tuple[int, bytes, str | None]]:
        """(number, item, key that signed it) of relays to somebody here, beyond a number.

        The key is None where I wrote it myself.
        """
        rows = self._db.read(
            "SELECT item.n, data, stream.key FROM item LEFT JOIN stream ON stream.n = item.stream"
            " WHERE kind = 'relay' AND item.audience = ? AND item.n > ? ORDER BY item.n LIMIT ?",
            *(recipient, after, max_relays),
        )
        return [(row[0], row[1], row[2]) for row in rows]

    def list_outgoing_relays(self, item_id: str) -> list[tuple[str, int | None, int | None]]:
        """(to whom, when placed, when received) of each relay that brings a message of mine on."""
        rows = self._db.read(
            "SELECT item.audience, placed_at, covered_at FROM item LEFT JOIN own_page"
            " USING (epoch, audience, seq) WHERE item.thread = ? AND item.thread <> item.id"
            " AND item.kind = 'relay' AND item.mine = 1 ORDER BY item.n",
            item_id,
        )
        return [(row[0], row[1], row[2]) for row in rows]

    def count_own_replies(self, thread_prefix: str) -> int:
        """How many items I wrote in the threads of others that begin so."""
        rows = self._db.read(
            "SELECT count(*) FROM item WHERE thread BETWEEN ?1 AND ?1 || '~' AND thread <> id"
            " AND mine = 1",
            thread_prefix,
        )
        return int(rows[0][0])

    def collect_orphans(self) -> list[str]:
        """What only relays brought that were taken back.

        That it was here stays known: it counts against its carriers' part, and is no news should
        it come again.
        """
        rows = self._db.read(
            "SELECT DISTINCT id FROM carried AS gone WHERE relay = '' AND NOT EXISTS"
            f" (SELECT 1 FROM carried WHERE id = gone.id AND {ACTIVE_RELAY_SQL}) ORDER BY id"
        )
        self._db.write(f"{_COPY_WITH_RELAY} WHERE relay = ''", WITHDRAWN_RELAY)
        self._db.write("DELETE FROM carried WHERE relay = ''")
        return [row[0] for row in rows]

    def list_withdrawn(self, since_day: int) -> list[str]:
        """What was brought since that day, is brought no more, and is not known."""
        rows = self._db.read(
            "SELECT DISTINCT id FROM carried WHERE relay = ? AND day >= ?"
            " AND NOT EXISTS (SELECT 1 FROM node WHERE node.id = carried.id) ORDER BY id",
            *(WITHDRAWN_RELAY, since_day),
        )
        return [row[0] for row in rows]

    def filter_seen(self, ids: Collection[str]) -> set[str]:
        """Those of these that somebody brought before, also if it took them back."""
        return {
            row[0]
            for part in _split_batches(sorted(ids))
            for row in self._db.read(
                f"SELECT id FROM carried WHERE id IN ({_make_placeholders(part)})", *part
            )
        }

    def get_first_relay(self, item_id: str) -> bytes | None:
        """The relay that brought an item here first; None where it is from here."""
        row = self._db.read_one(
            "SELECT item.data FROM carried JOIN item ON item.id = carried.relay"
            " WHERE carried.id = ? ORDER BY item.n LIMIT 1",
            item_id,
        )
        return None if row is None else bytes(row[0])

    def get_source(self, item_id: str) -> ItemSource | None:
        """The page of a published item; None where this home holds it no more."""
        row = self._db.read_one(
            "SELECT coalesce(page.bare, own_page_data.data) FROM item"
            " LEFT JOIN page ON item.mine = 0 AND page.stream = item.stream AND page.seq = item.seq"
            " LEFT JOIN own_page ON item.mine = 1 AND own_page.epoch = item.epoch"
            " AND own_page.audience = item.audience AND own_page.seq = item.seq"
            " LEFT JOIN own_page_data ON own_page_data.n = own_page.n"
            " WHERE item.id = ? AND item.audience = ? AND item.state <> 'erased'",
            *(item_id, ALL),
        )
        if row is not None:
            return None if row[0] is None else ItemSource(row[0], None)
        row = self._db.read_one(
            "SELECT item.data, carried.by FROM carried JOIN item ON item.id = carried.relay"
            " WHERE carried.id = ? AND item.state <> 'erased' ORDER BY carried.day, item.n LIMIT 1",
            item_id,
        )
        return None if row is None else ItemSource(row[0], row[1])

    # ------------------------------------------------------------------ what may still be brought

    def add_pending(self, source: str, ids: Iterable[str], lived_ms: int) -> None:
        """These are new in my home in the cluster `source`; they are looked at at once."""
        self._db.write_many(
            "INSERT INTO crossing (source, id, since_ms, due_ms) VALUES (?1, ?2, ?3, ?3)"
            " ON CONFLICT (source, id) DO UPDATE SET due_ms = min(due_ms, excluded.due_ms)",
            [(source, id_, lived_ms) for id_ in ids],
        )

    def list_due(self, source: str, lived_ms: int, max_items: int) -> list[PendingForward]:
        """What is to be looked at now, the longest due first."""
        rows = self._db.read(
            "SELECT id, since_ms, due_ms, why FROM crossing WHERE source = ? AND due_ms <= ?"
            " ORDER BY due_ms, id LIMIT ?",
            *(source, lived_ms, max_items),
        )
        return [PendingForward(*row) for row in rows]

    def filter_pending(self, source: str, ids: Collection[str]) -> list[str]:
        """Those of these that may still be brought."""
        return [
            row[0]
            for part in _split_batches(sorted(ids))
            for row in self._db.read(
                f"SELECT id FROM crossing WHERE source = ? AND id IN ({_make_placeholders(part)})",
                *(source, *part),
            )
        ]

    def postpone(self, source: str, updates: Iterable[tuple[str, int, str]]) -> None:
        """(id, due_ms, why) of what has to wait."""
        self._db.write_many(
            "UPDATE crossing SET due_ms = ?, why = ? WHERE source = ? AND id = ?",
            [(due_ms, why, source, id_) for id_, due_ms, why in updates],
        )

    def remove_pending(self, source: str, ids: Iterable[str]) -> None:
        """These were brought, or never will be."""
        self._db.write_many(
            "DELETE FROM crossing WHERE source = ? AND id = ?", [(source, id_) for id_ in ids]
        )

    def clear_pending(self, source: str) -> None:
        """Nothing more is brought from there."""
        self._db.write("DELETE FROM crossing WHERE source = ?", source)

    def list_pending(self, item_id: str | None = None) -> list[tuple[str, PendingForward]]:
        """(source, crossing) of one item, or of all that wait."""
        rows = self._db.read(
            "SELECT source, id, since_ms, due_ms, why FROM crossing WHERE ?1 IS NULL OR id = ?1"
            " ORDER BY source, since_ms, id",
            item_id,
        )
        return [(row[0], PendingForward(*row[1:])) for row in rows]


def withdraw_relay(db: Database, relay_id: str) -> None:
    """Its carrier took a relay back; inside a transaction.

    What is in it stays until the tick has seen who else brings it.
    """
    db.write(f"{_COPY_WITH_RELAY} WHERE relay = ?", "", relay_id)
    db.write("DELETE FROM carried WHERE relay = ?", relay_id)


def _split_batches(values: Sequence[str]) -> list[Sequence[str]]:
    return [values[at : at + _BATCH] for at in range(0, len(values), _BATCH)]


def _make_placeholders(values: Sequence[str]) -> str:
    return ", ".join("?" * len(values))
