"""Store the state of gossip between clusters: forwarded items and pending forwards.

`peer.home.storage.mail.relays` records the relays that arrive. The rules for forwarding are in
`soma_protocol.relay` and `peer.knowledge.gossip`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from peer.home.storage.database import make_placeholders
from peer.home.storage.mail.relays import ACTIVE_RELAY_SQL, WITHDRAWN_RELAY, RelayStore
from soma_protocol.page import ALL


class PendingForward(NamedTuple):
    """An item from a bridge's other cluster that may still be forwarded into this one.

    Attributes:
        id: The item's id.
        since_ms: The home's age when the item was found.
        due_ms: The home's age at which it is considered next.
        reason: The reason why it is waiting.
    """

    id: str
    since_ms: int
    due_ms: int
    reason: str


class ItemSource(NamedTuple):
    """The signed evidence for a published item.

    Attributes:
        page: The item's page or signed header, or the relay item that forwarded it.
        bridge: The address of the bridge that wrote that relay, or None for a local item.
    """

    page: bytes
    bridge: str | None


class GossipStore(RelayStore):
    """Forwarded items, pending forwards (`forward_queue`) and open questions (`question_word`).

    Writes require a transaction.
    """

    def count_forwarded(self, bridge: str, source: str, since_day: int) -> int:
        """Return the number of items from a cluster that are charged to a bridge's budget.

        Args:
            bridge: The bridge's full address.
            source: The cluster.
            since_day: The first day that counts, as the home's age.
        """
        return self._db.read_int(
            "SELECT sum(count) FROM forward_count WHERE bridge = ? AND day >= ? AND source = ?",
            bridge,
            since_day,
            source,
        )

    def list_forwarded_authors(
        self, bridge: str, source: str, since_day: int
    ) -> list[tuple[str, int]]:
        """Return the author and the day of each item that a bridge has forwarded, oldest first."""
        return self._db.read(
            "SELECT node.author, forwarded_item.day FROM forwarded_item JOIN node"
            " ON node.id = forwarded_item.id WHERE bridge = ? AND forwarded_item.day >= ?"
            " AND source = ? ORDER BY forwarded_item.day, node.row_id",
            bridge,
            since_day,
            source,
        )

    def get_last_forward_ms(self, bridge: str) -> int | None:
        """Return the wall-clock time at which a bridge's latest forwarded page arrived, or None."""
        row = self._db.read_one(
            "SELECT item.stored_at FROM forwarded_item JOIN item ON item.id = forwarded_item.relay"
            " WHERE forwarded_item.bridge = ? ORDER BY forwarded_item.day DESC, item.row_id DESC"
            " LIMIT 1",
            bridge,
        )
        return None if row is None else int(row[0])

    def list_relay_items(self, relay_id: str) -> list[str]:
        """Return the sorted ids of the items that one relay (a bridge's wrapper item) forwarded."""
        rows = self._db.read("SELECT id FROM forwarded_item WHERE relay = ? ORDER BY id", relay_id)
        return [row[0] for row in rows]

    def find_relays(self, ids: Collection[str], bridge: str) -> list[str]:
        """Return the ids of the wrapper items (relays) in which a bridge forwarded these items.

        Relays that the bridge has since withdrawn are left out.
        """
        sql = f"SELECT relay FROM forwarded_item WHERE bridge = ? AND {ACTIVE_RELAY_SQL}"
        rows = self._db.read_batched(f"{sql} AND id IN (:batch)", ids, bridge)
        return sorted({row[0] for row in rows})

    def list_direct_relays(
        self, recipient: str, after: int, max_relays: int
    ) -> list[tuple[int, bytes, str | None]]:
        """Return the wrappers of cross-cluster mail (relays) sent to an address, in order.

        Args:
            recipient: The full address.
            after: The exclusive lower bound on the row id.
            max_relays: The maximum number of relays.

        Returns:
            Tuples of the row id, the encoded item and its signing key, which is None for a local
            relay.
        """
        return self._db.read(
            "SELECT item.row_id, data, incoming_stream.key FROM item LEFT JOIN incoming_stream"
            " ON incoming_stream.row_id = item.stream_row_id WHERE kind = 'relay'"
            " AND understood = 1 AND item.audience = ? AND item.row_id > ?"
            " AND item.audience <> 'all'"  # This selects the partial index `item_mail_relay`.
            " ORDER BY item.row_id LIMIT ?",
            recipient,
            after,
            max_relays,
        )

    def count_own_replies(self, thread_prefix: str) -> int:
        """Count the local peer's replies in the threads whose id starts with `thread_prefix`."""
        rows = self._db.read(
            "SELECT count(*) FROM item WHERE thread BETWEEN ?1 AND ?1 || '~' AND thread <> id"
            " AND is_local = 1",
            thread_prefix,
        )
        return int(rows[0][0])

    def list_withdrawn(self, since_day: int) -> list[str]:
        """Return the ids of the items forwarded since a day that their bridges later took back."""
        rows = self._db.read(
            "SELECT DISTINCT id FROM forwarded_item WHERE relay = ? AND day >= ?"
            " AND NOT EXISTS (SELECT 1 FROM node WHERE node.id = forwarded_item.id) ORDER BY id",
            WITHDRAWN_RELAY,
            since_day,
        )
        return [row[0] for row in rows]

    def filter_seen(self, ids: Collection[str]) -> set[str]:
        """Return those of the item ids that were ever forwarded here, even if withdrawn since."""
        return set(self.get_source_clusters(ids))

    def get_source(self, item_id: str) -> ItemSource | None:
        """Return the signed evidence of who published an item, or None if it was pruned.

        This is the item's page, or the wrapper (relay) in which a bridge forwarded that page.
        """
        row = self._db.read_one(
            "SELECT coalesce(incoming_page.signed_header, outgoing_page_data.data) FROM item"
            " LEFT JOIN incoming_page ON item.is_local = 0"
            " AND incoming_page.stream_row_id = item.stream_row_id"
            " AND incoming_page.seq = item.seq LEFT JOIN outgoing_page ON item.is_local = 1"
            " AND outgoing_page.epoch = item.epoch AND outgoing_page.audience = item.audience"
            " AND outgoing_page.seq = item.seq LEFT JOIN outgoing_page_data"
            " ON outgoing_page_data.row_id = outgoing_page.row_id WHERE item.id = ?"
            " AND item.audience = ? AND item.state <> 'erased'",
            item_id,
            ALL,
        )
        if row is not None and row[0] is not None:
            return ItemSource(row[0], None)
        row = self._db.read_one(
            "SELECT item.data, forwarded_item.bridge FROM forwarded_item JOIN item"
            " ON item.id = forwarded_item.relay WHERE forwarded_item.id = ?"
            " AND item.state <> 'erased' ORDER BY forwarded_item.day, item.row_id LIMIT 1",
            item_id,
        )
        return None if row is None else ItemSource(row[0], row[1])

    def get_source_clusters(self, ids: Collection[str]) -> dict[str, set[str]]:
        """Return the linked clusters from which each forwarded item arrived, by item id."""
        sources: dict[str, set[str]] = {}
        sql = "SELECT id, source FROM forwarded_item WHERE id IN (:batch)"
        for item_id, source in self._db.read_batched(sql, ids):
            sources.setdefault(item_id, set()).add(source)
        return sources

    def list_public_ids(self, after: int, max_nodes: int) -> list[tuple[int, str, str]]:
        """Return the row id, id and kind of the published nodes above a row id, oldest first."""
        sql = "SELECT row_id, id, kind FROM node WHERE row_id > ? AND audience = ?"
        return self._db.read(f"{sql} ORDER BY row_id LIMIT ?", after, ALL, max_nodes)

    def list_followers(self, ids: Collection[str]) -> list[str]:
        """Return the ids of the published items that rate, replace or retract any of these."""
        rows = self._db.read_batched(
            "SELECT node.id FROM edge CROSS JOIN node ON node.row_id = edge.source"
            " WHERE audience = ? AND link IN ('supports', 'refutes', 'retracts', 'supersedes')"
            " AND target IN (:batch)",
            ids,
            ALL,
        )
        return [row[0] for row in rows]

    # Questions from below.

    def list_researched(self, after: int, authors: Collection[str]) -> tuple[list[str], int]:
        """Find the research items of some authors above an item's row id.

        Returns:
            The ids of their questions, and the row id up to which all of them are processed.
        """
        newest = self._db.read_int("SELECT max(row_id) FROM item")
        rows = self._db.read(
            "SELECT row_id, thread, state = 'new' FROM item WHERE row_id > ? AND kind = 'research'"
            f" AND +author IN ({make_placeholders(list(authors))})",
            after,
            *authors,
        )
        end = min((row_id - 1 for row_id, _, is_new in rows if is_new), default=newest)
        return [thread for _, thread, is_new in rows if not is_new], end

    def set_question_words(self, source: str, row_id: int, weights: Mapping[str, float]) -> None:
        """Replace the weights by word of the question with a node's row id."""
        self._db.write(
            "DELETE FROM question_word WHERE question = ? AND +source = ?", row_id, source
        )
        self._db.write_many(
            "INSERT INTO question_word VALUES (?, ?, ?, ?)",
            [(source, word, row_id, weight) for word, weight in weights.items()],
        )

    def has_searched_questions(self, source: str) -> bool:
        """Return whether any question waits for further matches from a cluster."""
        return bool(self._db.read("SELECT 1 FROM question_word WHERE source = ? LIMIT 1", source))

    def match_questions(self, source: str, texts: Sequence[set[str]]) -> list[str]:
        """Return the ids of the questions for which the words of any one text weigh 1 or more."""
        postings: dict[str, list[tuple[str, float]]] = defaultdict(list)
        for word, question_id, weight in self._db.read_batched(
            "SELECT word, node.id, weight FROM question_word CROSS JOIN node"
            " ON node.row_id = question WHERE source = ? AND word IN (:batch)",
            set[str]().union(*texts),
            source,
        ):
            postings[word].append((question_id, weight))
        ids = set[str]()
        for words in texts:
            totals: dict[str, float] = defaultdict(float)
            for word in sorted(words & postings.keys()):
                for question_id, weight in postings[word]:
                    totals[question_id] += weight
            ids.update(question_id for question_id, total in totals.items() if total >= 1)
        return sorted(ids)

    # Pending forwards.

    def add_pending(self, source: str, ids: Iterable[str], age_ms: int) -> None:
        """Queue items from another cluster to be considered for forwarding at once.

        Args:
            source: The cluster that has the items.
            ids: The ids of the items.
            age_ms: The home's age.
        """
        self._db.write_many(
            "INSERT INTO forward_queue (source, id, since_ms, due_ms) VALUES (?1, ?2, ?3, ?3)"
            " ON CONFLICT (source, id) DO UPDATE SET due_ms = min(due_ms, excluded.due_ms)",
            [(source, item_id, age_ms) for item_id in ids],
        )

    def list_due(self, source: str, age_ms: int, reasons: Sequence[str]) -> list[PendingForward]:
        """Return the pending forwards that are due, the most overdue first.

        Args:
            source: The cluster that has the items.
            age_ms: The home's age.
            reasons: Items that wait for one of these reasons are due at any age.
        """
        rows = self._db.read(
            "SELECT id, since_ms, due_ms, reason FROM forward_queue WHERE source = ?"
            f" AND (due_ms <= ? OR reason IN ({make_placeholders(reasons)})) ORDER BY due_ms, id",
            source,
            age_ms,
            *reasons,
        )
        return [PendingForward(*row) for row in rows]

    def get_pending(self, source: str, ids: Collection[str]) -> dict[str, PendingForward]:
        """Return the queue entries of those items from a cluster that are waiting, by id."""
        sql = "SELECT id, since_ms, due_ms, reason FROM forward_queue WHERE source = ?"
        rows = self._db.read_batched(f"{sql} AND id IN (:batch)", ids, source)
        return {row[0]: PendingForward(*row) for row in rows}

    def postpone(self, source: str, updates: Iterable[tuple[str, int, str]]) -> None:
        """Reschedule pending forwards from a cluster, given (item id, due_ms, reason) tuples."""
        self._db.write_many(
            "UPDATE forward_queue SET due_ms = ?, reason = ? WHERE source = ? AND id = ?",
            [(due_ms, reason, source, item_id) for item_id, due_ms, reason in updates],
        )

    def remove_pending(self, source: str, ids: Iterable[str]) -> None:
        """Remove items that were forwarded, or never will be, from a cluster's pending forwards."""
        self._db.write_many(
            "DELETE FROM forward_queue WHERE source = ? AND id = ?",
            [(source, item_id) for item_id in ids],
        )

    def clear_pending(self, source: str) -> None:
        """Remove all pending forwards from a cluster."""
        self._db.write("DELETE FROM forward_queue WHERE source = ?", source)
        self._db.write("DELETE FROM question_word WHERE source = ?", source)

    def get_next_due_ms(self, reason: str) -> int:
        """Return the home's age at which the first item with a reason to wait is due, or 0."""
        return self._db.read_int("SELECT min(due_ms) FROM forward_queue WHERE reason = ?", reason)

    def count_pending(self, source: str) -> dict[str, int]:
        """Count the pending forwards from a cluster, by the reason for which they wait."""
        sql = "SELECT reason, count(*) FROM forward_queue WHERE source = ? GROUP BY reason"
        return dict(self._db.read(sql, source))
