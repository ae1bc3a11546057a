"""The knowledge graph: items are nodes, and their references to each other are edges.

The graph depends only on the set of items, not on their order or on duplicates. An edge may point
to an item that has not arrived yet. A node stays until it is erased, or until it and every item
that references it are old. Lasting items, such as insights, do not expire with age.

Many queries return authors in round-robin order, so that a prolific author cannot crowd out the
others. The rules for belief are in `soma_protocol.knowledge`, and full-text search is in
`peer.knowledge.storage.index`.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import field
from typing import NamedTuple, TypeVar

from peer.home.extension_points import list_hooks
from peer.home.item_kinds import load_stored_item
from peer.home.storage.database import Database, Store, make_placeholders
from peer.home.storage.hooks import StorageHooks
from peer.home.storage.lasting_sql import LASTING_NODE_SQL
from peer.knowledge.storage.index import remove_from_index
from soma_protocol import canonical
from soma_protocol.knowledge import EDGE_KINDS, EdgeKind, IncomingEdge, extract_edges
from soma_protocol.messages import Dispute, Endorsement, Insight, Item, Question, Retraction
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL, RESTRICTED
from soma_protocol.records import record

K = TypeVar("K")
V = TypeVar("V")
MAX_NODES = 1_000_000
_OPINION_KINDS = (Dispute.kind, Endorsement.kind, Retraction.kind)


_NODE_COLUMNS = (
    "node.row_id, node.id, node.kind, node.author, node.audience, node.at, node.received_day,"
    " node.data"
)
# True unless the node's author retracted it. A retraction cannot itself be retracted.
_NOT_RETRACTED = (
    "({0}.kind = 'retraction' OR NOT EXISTS (SELECT 1 FROM edge AS retracts"
    " JOIN node AS retraction ON retraction.row_id = retracts.source"
    " WHERE retracts.target = {0}.id AND retracts.link = 'retracts'"
    " AND retraction.author = {0}.author))"
)


@record(frozen=False)
class KnowledgeNode:
    """An item in the knowledge graph.

    Attributes:
        row_id: The node's row id, which increases in order of arrival.
        id: The item's id.
        kind: The item's kind.
        author: The author's full address.
        audience: The recipient's address, `all` if the item was published, or `restricted`.
        at: The time of writing, by the author's clock.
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

    def format_author(self, name: str) -> str:
        """Return the author's name for display, after that of a worker who wrote the text."""
        return f"{self.worker} via {name}" if self.worker else name


class OpinionRecord(NamedTuple):
    """One peer's endorsement or dispute of another peer's item.

    Attributes:
        author: The author of the rated item.
        target: The id of the rated item.
        kind: The kind of the rated item.
        link: `supports` or `refutes`.
        witness: The peer that gave the opinion.
        opinion: The id of the item that states the opinion.
        received_day: The home's age in days when the opinion arrived.
        is_feedback: Whether an agent gave the opinion, rather than a person.
    """

    author: str
    target: str
    kind: str
    link: str
    witness: str
    opinion: str
    received_day: int
    is_feedback: bool

    @property
    def is_positive(self) -> bool:
        """Whether the opinion is an endorsement."""
        return self.link == "supports"


class AuthorArrival(NamedTuple):
    """The arrival of a linked author's insights.

    Attributes:
        day: The home's age in days when the first one arrived.
        sources: The linked clusters from which bridges have forwarded any of them.
    """

    day: int
    sources: list[str]


class KnowledgeStore(Store):
    """The knowledge graph, in the tables `node`, `node_topic`, `edge` and `endorsement`.

    Writes require a transaction.
    """

    def add(self, item: Item, audience: str, topics: Iterable[str], day: int) -> None:
        """Add an item to the graph with its topics and edges. This is idempotent.

        An item that arrives both as a direct message and in a feed is public, in either order.

        Args:
            item: The item.
            audience: Its recipient's address, or `all`.
            topics: The topics to file it under.
            day: The home's age in days.
        """
        row_id = self._db.insert(
            "INSERT INTO node (id, kind, author, audience, at, received_day, data)"
            " VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT (id) DO UPDATE"
            f" SET audience = '{ALL}' WHERE excluded.audience = '{ALL}'",
            item.id,
            item.head.kind,
            item.head.author,
            audience,
            item.head.at,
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

    def list_by_topics(self, topics: Sequence[str], max_nodes: int) -> list[KnowledgeNode]:
        """Return insights on any of some topics, newest first.

        A fifth of the places go to the most endorsed, so that a flood cannot hide them. The rest go
        to the newest, from all authors in turn.
        """
        condition = (
            "kind = 'insight' AND row_id IN (SELECT node_row_id FROM node_topic"
            f" WHERE topic IN ({make_placeholders(topics)}))"
        )
        quota = max_nodes // 5
        return self._select_nodes(
            f"row_id IN (SELECT row_id FROM node WHERE {condition}"
            " AND supporter_count > 0 ORDER BY supporter_count DESC, row_id DESC LIMIT ?)"
            f" OR {_build_round_robin_clause(condition)} ORDER BY row_id DESC",
            *topics,
            quota,
            *topics,
            max_nodes - quota,
        )

    def list_by_author(
        self, author: str | None, kinds: Sequence[str], max_nodes: int
    ) -> list[KnowledgeNode]:
        """Return an author's nodes of some kinds, newest first.

        Args:
            author: A full address, or None to select from all authors in round-robin order.
            kinds: The item kinds to include.
            max_nodes: The maximum number of nodes.
        """
        condition = f"kind IN ({', '.join(map(repr, kinds))})"
        if author is not None:
            return self._select_nodes(
                f"author = ? AND {condition} ORDER BY row_id DESC LIMIT ?", author, max_nodes
            )
        return self._select_nodes(
            f"{_build_round_robin_clause(condition)} ORDER BY row_id DESC", max_nodes
        )

    def list_questions_for(self, address: str, max_nodes: int) -> list[KnowledgeNode]:
        """Return other peers' questions that are directed at an address, newest first.

        Up to `max_nodes` direct messages are returned, and as many questions that list the address
        in `preferred_peers`. Both are selected from all authors in round-robin order.
        """
        # A quoted address can only be a JSON value, because quotes inside a text are escaped.
        mentions_address = "audience <> ?1 AND instr(data, CAST('\"' || ?1 || '\"' AS BLOB)) > 0"
        nodes: dict[int, KnowledgeNode] = {}
        for condition in ("audience = ?1", mentions_address):
            newest = _build_round_robin_clause(
                f"kind = 'question' AND author <> ?1 AND {condition}", "?2"
            )
            nodes |= {node.row_id: node for node in self._select_nodes(newest, address, max_nodes)}
        newest_first = (nodes[row_id] for row_id in sorted(nodes, reverse=True))
        return [
            node
            for node in newest_first
            if node.audience == address or _is_addressed_to(node, address)
        ]

    def count_by_topic(self) -> list[tuple[str, int]]:
        """Return each topic with its number of insights, the topics with most authors first.

        Ranking by authors keeps one prolific peer from promoting its own topics.
        """
        return self._db.read(
            "SELECT topic, count(*) FROM node_topic JOIN node"
            " ON node.row_id = node_topic.node_row_id WHERE node.kind = 'insight' GROUP BY topic"
            " ORDER BY count(DISTINCT node.author) DESC, 2 DESC, topic"
        )

    def has_subject(self, subject: str) -> bool:
        """Return whether any node has this topic, author address or `@cluster`."""
        where = "node_topic WHERE topic = ?"
        if "@" in subject:
            where = "node WHERE ? IN (author, substr(author, instr(author, '@')))"
        return bool(self._db.read(f"SELECT 1 FROM {where} LIMIT 1", subject))

    def find_by_prefix(self, prefix: str) -> list[KnowledgeNode]:
        """Return up to 100 nodes whose item id starts with a prefix."""
        return self._select_nodes(
            "id BETWEEN ? AND ? ORDER BY id LIMIT 100", prefix, prefix + "\x7f"
        )

    def get_topics(self, row_ids: Sequence[int]) -> dict[int, list[str]]:
        """Return the sorted topics of each node, by row id."""
        sql = (
            "SELECT node_row_id, topic FROM node_topic WHERE node_row_id IN (:batch) ORDER BY 1, 2"
        )
        return _group_pairs(self._db.read_batched(sql, set(row_ids)))

    def find_local_closure(self, topic: str) -> set[str]:
        """Return the ids of the items that stay in their cluster.

        These are the items with a topic, the insights of a repository, and all items that link to
        one of those at any depth.
        """
        rows = self._db.read(
            "WITH RECURSIVE closure (id) AS ( SELECT node.id FROM node_topic JOIN node"
            " ON node.row_id = node_topic.node_row_id WHERE node_topic.topic = ?"
            " UNION SELECT id FROM node WHERE kind = 'insight'"
            """ AND instr(data, CAST('"repository":' AS BLOB)) > 0"""
            " AND json_extract(CAST(data AS TEXT), '$.body.repository') IS NOT NULL"
            " UNION SELECT node.id FROM closure JOIN edge ON edge.target = closure.id JOIN node"
            " ON node.row_id = edge.source) SELECT id FROM closure",
            topic,
        )
        return {item_id for (item_id,) in rows}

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
            " max(printf('%020d', node.at) || node.id) FROM edge"
            " JOIN node ON node.row_id = edge.source WHERE edge.target IN (:batch)"
            f" AND edge.link IN ({', '.join(map(repr, link_types))})"
            f" AND {_NOT_RETRACTED.format('node')} GROUP BY edge.target, edge.link,"
            " CASE WHEN edge.link IN ('supports', 'refutes', 'retracts', 'supersedes')"
            " THEN node.author ELSE node.id END ORDER BY edge.target, edge.link, node.id",
            ids,
        )
        return _group_pairs((row[0], IncomingEdge(*row[1:4])) for row in rows)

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

    def list_forwarded_authors(self) -> dict[str, AuthorArrival]:
        """Return the authors of other clusters' stored and erased insights, by full address."""
        rows = self._db.read(
            "SELECT author, min(received_day), group_concat(DISTINCT source)"
            " FROM (SELECT author, received_day, source, kind FROM forwarded_item"
            " CROSS JOIN node USING (id) UNION ALL SELECT author, received_day, source, kind"
            " FROM erased_node CROSS JOIN forwarded_item USING (id))"
            " WHERE kind = 'insight' GROUP BY author"
        )
        return {row[0]: AuthorArrival(row[1], row[2].split(",")) for row in rows}

    def has_forwarded_items(self) -> bool:
        """Return whether any item has arrived from another cluster."""
        return bool(self._db.read_cached("SELECT 1 FROM forwarded_item LIMIT 1"))

    def filter_signed_with_new_key(self, ids: Collection[str]) -> set[str]:
        """Return the ids of forwarded items not signed with their author's first known key."""
        rows = self._db.read_batched(
            "SELECT forwarded_item.id FROM forwarded_item JOIN node ON node.id = forwarded_item.id"
            " WHERE forwarded_item.id IN (:batch) AND forwarded_item.key <> (SELECT first.key"
            " FROM node AS earliest JOIN forwarded_item AS first ON first.id = earliest.id"
            " WHERE earliest.author = node.author ORDER BY earliest.row_id LIMIT 1)",
            ids,
        )
        return {row[0] for row in rows}

    def list_opinions_about(self, author: str) -> list[OpinionRecord]:
        """Return other peers' unretracted endorsements and disputes of an author's items."""
        return self._select_opinions("target.author = ?", author)

    def list_opinions_by(self, witness: str) -> list[OpinionRecord]:
        """Return a peer's unretracted endorsements and disputes of others' items, oldest first."""
        return self._select_opinions(
            "opinion.author = ? AND opinion.kind IN ('dispute', 'endorsement')", witness
        )

    def list_recent_opinions_by(self, witness: str, max_opinions: int) -> list[OpinionRecord]:
        """Return the newest of the opinions that `list_opinions_by` returns, oldest first."""
        return self._select_opinions(
            "opinion.row_id IN (SELECT row_id FROM node WHERE author = ?"
            " AND kind IN ('dispute', 'endorsement') ORDER BY row_id DESC LIMIT ?)",
            witness,
            max_opinions,
        )

    def list_opinions_on(self, ids: Collection[str]) -> list[OpinionRecord]:
        """Return the unretracted endorsements and disputes of some items, oldest first for each."""
        encoded = canonical.encode(sorted(ids)).decode()
        return self._select_opinions("target.id IN (SELECT value FROM json_each(?))", encoded)

    def count_disputes_by_author(self) -> dict[str, int]:
        """Count the disputes of each author's items, including repeated and retracted ones."""
        rows = self._db.read(
            "SELECT coalesce(target.author, erased_node.author), count(*) FROM node AS dispute"
            " CROSS JOIN edge ON edge.source = dispute.row_id"
            " LEFT JOIN node AS target ON target.id = edge.target"
            " LEFT JOIN erased_node ON erased_node.id = edge.target"
            " WHERE dispute.kind = 'dispute' AND dispute.kind <> 'insight' GROUP BY 1"
        )
        return {row[0]: row[1] for row in rows if row[0]}

    def get_forwarded_keys(self, ids: Collection[str]) -> dict[str, list[str]]:
        """Return the keys that signed the copies of each item that bridges forwarded, by id."""
        rows = self._db.read_batched(
            "SELECT DISTINCT id, key FROM forwarded_item WHERE id IN (:batch)", ids
        )
        return _group_pairs(rows)

    def list_prior_opinions(self, witness: str) -> list[tuple[str, str, bool]]:
        """Return the endorsements and disputes of each insight made before `witness` rated it.

        Only opinions from an earlier day count, so the order of arrival does not matter. Retracted
        opinions and those of the insight's own author are left out.

        Returns:
            Tuples of the insight's id, the other peer's address and whether that peer endorsed it.
        """
        rows = self._db.read(
            "SELECT target.id, other.author, prior.link = 'supports' FROM node AS own"
            " JOIN edge AS rating ON rating.source = own.row_id"
            " JOIN edge AS prior ON prior.target = rating.target AND prior.source <> own.row_id"
            " JOIN node AS other ON other.row_id = prior.source"
            " AND other.received_day < own.received_day"
            # Joined last: few rows remain.
            " CROSS JOIN node AS target ON target.id = rating.target"
            " WHERE own.author = ?1 AND own.kind IN ('dispute', 'endorsement')"
            " AND rating.link IN ('supports', 'refutes') AND prior.link IN ('supports', 'refutes')"
            f" AND other.author NOT IN (?1, target.author) AND {_NOT_RETRACTED.format('other')}"
            " ORDER BY target.id, other.author, other.row_id",
            witness,
        )
        return [(row[0], row[1], bool(row[2])) for row in rows]

    def get_signing_keys(self, ids: Collection[str]) -> dict[str, str]:
        """Return the key that signed each received item, by id, where that is still known."""
        sql = (
            "SELECT item.id, incoming_stream.key FROM item JOIN incoming_stream"
            " ON incoming_stream.row_id = item.stream_row_id WHERE item.id IN (:batch)"
        )
        return dict(self._db.read_batched(sql, ids))

    def _select_opinions(self, where: str, *values: object) -> list[OpinionRecord]:
        rows = {}  # By the opinion's row id, because an erased item can arrive again.
        for table in ("node", "erased_node"):
            # The result can be arbitrarily large, so it is not cached.
            for row_id, *fields, is_feedback in self._db.read(
                "SELECT opinion.row_id, target.author, target.id, target.kind, edge.link,"
                " opinion.author, opinion.id, opinion.received_day,"
                # Quotes inside a text are escaped, so a text cannot match.
                """ instr(opinion.data, CAST('"auto":true' AS BLOB))"""
                """ OR instr(opinion.data, CAST('"agent":"' AS BLOB))"""
                f" FROM {table} AS target JOIN edge ON edge.target = target.id"
                " JOIN node AS opinion ON opinion.row_id = edge.source"
                f" WHERE ({where}) AND edge.link IN ('supports', 'refutes')"
                f" AND opinion.author <> target.author AND {_NOT_RETRACTED.format('opinion')}",
                *values,
            ):
                rows[row_id] = OpinionRecord._make((*fields, bool(is_feedback)))
        return [rows[row_id] for row_id in sorted(rows)]

    def count_recent_questions(self, author: str, since_day: int) -> dict[str, int]:
        """Count an author's questions since a day, by the peer that they were directed at."""
        counts: Counter[str] = Counter()
        for node in self._select_nodes(
            "kind = 'question' AND author = ? AND received_day >= ?", author, since_day
        ):
            body = node.item.body
            assert isinstance(body, Question)
            counts.update(body.preferred_peers or ([] if node.is_public else [node.audience]))
        return dict(counts)

    def get_outgoing_links(self, row_id: int) -> list[tuple[str, str]]:
        """Return the sorted (link type, target id) pairs of a node's outgoing edges."""
        return self._db.read(
            "SELECT link, target FROM edge WHERE source = ? ORDER BY link, target", row_id
        )

    def list_public(
        self, after: int, max_nodes: int, *, with_restricted: bool = False
    ) -> list[KnowledgeNode]:
        """Return up to `max_nodes` published nodes with a row id above `after`, oldest first."""
        audiences = f"'{ALL}', '{RESTRICTED}'" if with_restricted else f"'{ALL}'"
        return self._select_nodes(
            f"row_id > ? AND audience IN ({audiences}) ORDER BY row_id LIMIT ?", after, max_nodes
        )

    def list_restricted_insights(self) -> list[KnowledgeNode]:
        """Return the unretracted insights that have a restriction, oldest first."""
        return self._select_nodes(
            f"kind = 'insight' AND audience = '{RESTRICTED}' AND {_NOT_RETRACTED.format('node')}"
            " ORDER BY row_id"
        )

    def count_insights(self, after: int, up_to: int) -> int:
        """Count the insights with a row id above `after` and at most `up_to`."""
        sql = "SELECT count(*) FROM node WHERE row_id > ? AND row_id <= ? AND kind = 'insight'"
        return self._db.read_int(sql, after, up_to)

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
            remove_from_index(self._db, node.row_id, node.data)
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
            remove_from_index(self._db, node.row_id, node.data)
            for hooks in list_hooks(StorageHooks):
                hooks.delete_node(self._db, node.row_id, node.id if node.is_public else None)
            _remove_support(self._db, node, self.get_outgoing_links(node.row_id))
        for table, column in (
            ("node_topic", "node_row_id"),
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


def remove_node(db: Database, item_id: str) -> None:
    """Remove a local item that is held back or cancelled from the knowledge graph.

    Must be called inside a transaction.
    """
    KnowledgeStore(db).discard(item_id)


def _group_pairs(pairs: Iterable[tuple[K, V]]) -> dict[K, list[V]]:
    """Return the values by their keys, in order. Any other key has an empty list."""
    groups: dict[K, list[V]] = defaultdict(list)
    for key, value in pairs:
        groups[key].append(value)
    return groups


def _build_round_robin_clause(condition: str, max_nodes: str = "?") -> str:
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


def _is_addressed_to(node: KnowledgeNode, address: str) -> bool:
    body = node.item.body
    return isinstance(body, Question) and address in body.preferred_peers
