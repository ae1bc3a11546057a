"""Query the knowledge graph, whose rows `peer.home.storage.nodes` maintains.

Many queries return authors in round-robin order, so that a prolific author cannot crowd out the
others. The rules for belief are in `soma_protocol.knowledge`, and full-text search is in
`peer.knowledge.storage.index`.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Collection, Sequence
from typing import Literal, NamedTuple

from peer.home.storage.nodes import (
    IS_OUTDATED_SQL,
    NOT_RETRACTED_SQL,
    KnowledgeNode,
    NodeStore,
    build_round_robin_clause,
)
from soma_protocol import canonical
from soma_protocol.messages import Question
from soma_protocol.page import ALL, RESTRICTED

_IS_EVIDENCE_SQL = f"NOT {IS_OUTDATED_SQL.format('opinion')}"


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
        at: The time of the opinion in milliseconds, by its witness's clock.
        is_feedback: Whether an agent gave the opinion, rather than a person.
        is_outdated: Whether it is a dispute that only says that the fact has changed. It then
            counts against the item, but is no evidence about the author (KNOW-110).
    """

    author: str
    target: str
    kind: str
    link: str
    witness: str
    opinion: str
    received_day: int
    at: int
    is_feedback: bool
    is_outdated: bool = False

    @property
    def is_positive(self) -> bool:
        """Whether the opinion is an endorsement."""
        return self.link == "supports"

    @property
    def verdict(self) -> Literal["helped", "outdated", "wrong"]:
        """The opinion in the words of `peer knowledge rate`."""
        if self.is_positive:
            return "helped"
        return "outdated" if self.is_outdated else "wrong"


class KnowledgeStore(NodeStore):
    """The knowledge graph, with the queries for topics, questions and opinions."""

    def list_questions_for(self, address: str, max_nodes: int) -> list[KnowledgeNode]:
        """Return other peers' questions that are directed at an address, newest first.

        Up to `max_nodes` direct messages are returned, and as many questions that list the address
        in `preferred_peers`. Both are selected from all authors in round-robin order.
        """
        # A quoted address can only be a JSON value, because quotes inside a text are escaped.
        mentions_address = "audience <> ?1 AND instr(data, CAST('\"' || ?1 || '\"' AS BLOB)) > 0"
        nodes: dict[int, KnowledgeNode] = {}
        for condition in ("audience = ?1", mentions_address):
            newest = build_round_robin_clause(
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

    def count_insights_of(self, subject: str) -> int:
        """Count the insights with this topic, author address or `@cluster`."""
        where = "row_id IN (SELECT node_row_id FROM node_topic WHERE topic = ?)"
        if "@" in subject:
            where = "substr(author, instr(author, '@')) = ?" if subject[0] == "@" else "author = ?"
        sql = f"SELECT count(*) FROM node WHERE kind = 'insight' AND {where}"
        return self._db.read_int(sql, subject)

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

    def filter_local(
        self, ids: Collection[str], topic: str, cluster: str, agents: Collection[str]
    ) -> set[str]:
        """Return those of some items that stay in their cluster, or link to one that does.

        The insights of a repository stay. Links count at any depth.

        Args:
            ids: The ids of the items.
            topic: The topic with which an item stays.
            cluster: The local cluster. An item that an agent program wrote in it stays, unless it
                has the mark `is_exported`.
            agents: The full addresses of the members for all of whose items the same holds.
        """
        rows = self._db.read(
            "WITH RECURSIVE reached (origin, row_id) AS (SELECT id, row_id FROM node"
            " WHERE id IN (SELECT value FROM json_each(?4)) UNION SELECT origin, node.row_id"
            " FROM reached JOIN edge ON edge.source = reached.row_id JOIN node"
            " ON node.id = edge.target) SELECT origin FROM reached CROSS JOIN node"
            " ON node.row_id = reached.row_id WHERE"
            " EXISTS (SELECT 1 FROM node_topic WHERE topic = ?1 AND node_row_id = node.row_id)"
            " OR substr(author, -length(?2)) = ?2"
            " AND (author IN (SELECT value FROM json_each(?3))"
            """ OR instr(data, CAST('"agent":' AS BLOB)) > 0"""
            " AND json_extract(CAST(data AS TEXT), '$.agent') IS NOT NULL)"
            " AND json_extract(CAST(data AS TEXT), '$.is_exported') IS NOT 1"
            " OR kind = 'insight'"
            """ AND instr(data, CAST('"repository":' AS BLOB)) > 0"""
            " AND json_extract(CAST(data AS TEXT), '$.body.repository') IS NOT NULL",
            topic,
            f"@{cluster}",
            json.dumps(sorted(agents)),
            json.dumps(list(ids)),
        )
        return {item_id for (item_id,) in rows}

    def list_sources(self, author: str) -> list[str]:
        """Return the linked clusters from which bridges have forwarded an author's insights."""
        rows = self._db.read(
            "SELECT DISTINCT source FROM node CROSS JOIN forwarded_item USING (id)"
            " WHERE author = ? AND kind = 'insight'",
            author,
        )
        return [source for (source,) in rows]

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
        """Return other peers' unretracted ratings of an author's items, except `outdated`."""
        return self._select_opinions(f"target.author = ? AND {_IS_EVIDENCE_SQL}", author)

    def list_opinions_by(self, witness: str) -> list[OpinionRecord]:
        """Return a peer's unretracted ratings of others' items, except `outdated`, oldest first."""
        return self._select_opinions(
            "opinion.author = ? AND opinion.kind IN ('dispute', 'endorsement')"
            f" AND {_IS_EVIDENCE_SQL}",
            witness,
        )

    def list_recent_opinions_by(self, witness: str, max_opinions: int) -> list[OpinionRecord]:
        """Return the newest of the opinions that `list_opinions_by` returns, oldest first."""
        return self._select_opinions(
            "opinion.row_id IN (SELECT row_id FROM node WHERE author = ?"
            f" AND kind IN ('dispute', 'endorsement') AND NOT {IS_OUTDATED_SQL.format('node')}"
            " ORDER BY row_id DESC LIMIT ?)",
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
            f" AND NOT {IS_OUTDATED_SQL.format('own')}"
            " AND rating.link IN ('supports', 'refutes') AND prior.link IN ('supports', 'refutes')"
            f" AND other.author NOT IN (?1, target.author) AND {NOT_RETRACTED_SQL.format('other')}"
            " ORDER BY target.id, other.author, other.row_id",
            witness,
        )
        return [(row[0], row[1], bool(row[2])) for row in rows]

    def _select_opinions(self, where: str, *values: object) -> list[OpinionRecord]:
        rows = {}  # By the opinion's row id, because an erased item can arrive again.
        for table in ("node", "erased_node"):
            # The result can be arbitrarily large, so it is not cached.
            for row_id, *fields, is_feedback, is_outdated in self._db.read(
                "SELECT opinion.row_id, target.author, target.id, target.kind, edge.link,"
                " opinion.author, opinion.id, opinion.received_day, opinion.at,"
                # Quotes inside a text are escaped, so a text cannot match.
                """ instr(opinion.data, CAST('"auto":true' AS BLOB))"""
                """ OR instr(opinion.data, CAST('"agent":"' AS BLOB)),"""
                f" {IS_OUTDATED_SQL.format('opinion')}"
                f" FROM {table} AS target JOIN edge ON edge.target = target.id"
                " JOIN node AS opinion ON opinion.row_id = edge.source"
                f" WHERE ({where}) AND edge.link IN ('supports', 'refutes')"
                f" AND opinion.author <> target.author AND {NOT_RETRACTED_SQL.format('opinion')}",
                *values,
            ):
                rows[row_id] = OpinionRecord._make((*fields, bool(is_feedback), bool(is_outdated)))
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

    def list_public(
        self, after: int, max_nodes: int, *, with_restricted: bool = False
    ) -> list[KnowledgeNode]:
        """Return up to `max_nodes` published nodes with a row id above `after`, oldest first."""
        audiences = f"'{ALL}', '{RESTRICTED}'" if with_restricted else f"'{ALL}'"
        return self._select_nodes(
            f"row_id > ? AND audience IN ({audiences}) ORDER BY row_id LIMIT ?", after, max_nodes
        )

    def count_restricted_insights(self, authors: Sequence[str]) -> int:
        """Count the unretracted insights of some authors that have a restriction."""
        rows = self._db.read_batched(
            "SELECT count(*) FROM node WHERE author IN (:batch) AND kind = 'insight'"
            f" AND audience = '{RESTRICTED}' AND {NOT_RETRACTED_SQL.format('node')}",
            authors,
        )
        return sum(count for (count,) in rows)

    def list_restricted_insights(self) -> list[KnowledgeNode]:
        """Return the unretracted insights that have a restriction, oldest first."""
        return self._select_nodes(
            f"kind = 'insight' AND audience = '{RESTRICTED}' AND {NOT_RETRACTED_SQL.format('node')}"
            " ORDER BY row_id"
        )

    def count_insights(self, after: int, up_to: int) -> int:
        """Count the insights with a row id above `after` and at most `up_to`."""
        sql = "SELECT count(*) FROM node WHERE row_id > ? AND row_id <= ? AND kind = 'insight'"
        return self._db.read_int(sql, after, up_to)


def _is_addressed_to(node: KnowledgeNode, address: str) -> bool:
    body = node.item.body
    return isinstance(body, Question) and address in body.preferred_peers
