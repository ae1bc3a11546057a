"""The rows of the knowledge graph: items are nodes, and their references to each other are edges.

The graph depends only on the set of items, not on their order or on duplicates. An edge may point
to an item that has not arrived yet. A node stays until it is erased, or until it and every item
that references it are old. Lasting items, such as insights, do not expire with age.

The transaction that stores, holds back or erases an item also changes its node, and the policy
reads a node's origin. This module therefore has the writes and the lookups. The queries for search,
reputation and gossip are in `peer.knowledge.storage`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import field
from typing import Any

from peer.home.extension_points import list_hooks
from peer.home.item_kinds import load_stored_item
from peer.home.storage.database import Database, Store
from peer.home.storage.hooks import StorageHooks
from peer.home.storage.lasting_sql import LASTING_NODE_SQL
from soma_protocol import canonical
from soma_protocol.knowledge import EDGE_KINDS, EdgeKind, IncomingEdge, extract_edges
from soma_protocol.messages import (
    Answer,
    Dispute,
    Endorsement,
    Insight,
    Item,
    Question,
    Retraction,
)
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL, RESTRICTED
from soma_protocol.records import record
from soma_protocol.words import expand_for_index

MAX_NODES = 1_000_000
_OPINION_KINDS = (Dispute.kind, Endorsement.kind, Retraction.kind)
_NODE_COLUMNS = (
    "node.row_id, node.id, node.kind, node.author, node.audience, node.at, node.received_day,"
    " node.data"
)
# True unless the node's author retracted it. A retraction cannot itself be retracted.
NOT_RETRACTED_SQL = (
    "({0}.kind = 'retraction' OR NOT EXISTS (SELECT 1 FROM edge AS retracts"
    " JOIN node AS retraction ON retraction.row_id = retracts.source"
    " WHERE retracts.target = {0}.id AND retracts.link = 'retracts'"
    " AND retraction.author = {0}.author))"
)
# True for a dispute that calls its target outdated.
IS_OUTDATED_SQL = (
    "({0}.kind = 'dispute' AND EXISTS (SELECT 1 FROM edge AS outdates"
    " WHERE outdates.source = {0}.row_id AND outdates.link = 'outdates'))"
)
# True if the node's author retracted it, or superseded it by an unretracted item.
IS_WITHDRAWN_SQL = (
    "EXISTS (SELECT 1 FROM edge JOIN node AS later ON later.row_id = edge.source"
    " WHERE edge.target = {0}.id AND edge.link IN ('retracts', 'supersedes')"
    " AND +later.author = {0}.author"
    f" AND (edge.link = 'retracts' OR {NOT_RETRACTED_SQL.format('later')}))"
)
# True for an insight that repeats one which has been withdrawn or erased (KNOW-113).
IS_STALE_COPY_SQL = (
    "EXISTS (SELECT 1 FROM edge AS copy WHERE copy.source = node.row_id"
    " AND +copy.link = 'derived-from' AND node.kind = 'insight'"
    " AND (copy.target IN (SELECT id FROM erased_node) OR EXISTS (SELECT 1 FROM node AS original"
    f" WHERE original.id = copy.target AND {IS_WITHDRAWN_SQL.format('original')})))"
)
# Opinions are not searched; they are shown with the item that they judge.
SEARCHABLE_KINDS = (Insight.kind, Answer.kind, Question.kind)
INDEX_EXISTS_SQL = "SELECT 1 FROM sqlite_master WHERE name = 'knowledge_fts'"


@record(frozen=False)
class KnowledgeNode:
    """An item in the knowledge graph.

    Attributes:
        row_id: The node's row id, which increases in order of arrival.
        id: The item's id.
        kind: The item's kind.
        author: The author's full address.
        audience: The recipient's address, `all` if the item was published, or `restricted`.
        at: The time of writing, by the author's clock. An insight or answer that was dated ahead
            has the time of its arrival instead (KNOW-111).
        received_day: The home's age in days when the item arrived.
        data: The encoded item.
    """

    row_id: int
    id: str
    kind: str
    author: str
    audience: str
    at: int
    received_day: int
    data: bytes
    _item: Item | None = field(default=None, compare=False, repr=False)

    @property
    def item(self) -> Item:
        """The decoded item. Do not use it on an opinion, which is a stub after an erasure."""
        self._item = self._item or load_stored_item(self.data, understood=True)
        return self._item

    @property
    def text(self) -> str:
        """The item's text or stated reason, or "" if it was erased."""
        body = canonical.decode(self.data).get("body", {})
        return str(body.get("text") or body.get("reason") or "")

    @property
    def is_public(self) -> bool:
        """Whether every member of the cluster can read the item."""
        return self.audience == ALL

    @property
    def is_direct(self) -> bool:
        """Whether the item is a direct message, rather than public or restricted knowledge."""
        return self.audience not in (ALL, RESTRICTED)

    @property
    def worker(self) -> str:
        """The short name of the pool worker whose lesson the author passes on, or ""."""
        worker = canonical.decode(self.data).get("body", {}).get("worker")
        is_valid = self.kind == Insight.kind and worker and get_worker_pool(worker)
        return worker.partition("@")[0] if is_valid else ""

    def compute_age_s(self, now_ms: int) -> int:
        """Return the seconds from `at` to a time of the local wall clock, and at least 0."""
        return max(now_ms - self.at, 0) // 1000

    def format_author(self, name: str) -> str:
        """Return the author's name for display, after that of a worker who wrote the text."""
        return f"{self.worker} via {name}" if self.worker else name


class NodeStore(Store):
    """The tables `node`, `node_topic`, `edge` and `endorsement`. Writes require a transaction."""

    def add(
        self,
        item: Item,
        audience: str,
        topics: Iterable[str],
        day: int,
        at_ms: int | None = None,
    ) -> None:
        """Add an item to the graph with its topics and edges. This is idempotent.

        An item that arrives both as a direct message and in a feed is public, in either order.

        Args:
            item: The item.
            audience: Its recipient's address, or `all`.
            topics: The topics to file it under.
            day: The home's age in days.
            at_ms: Its Unix time, if that is not the one that it claims.
        """
        at = item.head.at if at_ms is None else at_ms
        row_id = self._db.insert(
            "INSERT INTO node (id, kind, author, audience, at, received_day, data)"
            " VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT (id) DO UPDATE"
            f" SET audience = '{ALL}' WHERE excluded.audience = '{ALL}'",
            item.id,
            item.head.kind,
            item.head.author,
            audience,
            at,
            day,
            item.data,
        )
        row = self._db.read_one("SELECT row_id FROM node WHERE id = ?", item.id)
        assert row is not None, row_id
        self._db.write_many(
            "INSERT OR IGNORE INTO node_topic VALUES (?, ?)", [(topic, row[0]) for topic in topics]
        )
        self._db.write_many(
            "INSERT OR IGNORE INTO edge VALUES (?, ?, ?)",
            [(target, link, row[0]) for link, target in extract_edges(item)],
        )
        _add_support(self._db, item)

    def get(self, item_id: str) -> KnowledgeNode | None:
        """Return the node for an item id, or None."""
        nodes = self._select_nodes("id = ?", item_id)
        return nodes[0] if nodes else None

    def get_many(self, ids: Collection[str]) -> dict[str, KnowledgeNode]:
        """Return the nodes for those item ids that are known, by id."""
        rows = self._db.read_batched(f"SELECT {_NODE_COLUMNS} FROM node WHERE id IN (:batch)", ids)
        return {row[1]: KnowledgeNode(*row) for row in rows}

    def get_by_row_ids(self, row_ids: Sequence[int]) -> dict[int, KnowledgeNode]:
        """Return the nodes for those row ids that exist, by row id."""
        sql = f"SELECT {_NODE_COLUMNS} FROM node WHERE row_id IN (:batch)"
        return {row[0]: KnowledgeNode(*row) for row in self._db.read_batched(sql, row_ids)}

    def list_by_author(
        self, author: str | None, kinds: Sequence[str], max_nodes: int
    ) -> list[KnowledgeNode]:
        """Return an author's nodes of some kinds, newest first.

        Args:
            author: A full address, or None to select from all authors in round-robin order.
            kinds: The item kinds to include.
            max_nodes: The maximum number of nodes.
        """
        if author is not None:
            condition = "author = ? AND kind = ? ORDER BY row_id DESC LIMIT ?"
            nodes = [
                node
                for kind in kinds
                for node in self._select_nodes(condition, author, kind, max_nodes)
            ]
            return sorted(nodes, key=lambda node: -node.row_id)[:max_nodes]
        condition = f"kind IN ({', '.join(map(repr, kinds))})"
        if Insight.kind not in kinds:
            condition += " AND kind <> 'insight'"  # This selects the partial index `node_kind`.
        return self._select_nodes(
            f"{build_round_robin_clause(condition)} ORDER BY row_id DESC", max_nodes
        )

    def is_private_reply(self, node: KnowledgeNode) -> bool:
        """Return whether an item is a direct answer that belongs to no published question."""
        if node.kind != Answer.kind or not node.is_direct:
            return False
        head = node.item.head
        parents = self.get_many([*filter(None, (head.re, head.thread))]).values()
        return not any(parent.kind == Question.kind and parent.is_public for parent in parents)

    def has_topic(self, topic: str) -> bool:
        """Return whether any node has a topic."""
        condition = "row_id = (SELECT node_row_id FROM node_topic WHERE topic = ? LIMIT 1)"
        return bool(self._select_nodes(condition, topic))

    def find_newest_insight(self, author: str, topic: str) -> KnowledgeNode | None:
        """Return an author's newest unretracted insight with a topic, or None."""
        nodes = self._select_nodes(
            "author = ? AND kind = 'insight' AND EXISTS (SELECT 1 FROM node_topic WHERE topic = ?"
            f" AND node_row_id = node.row_id) AND {NOT_RETRACTED_SQL.format('node')}"
            " ORDER BY row_id DESC LIMIT 1",
            author,
            topic,
        )
        return nodes[0] if nodes else None

    def list_questions(
        self, first_day: int, max_nodes: int, ids: Collection[str] | None
    ) -> list[KnowledgeNode]:
        """Return recent questions, selected from all authors in round-robin order, newest first.

        Args:
            first_day: The home's age in days from which they count.
            max_nodes: The maximum number of nodes.
            ids: The ids to select from, or None for all.
        """
        # Row ids increase with time, so older nodes need not be scanned.
        is_question = "kind = 'question' AND kind <> 'insight'"
        condition = (
            f"{is_question} AND row_id > coalesce((SELECT"
            f" row_id FROM node WHERE {is_question} AND received_day < ?1 ORDER BY 1 DESC), 0)"
        )
        if ids is not None:
            condition = "id IN (SELECT value FROM json_each(?2))"
            condition += " AND +kind = 'question' AND received_day >= ?1"
        clause = build_round_robin_clause(condition, "?3")
        id_list = canonical.encode(sorted(ids or ())).decode()
        return self._select_nodes(f"{clause} ORDER BY row_id DESC", first_day, id_list, max_nodes)

    def list_changed_questions(self, node_row_id: int, item_row_id: int) -> set[str]:
        """Return ids that include each question that is new, retracted, disputed or reported on.

        Questions that were published in another cluster are not listed as new.

        Args:
            node_row_id: Only later nodes count.
            item_row_id: Only later items count.
        """
        parent = "json_extract(CAST(data AS TEXT), '$.re')"
        rows = self._db.read(
            f"WITH replied (id) AS (SELECT {parent} FROM item WHERE row_id > ?2"
            " AND +kind IN ('research', 'retraction', 'dispute') AND understood)"
            f" SELECT id FROM replied UNION SELECT {parent} FROM item WHERE id IN replied"
            " UNION SELECT id FROM item WHERE row_id > ?2 AND +kind = 'question'"
            f" UNION SELECT CASE kind WHEN 'question' THEN id ELSE {parent} END FROM node"
            " WHERE row_id > ?1 AND +kind IN ('question', 'retraction')"
            " AND EXISTS (SELECT 1 FROM item WHERE item.id = node.id)",
            node_row_id,
            item_row_id,
        )
        return {item_id for (item_id,) in rows if isinstance(item_id, str)}

    def get_topics(self, row_ids: Sequence[int]) -> dict[int, list[str]]:
        """Return the sorted topics of each node, by row id."""
        sql = (
            "SELECT node_row_id, topic FROM node_topic WHERE node_row_id IN (:batch) ORDER BY 1, 2"
        )
        return _group_pairs(self._db.read_batched(sql, set(row_ids)))

    def has_squad_items(self) -> bool:
        """Return whether any item is limited to a squad."""
        sql = """SELECT 1 FROM node WHERE instr(data, CAST('"squad":' AS BLOB)) > 0 LIMIT 1"""
        return bool(self._db.read(sql))

    def find_squads(self, ids: Collection[str]) -> dict[str, set[str]]:
        """Return the squads of items and of all that they link to at any depth, by item id."""
        rows = self._db.read_batched(
            "WITH RECURSIVE reached (origin, row_id) AS ( SELECT id, row_id FROM node"
            " WHERE id IN (:batch) UNION SELECT origin, node.row_id FROM reached JOIN edge"
            " ON edge.source = reached.row_id JOIN node ON node.id = edge.target)"
            " SELECT origin, json_extract(CAST(data AS TEXT), '$.body.squad') AS squad FROM reached"
            " CROSS JOIN node ON node.row_id = reached.row_id WHERE kind IN ('insight', 'question')"
            " AND squad IS NOT NULL",
            ids if self.has_squad_items() else (),
        )
        squads: dict[str, list[str]] = _group_pairs(rows)
        return {item_id: set(names) for item_id, names in squads.items()}

    def get_incoming_links(
        self, ids: Collection[str], link_types: Sequence[EdgeKind] = EDGE_KINDS
    ) -> dict[str, list[IncomingEdge]]:
        """Return the unretracted edges that point to each of these items, by item id.

        If one author repeats an opinion about an item, only the latest by its own clock counts.
        """
        rows = self._db.read_batched(
            "SELECT edge.target, edge.link, node.author, node.id,"
            f" {IS_OUTDATED_SQL.format('node')},"
            " max(printf('%020d', node.at) || node.id) FROM edge"
            " JOIN node ON node.row_id = edge.source WHERE edge.target IN (:batch)"
            f" AND edge.link IN ({', '.join(map(repr, link_types))})"
            f" AND {NOT_RETRACTED_SQL.format('node')} GROUP BY edge.target, edge.link,"
            " CASE WHEN edge.link IN ('supports', 'refutes', 'retracts', 'supersedes')"
            " THEN node.author ELSE node.id END ORDER BY edge.target, edge.link, node.id",
            ids,
        )
        return _group_pairs(
            (row[0], IncomingEdge(row[1], row[2], row[3], bool(row[4]))) for row in rows
        )

    def get_sources(self, ids: Collection[str]) -> dict[str, list[str]]:
        """Return the ids of the insights that each copy repeats, by the id of the copy."""
        rows = self._db.read_batched(
            "SELECT node.id, edge.target FROM node CROSS JOIN edge ON edge.source = node.row_id"
            " WHERE node.id IN (:batch) AND +edge.link = 'derived-from' AND +node.kind = 'insight'",
            ids,
        )
        return _group_pairs(rows)

    def filter_stale_copies(self, ids: Collection[str]) -> set[str]:
        """Return the ids of those insights whose sources have been withdrawn or erased."""
        sql = f"SELECT id FROM node WHERE id IN (:batch) AND {IS_STALE_COPY_SQL}"
        return {row[0] for row in self._db.read_batched(sql, ids)}

    def get_bridges(self, ids: Collection[str]) -> dict[str, list[str]]:
        """Return the bridges that forwarded each item from another cluster, earliest first.

        Items from the local cluster are left out.
        """
        rows = self._db.read_batched(
            "SELECT forwarded_item.id, bridge FROM forwarded_item JOIN item"
            " ON item.id = forwarded_item.relay WHERE forwarded_item.id IN (:batch)"
            " GROUP BY forwarded_item.id, bridge ORDER BY forwarded_item.id, min(item.row_id)",
            ids if self.has_forwarded_items() else (),
        )
        return _group_pairs(rows)

    def has_forwarded_items(self) -> bool:
        """Return whether any item has arrived from another cluster."""
        return bool(self._db.read_cached("SELECT 1 FROM forwarded_item LIMIT 1"))

    def get_forwarded_keys(self, ids: Collection[str]) -> dict[str, list[str]]:
        """Return the keys that signed the copies of each item that bridges forwarded, by id."""
        rows = self._db.read_batched(
            "SELECT DISTINCT id, key FROM forwarded_item WHERE id IN (:batch)", ids
        )
        return _group_pairs(rows)

    def get_signing_keys(self, ids: Collection[str]) -> dict[str, str]:
        """Return the key that signed each received item, by id, where that is still known."""
        sql = (
            "SELECT item.id, incoming_stream.key FROM item JOIN incoming_stream"
            " ON incoming_stream.row_id = item.stream_row_id WHERE item.id IN (:batch)"
        )
        return dict(self._db.read_batched(sql, ids))

    def get_outgoing_links(self, row_id: int) -> list[tuple[str, str]]:
        """Return the sorted (link type, target id) pairs of a node's outgoing edges."""
        return self._db.read(
            "SELECT link, target FROM edge WHERE source = ? ORDER BY link, target", row_id
        )

    def get_newest_row_id(self) -> int:
        """Return the row id of the newest node, or 0 if the graph is empty."""
        return self._db.read_int("SELECT max(row_id) FROM node")

    def erase(self, author: str, item_id: str, strip: Callable[[bytes], bytes]) -> bool:
        """Remove a published item from the graph. An opinion loses only its text.

        The opinions on the item keep counting, or a liar could erase its record.

        Args:
            author: The peer that erased the item, which must be its author.
            item_id: The item's id.
            strip: Returns an encoded item without its content.

        Returns:
            Whether the graph had such an item.
        """
        node = self.get(item_id)
        if node is None or node.author != author or node.is_direct:
            return False
        if node.kind in _OPINION_KINDS:
            _remove_from_index(self._db, node.row_id, node.data)
            self._db.write(
                "UPDATE node SET data = ? WHERE row_id = ?", strip(node.data), node.row_id
            )
        else:
            self._db.write(
                "INSERT OR IGNORE INTO erased_node"
                " SELECT id, kind, author, received_day FROM node WHERE row_id = ?",
                node.row_id,
            )
            self._delete_nodes([node.row_id])
        return True

    def discard(self, item_id: str) -> None:
        """Delete an item and its effect on other items."""
        self._delete_nodes([node.row_id for node in self._select_nodes("id = ?", item_id)])

    def prune(self, before_day: int, max_nodes: int = MAX_NODES) -> None:
        """Delete the nodes from before a day that are not lasting, and have no newer reference.

        If more than `max_nodes` remain, the oldest nodes of the most prolific authors are deleted
        too.
        """
        # Row ids increase with time, so recent nodes need not be scanned.
        first_recent = "SELECT row_id FROM node WHERE received_day >= ?1 ORDER BY row_id LIMIT 1"
        rows = self._db.read(
            f"SELECT row_id FROM node WHERE row_id < coalesce(({first_recent}),"
            " (SELECT max(row_id) + 1 FROM node))"
            " AND NOT EXISTS (SELECT 1 FROM edge JOIN node AS later ON later.row_id = edge.source"
            " WHERE edge.target = node.id AND later.received_day >= ?1)"
            f" AND NOT {LASTING_NODE_SQL}",
            before_day,
        )
        self._delete_nodes([row[0] for row in rows])
        self._db.write(
            "DELETE FROM erased_node WHERE received_day < ?"
            " AND NOT EXISTS (SELECT 1 FROM edge WHERE target = erased_node.id)",
            before_day,
        )
        self._db.write(
            "DELETE FROM forwarded_item WHERE day < ? AND id NOT IN (SELECT id FROM node)",
            before_day,
        )
        row = self._db.read_one("SELECT count(*) FROM node")
        excess = 0 if row is None else row[0] - max_nodes
        while excess > 0:
            (author, count), *others = self._db.read(
                "SELECT author, count(*) FROM node GROUP BY author ORDER BY 2 DESC, 1 LIMIT 2"
            )
            surplus = count - others[0][1] + 1 if others else count
            oldest = self._db.read(
                "SELECT row_id FROM node WHERE author = ? ORDER BY row_id LIMIT ?",
                author,
                min(excess, surplus),
            )
            self._delete_nodes([row[0] for row in oldest])
            excess -= len(oldest)

    def _delete_nodes(self, row_ids: Sequence[int]) -> None:
        for node in self.get_by_row_ids(row_ids).values():
            _remove_from_index(self._db, node.row_id, node.data)
            for hooks in list_hooks(StorageHooks):
                hooks.delete_node(self._db, node.row_id, node.id if node.is_public else None)
            _remove_support(self._db, node, self.get_outgoing_links(node.row_id))
        for table, column in (
            ("node_topic", "node_row_id"),
            ("question_word", "question"),
            ("edge", "source"),
            ("node", "row_id"),
        ):
            self._db.write_many(
                f"DELETE FROM {table} WHERE {column} = ?", [(row_id,) for row_id in row_ids]
            )

    def _select_nodes(self, where: str, *values: object) -> list[KnowledgeNode]:
        return [
            KnowledgeNode(*row)
            for row in self._db.read(f"SELECT {_NODE_COLUMNS} FROM node WHERE {where}", *values)
        ]


def extract_index_text(data: bytes) -> str:
    """Return the text that the full-text index holds for an encoded item, or ""."""
    value: dict[str, Any] = canonical.decode(data)
    if value["kind"] not in SEARCHABLE_KINDS:
        return ""
    body = value.get("body")
    return expand_for_index(" ".join(_iter_text_fields(body)) if isinstance(body, dict) else "")


def _iter_text_fields(body: dict[str, Any]) -> Iterator[str]:
    for name in ("text", "reason", "topics", "evidence"):
        value = body.get(name)
        if isinstance(value, str):
            yield value
        elif isinstance(value, list):
            yield from (element for element in value if isinstance(element, str))


def _remove_from_index(db: Database, row_id: int, data: bytes) -> None:
    """Remove a node from the full-text index. Must be called inside a transaction.

    Args:
        db: The home's database.
        row_id: The node's row id.
        data: The item as it was when it was indexed.
    """
    if db.read_one(INDEX_EXISTS_SQL) is None:
        return
    if db.read_one("SELECT 1 FROM knowledge_fts_docsize WHERE id = ?", row_id):
        db.write(
            "INSERT INTO knowledge_fts (knowledge_fts, rowid, text) VALUES ('delete', ?, ?)",
            row_id,
            extract_index_text(data),
        )


def _group_pairs[K, V](pairs: Iterable[tuple[K, V]]) -> dict[K, list[V]]:
    """Return the values by their keys, in order. Any other key has an empty list."""
    groups: dict[K, list[V]] = defaultdict(list)
    for key, value in pairs:
        groups[key].append(value)
    return groups


def build_round_robin_clause(condition: str, max_nodes: str = "?") -> str:
    """Return a SQL condition that selects each author's newest node, then each one's next."""
    return (
        "row_id IN (SELECT row_id FROM (SELECT row_id, row_number() OVER (PARTITION BY author"
        f" ORDER BY row_id DESC) AS position FROM node WHERE {condition})"
        f" ORDER BY position, row_id DESC LIMIT {max_nodes})"
    )


def _add_support(db: Database, item: Item) -> None:
    """Update the endorsement counts for a new item, as both endorser and endorsed.

    The counts only guide searches and never decide belief, so retracted endorsements still count.
    """
    author = item.head.author
    db.write(
        "UPDATE node SET supporter_count = (SELECT count(*) FROM endorsement WHERE target = ?1"
        " AND author <> ?2) WHERE id = ?1 AND EXISTS (SELECT 1 FROM endorsement WHERE target = ?1)",
        item.id,
        author,
    )
    for target in [target for link, target in extract_edges(item) if link == "supports"]:
        if db.write("INSERT OR IGNORE INTO endorsement VALUES (?, ?)", target, author):
            _change_supporters(db, target, author, 1)


def _remove_support(db: Database, node: KnowledgeNode, outgoing: Iterable[tuple[str, str]]) -> None:
    """Update the endorsement counts for a deleted node with these (link type, target) edges."""
    db.write("DELETE FROM endorsement WHERE target = ?", node.id)
    for target in [target for link, target in outgoing if link == "supports"]:
        if db.write("DELETE FROM endorsement WHERE target = ? AND author = ?", target, node.author):
            _change_supporters(db, target, node.author, -1)


def _change_supporters(db: Database, target: str, author: str, delta: int) -> None:
    db.write(
        "UPDATE node SET supporter_count = supporter_count + ? WHERE id = ? AND author <> ?",
        delta,
        target,
        author,
    )
