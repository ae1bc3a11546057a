"""What is known: items as nodes of a graph, what they say of each other as its edges.

Rules: a function of the set of items: neither their order nor how often one comes matters. What an
item speaks of may be unknown, and come later. An item is here until it is erased, or until it and
all that spoke of it are old. Writers stand inside a transaction. Not here: what may be believed
(`soma_protocol.knowledge`), and finding by words (`peer.storage.knowledge_index`).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import field
from typing import NamedTuple, TypeVar

from peer.storage import knowledge_index, vectors
from peer.storage.database import Database
from soma_protocol import canonical
from soma_protocol.knowledge import EDGE_KINDS, EdgeKind, IncomingEdge, extract_edges
from soma_protocol.messages import (
    Dispute,
    Endorsement,
    Insight,
    Item,
    Question,
    Retraction,
    load_stored_item,
)
from soma_protocol.page import ALL
from soma_protocol.records import record

T = TypeVar("T")

MAX_NODES = 1_000_000
_OPINION_KINDS = (Dispute.kind, Endorsement.kind, Retraction.kind)
_BATCH = 500  # values in one question


_NODE_COLUMNS = (
    "node.n, node.id, node.kind, node.author, node.audience, node.at, node.seen, node.data"
)
# Its author did not take it back; what takes something back stands for good.
_NOT_RETRACTED = (
    "({0}.kind = 'retraction' OR NOT EXISTS (SELECT 1 FROM edge AS back JOIN node AS one"
    " ON one.n = back.source WHERE back.target = {0}.id AND back.link = 'retracts'"
    " AND one.author = {0}.author))"
)
_HAS_OPINION = (
    " AND EXISTS (SELECT 1 FROM edge WHERE edge.target = node.id"
    " AND edge.link IN ('supports', 'refutes'))"
)


@record(frozen=False)
class KnowledgeNode:
    """An item as it is known; `seen`: the day of this home's life on which it came."""

    row_id: int
    id: str
    kind: str
    author: str
    audience: str
    timestamp_ms: int
    received_day: int
    data: bytes
    _item: Item | None = field(default=None, compare=False, repr=False)

    @property
    def item(self) -> Item:
        """The item itself; never of an opinion, of which an erasure leaves less than an item."""
        self._item = self._item or load_stored_item(self.data, understood=True)
        return self._item

    @property
    def text(self) -> str:
        """What it says, or why; nothing where its author erased that."""
        body = canonical.decode(self.data).get("body", {})
        return str(body.get("text") or body.get("because") or "")

    @property
    def is_public(self) -> bool:
        """Whether everybody may know it."""
        return self.audience == ALL


class OpinionRecord(NamedTuple):
    """That `witness` said something (`link`) of what `author` had said; `seen` is the day."""

    author: str
    target: str
    kind: str
    link: str
    witness: str
    opinion: str
    received_day: int

    @property
    def is_positive(self) -> bool:
        """Whether it vouched for it."""
        return self.link == "supports"


class KnowledgeEdge(NamedTuple):
    """That a node says something (`link`) of an item."""

    source: int
    link: str
    target: str


class KnowledgeStore:
    """The tables `node`, `about`, `edge` and `support`."""

    def __init__(self, db: Database) -> None:
        self._db = db

    def add(self, item: Item, audience: str, topics: Iterable[str], day: int) -> None:
        """Take an item in, with what it says of topics and of other items; again is harmless.

        What came as a message and to all, in whatever order, everybody may know.
        """
        n = self._db.insert(
            "INSERT INTO node (id, kind, author, audience, at, seen, data)"
            " VALUES (?, ?, ?, ?, ?, ?, ?) ON CONFLICT (id) DO UPDATE"
            f" SET audience = '{ALL}' WHERE excluded.audience = '{ALL}'",
            *(item.id, item.head.kind, item.head.author, audience, item.head.at, day, item.data),
        )
        row = self._db.read_one("SELECT n FROM node WHERE id = ?", item.id)
        assert row is not None, n
        self._db.write_many(
            "INSERT OR IGNORE INTO about VALUES (?, ?)", [(topic, row[0]) for topic in topics]
        )
        self._db.write_many(
            "INSERT OR IGNORE INTO edge VALUES (?, ?, ?)",
            [(target, link, row[0]) for link, target in extract_edges(item)],
        )
        _add_support(self._db, item)

    def get(self, item_id: str) -> KnowledgeNode | None:
        """An item by its id."""
        found = self._select_nodes("id = ?", item_id)
        return found[0] if found else None

    def get_many(self, ids: Collection[str]) -> dict[str, KnowledgeNode]:
        """Those of these ids that are known."""
        return {
            node.id: node
            for part in _split_batches(sorted(ids))
            for node in self._select_nodes(f"id IN ({_make_placeholders(part)})", *part)
        }

    def get_by_row_ids(self, row_ids: Sequence[int]) -> dict[int, KnowledgeNode]:
        """Those of these numbers that are known."""
        return {
            node.row_id: node
            for part in _split_batches(sorted(row_ids))
            for node in self._select_nodes(f"n IN ({_make_placeholders(part)})", *part)
        }

    def list_by_topics(
        self,
        topics: Sequence[str],
        max_nodes: int,
        author: str | None = None,
        kinds: Sequence[str] = (Insight.kind,),
    ) -> list[KnowledgeNode]:
        """What is on one of these topics: what most vouch for, and the newest of each author.

        A fifth of `nodes_max` are those that most others vouch for, in the rest authors take turns:
        whoever says very much hides nothing of what others say, or stand for.
        """
        which = (
            f"n IN (SELECT node FROM about WHERE topic IN ({_make_placeholders(topics)}))"
            f" AND kind IN ({', '.join(map(repr, kinds))})"
        )
        values: list[object] = [*topics]
        if author is not None:
            which += " AND author = ?"
            values.append(author)
        supported = max_nodes // 5
        return self._select_nodes(
            f"n IN (SELECT n FROM (SELECT n FROM node WHERE {which} AND supporters > 0"
            f" ORDER BY supporters DESC, n DESC LIMIT ?)) OR {_build_round_robin_clause(which)} ORDER BY n DESC",
            *(*values, supported, *values, max_nodes - supported),
        )

    def list_by_author(
        self, author: str | None, kinds: Sequence[str], max_nodes: int
    ) -> list[KnowledgeNode]:
        """What somebody, or everybody in turns, said of these kinds, the newest first."""
        which = f"kind IN ({', '.join(map(repr, kinds))})"
        if author is not None:
            return self._select_nodes(
                f"author = ? AND {which} ORDER BY n DESC LIMIT ?", author, max_nodes
            )
        return self._select_nodes(f"{_build_round_robin_clause(which)} ORDER BY n DESC", max_nodes)

    def list_questions_for(self, address: str, max_nodes: int) -> list[KnowledgeNode]:
        """Questions of others for somebody (full address), the newest first.

        So many messages, and so many that name it in `first`; of each author the newest come
        first, so that neither many questions to others nor many of one author hide any.
        """
        # In quotes an address is the value of a member, never a part of what somebody wrote.
        named = "audience <> ?1 AND instr(data, CAST('\"' || ?1 || '\"' AS BLOB)) > 0"
        found: dict[int, KnowledgeNode] = {}
        for which in ("audience = ?1", named):
            newest = _build_round_robin_clause(
                f"kind = 'question' AND author <> ?1 AND {which}", "?2"
            )
            found |= {one.row_id: one for one in self._select_nodes(newest, address, max_nodes)}
        newest_first = (found[n] for n in sorted(found, reverse=True))
        return [
            one for one in newest_first if one.audience == address or _is_addressed_to(one, address)
        ]

    def count_by_topic(self) -> list[tuple[str, int]]:
        """Every topic with how many insights are on it, those of most authors first.

        So nobody makes its own topics the main ones by saying much.
        """
        rows = self._db.read(
            "SELECT topic, count(*) FROM about JOIN node ON node.n = about.node"
            " WHERE node.kind = 'insight' GROUP BY topic"
            " ORDER BY count(DISTINCT node.author) DESC, 2 DESC, topic"
        )
        return [(row[0], row[1]) for row in rows]

    def has_subject(self, subject: str) -> bool:
        """Whether anything is on a topic, or of a peer (full address) or a cluster (`@` first)."""
        where = "about WHERE topic = ?"
        if "@" in subject:
            where = "node WHERE ? IN (author, substr(author, instr(author, '@')))"
        return bool(self._db.read(f"SELECT 1 FROM {where} LIMIT 1", subject))

    def count_without_topic(self) -> int:
        """How many insights are on no topic at all."""
        row = self._db.read_one(
            "SELECT count(*) FROM node WHERE kind = 'insight'"
            " AND NOT EXISTS (SELECT 1 FROM about WHERE about.node = node.n)"
        )
        return 0 if row is None else int(row[0])

    def find_by_prefix(self, prefix: str) -> list[KnowledgeNode]:
        """Items whose ids begin so, three at most."""
        return self._select_nodes("id BETWEEN ? AND ? ORDER BY id LIMIT 3", prefix, prefix + "\x7f")

    def get_topics(self, row_ids: Sequence[int]) -> dict[int, list[str]]:
        """The topics of nodes, in alphabetical order."""
        found: dict[int, list[str]] = defaultdict(list)
        for part in _split_batches(row_ids):
            for topic, n in self._db.read(
                f"SELECT topic, node FROM about WHERE node IN ({_make_placeholders(part)})"
                " ORDER BY node, topic",
                *part,
            ):
                found[n].append(topic)
        return found

    def find_topic_closure(self, topic: str) -> set[str]:
        """Return the ids of the items with a topic, and of all that link to them at any depth."""
        rows = self._db.read(
            "WITH RECURSIVE closure (id) AS ("
            " SELECT node.id FROM about JOIN node ON node.n = about.node WHERE about.topic = ?"
            " UNION SELECT node.id FROM closure JOIN edge ON edge.target = closure.id"
            " JOIN node ON node.n = edge.source"
            ") SELECT id FROM closure",
            topic,
        )
        return {item_id for (item_id,) in rows}

    def get_incoming_links(
        self, ids: Collection[str], link_types: Sequence[EdgeKind] = EDGE_KINDS
    ) -> dict[str, list[IncomingEdge]]:
        """What items say of these ids (`those` links), but for what their own authors took back.

        Whoever says the same of one of them several times is there once, with what it said last
        by its own clock.
        """
        found: dict[str, list[IncomingEdge]] = defaultdict(list)
        for part in _split_batches(sorted(ids)):
            for target, link, author, source, _ in self._db.read(
                "SELECT edge.target, edge.link, node.author, node.id,"
                " max(printf('%020d', node.at) || node.id) FROM edge"
                f" JOIN node ON node.n = edge.source WHERE edge.target IN ({_make_placeholders(part)})"
                f" AND edge.link IN ({', '.join(map(repr, link_types))})"
                f" AND {_NOT_RETRACTED.format('node')} GROUP BY edge.target, edge.link,"
                " CASE WHEN edge.link IN ('supports', 'refutes', 'retracts', 'supersedes')"
                " THEN node.author ELSE node.id END ORDER BY edge.target, edge.link, node.id",
                *part,
            ):
                found[target].append(IncomingEdge(link, author, source))
        return found

    def get_bridges(self, ids: Collection[str]) -> dict[str, list[str]]:
        """Who brought these from another cluster, the first one first; others are left out."""
        found: dict[str, list[str]] = defaultdict(list)
        is_linked = self._db.read_cached("SELECT 1 FROM carried LIMIT 1")
        for part in _split_batches(sorted(ids)) if is_linked else ():
            for id_, by in self._db.read(
                "SELECT carried.id, by FROM carried JOIN item ON item.id = carried.relay"
                f" WHERE carried.id IN ({_make_placeholders(part)}) GROUP BY carried.id, by"
                " ORDER BY carried.id, min(item.n)",
                *part,
            ):
                found[id_].append(by)
        return found

    def filter_signed_with_new_key(self, ids: Collection[str]) -> set[str]:
        """Those of these from other clusters that another key signed than their author's first."""
        return {
            row[0]
            for part in _split_batches(sorted(ids))
            for row in self._db.read(
                "SELECT carried.id FROM carried JOIN node ON node.id = carried.id"
                f" WHERE carried.id IN ({_make_placeholders(part)}) AND carried.key <> (SELECT first.key"
                " FROM node AS one JOIN carried AS first ON first.id = one.id"
                " WHERE one.author = node.author ORDER BY one.n LIMIT 1)",
                *part,
            )
        }

    def list_opinions_about(self, author: str) -> list[OpinionRecord]:
        """What others say of what somebody said, but for what they took back."""
        return self._select_opinions("target.author = ?", author)

    def list_opinions_by(self, witness: str) -> list[OpinionRecord]:
        """What somebody says of what others said, but for what it took back; the oldest first."""
        return self._select_opinions(
            "opinion.author = ? AND opinion.kind IN ('dispute', 'endorsement')", witness
        )

    def list_prior_opinions(self, witness: str) -> list[tuple[str, str, bool]]:
        """(target, author, for it) of what others had said of claims before somebody judged them.

        On an earlier day, so that the order in which items come makes no difference. But for what
        they took back, and what an author says of its own.
        """
        rows = self._db.read(
            "SELECT target.id, other.author, word.link = 'supports' FROM node AS mine"
            " JOIN edge AS judged ON judged.source = mine.n"
            " JOIN edge AS word ON word.target = judged.target AND word.source <> mine.n"
            " JOIN node AS other ON other.n = word.source AND other.seen < mine.seen"
            " CROSS JOIN node AS target ON target.id = judged.target"  # last: few get this far
            " WHERE mine.author = ?1 AND mine.kind IN ('dispute', 'endorsement')"
            " AND judged.link IN ('supports', 'refutes') AND word.link IN ('supports', 'refutes')"
            f" AND other.author NOT IN (?1, target.author) AND {_NOT_RETRACTED.format('other')}"
            " ORDER BY target.id, other.author, other.n",
            witness,
        )
        return [(row[0], row[1], bool(row[2])) for row in rows]

    def get_signing_keys(self, ids: Collection[str]) -> dict[str, str]:
        """Under which keys these came, as far as that is known still."""
        return {
            row[0]: row[1]
            for part in _split_batches(sorted(ids))
            for row in self._db.read(
                "SELECT item.id, stream.key FROM item JOIN stream ON stream.n = item.stream"
                f" WHERE item.id IN ({_make_placeholders(part)})",
                *part,
            )
        }

    def list_opinions_on_topic(self, topic: str, max_nodes: int) -> list[OpinionRecord]:
        """What others say of insights on a topic, and of answers to questions on it.

        Nothing good of what its author took back or replaced. Of insights that anybody judges, and
        of questions, the newest of each author first: whoever says very much hides nobody.
        """
        return self._select_opinions(
            f"(target.n IN ({_build_topic_query('insight', _HAS_OPINION)}) OR (target.kind = 'answer' AND"
            " target.n IN (SELECT edge.source FROM node AS question JOIN edge"
            " ON edge.target = question.id AND edge.link = 'answers'"
            f" WHERE question.n IN ({_build_topic_query('question')}))))"
            " AND (edge.link = 'refutes' OR NOT EXISTS (SELECT 1 FROM edge AS gone"
            " JOIN node AS taker ON taker.n = gone.source WHERE gone.target = target.id"
            " AND gone.link IN ('retracts', 'supersedes') AND taker.author = target.author"
            f" AND {_NOT_RETRACTED.format('taker')}))",
            *(topic, max_nodes),
        )

    def _select_opinions(self, where: str, *values: object) -> list[OpinionRecord]:
        # Not `held`: there may be any number of them.
        rows = self._db.read(
            "SELECT target.author, target.id, target.kind, edge.link, opinion.author, opinion.id,"
            " opinion.seen FROM node AS target JOIN edge ON edge.target = target.id"
            " JOIN node AS opinion ON opinion.n = edge.source"
            f" WHERE ({where}) AND edge.link IN ('supports', 'refutes')"
            " AND opinion.author <> target.author"
            f" AND {_NOT_RETRACTED.format('opinion')} ORDER BY opinion.n, target.n",
            *values,
        )
        return [OpinionRecord(*row) for row in rows]

    def count_recent_questions(self, author: str, since_day: int) -> dict[str, int]:
        """How many questions an author asked others since that day, by whom they ask first."""
        asked: Counter[str] = Counter()
        for node in self._select_nodes(
            "kind = 'question' AND author = ? AND seen >= ?", author, since_day
        ):
            body = node.item.body
            assert isinstance(body, Question)
            asked.update(body.first or ([] if node.is_public else [node.audience]))
        return dict(asked)

    def get_outgoing_links(self, row_id: int) -> list[tuple[str, str]]:
        """(link, id) of what a node says of others, by link and id."""
        rows = self._db.read(
            "SELECT link, target FROM edge WHERE source = ? ORDER BY link, target", row_id
        )
        return [(row[0], row[1]) for row in rows]

    def list_outgoing_edges(self, row_ids: Sequence[int]) -> list[KnowledgeEdge]:
        """What these nodes say of items, by node, link and id."""
        return [
            KnowledgeEdge(*row)
            for part in _split_batches(row_ids)
            for row in self._db.read(
                f"SELECT source, link, target FROM edge WHERE source IN ({_make_placeholders(part)})"
                " ORDER BY source, link, target",
                *part,
            )
        ]

    def list_opposing_edges(
        self, targets: Sequence[str], after: int, up_to: int
    ) -> list[KnowledgeEdge]:
        """What of the nodes in a range of numbers speaks against these items, the newest first.

        Whoever says the same of one of them several times is there once.
        """
        found = [
            KnowledgeEdge(*row)
            for part in _split_batches(targets)
            for row in self._db.read(
                "SELECT max(edge.source), edge.link, edge.target FROM edge"
                f" JOIN node ON node.n = edge.source WHERE edge.target IN ({_make_placeholders(part)})"
                " AND edge.link IN ('refutes', 'supersedes', 'retracts')"
                " AND edge.source > ? AND edge.source <= ?"
                " GROUP BY edge.target, edge.link, node.author",
                *(*part, after, up_to),
            )
        ]
        return sorted(found, key=lambda one: (-one.source, one.link, one.target))

    def get_last_row_id_before(self, day: int) -> int:
        """The number of the last node that came before a day of this home's life, 0 for none."""
        # Days never go back from node to node: the search ends at the first that is too old.
        row = self._db.read_one("SELECT n FROM node WHERE seen < ? ORDER BY n DESC LIMIT 1", day)
        return 0 if row is None else int(row[0])

    def list_range(self, after: int, up_to: int, max_nodes: int) -> list[KnowledgeNode]:
        """The nodes in a range of numbers, the newest first; of too many each author's newest."""
        newest = _build_round_robin_clause("n > ? AND n <= ?")
        return self._select_nodes(f"{newest} ORDER BY n DESC", after, up_to, max_nodes)

    def list_public(self, after: int, max_nodes: int) -> list[KnowledgeNode]:
        """What everybody may know, beyond a number, the oldest first."""
        return self._select_nodes(
            f"n > ? AND audience = '{ALL}' ORDER BY n LIMIT ?", after, max_nodes
        )

    def count(
        self, after: int, up_to: int, kind: str | None = None, exclude_author: str = ""
    ) -> int:
        """How many nodes there are in a range of numbers; of a kind, and not of one author."""
        row = self._db.read_one(
            "SELECT count(*) FROM node WHERE n > ?1 AND n <= ?2 AND (?3 IS NULL OR kind = ?3)"
            " AND author <> ?4",
            *(after, up_to, kind, exclude_author),
        )
        return 0 if row is None else int(row[0])

    def get_newest_row_id(self) -> int:
        """The number of the newest node, 0 where there is none: later ones are above it."""
        row = self._db.read_one("SELECT max(n) FROM node")
        return 0 if row is None or row[0] is None else int(row[0])

    def get_highest_assigned_row_id(self) -> int:
        """The highest number that was ever given; what had it may be known no more."""
        row = self._db.read_one("SELECT seq FROM sqlite_sequence WHERE name = 'node'")
        return 0 if row is None else int(row[0])

    def erase(self, author: str, item_id: str, strip: Callable[[bytes], bytes]) -> bool:
        """What an author published is known no more; False where it was not known.

        `bare` leaves out what an item said: so much stays of an opinion, because it was given.
        """
        node = self.get(item_id)
        if node is None or node.author != author or not node.is_public:
            return False
        if node.kind in _OPINION_KINDS:
            knowledge_index.remove_from_index(self._db, node.row_id, node.data)
            self._db.write("UPDATE node SET data = ? WHERE n = ?", strip(node.data), node.row_id)
        else:
            self._delete_nodes([node.row_id])
        return True

    def prune(self, before_day: int, max_nodes: int = MAX_NODES) -> None:
        """What came before that day, and of which nothing later speaks, is known no more.

        Where more is known than `nodes_max`, the oldest of those authors go who said most.
        """
        # What came later has a higher number: so whatever is young need not be looked at.
        young = "SELECT n FROM node WHERE seen >= ?1 ORDER BY n LIMIT 1"
        rows = self._db.read(
            f"SELECT n FROM node WHERE n < coalesce(({young}), (SELECT max(n) + 1 FROM node))"
            " AND NOT EXISTS (SELECT 1 FROM edge JOIN node AS later ON later.n = edge.source"
            " WHERE edge.target = node.id AND later.seen >= ?1)",
            before_day,
        )
        self._delete_nodes([row[0] for row in rows])
        self._db.write("DELETE FROM carried WHERE day < ?", before_day)
        row = self._db.read_one("SELECT count(*) FROM node")
        excess = 0 if row is None else row[0] - max_nodes
        while excess > 0:
            (author, count), *others = self._db.read(
                "SELECT author, count(*) FROM node GROUP BY author ORDER BY 2 DESC, 1 LIMIT 2"
            )
            share = count - others[0][1] + 1 if others else count
            gone = self._db.read(
                "SELECT n FROM node WHERE author = ? ORDER BY n LIMIT ?",
                *(author, min(excess, share)),
            )
            self._delete_nodes([row[0] for row in gone])
            excess -= len(gone)

    def _delete_nodes(self, row_ids: Sequence[int]) -> None:
        for node in self.get_by_row_ids(row_ids).values():
            knowledge_index.remove_from_index(self._db, node.row_id, node.data)
            vectors.delete_vector(self._db, node.row_id)
            _remove_support(self._db, node, self.get_outgoing_links(node.row_id))
        for table, column in (("about", "node"), ("edge", "source"), ("node", "n")):
            self._db.write_many(f"DELETE FROM {table} WHERE {column} = ?", [(n,) for n in row_ids])

    def _select_nodes(self, where: str, *values: object) -> list[KnowledgeNode]:
        return [
            KnowledgeNode(*row)
            for row in self._db.read(f"SELECT {_NODE_COLUMNS} FROM node WHERE {where}", *values)
        ]


def remove_node(db: Database, item_id: str) -> None:
    """What I wrote, and what goes out no more or not yet, is not known; inside a transaction."""
    found = db.read_one("SELECT n FROM node WHERE id = ?", item_id)
    if found is not None:
        KnowledgeStore(db)._delete_nodes([found[0]])


def _build_topic_query(kind: str, condition: str = "") -> str:
    """Numbers of ?2 nodes of a kind on topic ?1, the newest of each author first."""
    return (
        "SELECT n FROM (SELECT n, row_number() OVER (PARTITION BY author ORDER BY n DESC) AS place"
        f" FROM node WHERE n IN (SELECT node FROM about WHERE topic = ?1) AND kind = '{kind}'"
        f"{condition}) ORDER BY place, n DESC LIMIT ?2"
    )


def _build_round_robin_clause(condition: str, max_nodes: str = "?") -> str:
    """A condition for so many nodes: the newest of each author, then the next of each."""
    return (
        "n IN (SELECT n FROM (SELECT n, row_number() OVER (PARTITION BY author ORDER BY n DESC)"
        f" AS place FROM node WHERE {condition}) ORDER BY place, n DESC LIMIT {max_nodes})"
    )


def _add_support(db: Database, item: Item) -> None:
    """An item came: it may vouch for another, and others may have vouched for it before.

    A hint where to look, never a belief: an endorsement that was taken back is counted still.
    """
    author = item.head.author
    db.write(
        "UPDATE node SET supporters = (SELECT count(*) FROM support WHERE target = ?1"
        " AND author <> ?2) WHERE id = ?1 AND EXISTS (SELECT 1 FROM support WHERE target = ?1)",
        *(item.id, author),
    )
    for target in [target for link, target in extract_edges(item) if link == "supports"]:
        if db.write("INSERT OR IGNORE INTO support VALUES (?, ?)", target, author):
            _change_supporters(db, target, author, 1)


def _remove_support(db: Database, node: KnowledgeNode, outgoing: Iterable[tuple[str, str]]) -> None:
    """An item is known no more; `spoken_of`: (link, id) of what it said of others."""
    db.write("DELETE FROM support WHERE target = ?", node.id)
    for target in [target for link, target in outgoing if link == "supports"]:
        if db.write("DELETE FROM support WHERE target = ? AND author = ?", target, node.author):
            _change_supporters(db, target, node.author, -1)


def _change_supporters(db: Database, target: str, author: str, delta: int) -> None:
    db.write(
        "UPDATE node SET supporters = supporters + ? WHERE id = ? AND author <> ?",
        *(delta, target, author),
    )


def _is_addressed_to(node: KnowledgeNode, address: str) -> bool:
    body = node.item.body
    return isinstance(body, Question) and address in body.first


def _make_placeholders(values: Sequence[object]) -> str:
    return ", ".join("?" * len(values))


def _split_batches(values: Sequence[T]) -> Iterator[Sequence[T]]:
    for start in range(0, len(values), _BATCH):
        yield values[start : start + _BATCH]
