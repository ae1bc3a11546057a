"""Full-text search over the knowledge graph, using SQLite FTS5 and BM25 ranking.

The index is updated lazily before a search, so storing an item costs nothing. A query is a list of
plain words, any of which may match; English words are stemmed. Very common words are dropped if the
query has rarer ones, because they are expensive and add little. Places are reserved for further
authors, so that a prolific one cannot crowd them out. Deleted nodes are removed from the index.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from peer.home.storage.database import Row, Store
from peer.home.storage.nodes import (
    INDEX_EXISTS_SQL,
    IS_STALE_COPY_SQL,
    IS_WITHDRAWN_SQL,
    SEARCHABLE_KINDS,
    extract_index_text,
)
from peer.knowledge.storage.tokenizer import STEMMING_TOKENIZER
from soma_protocol import canonical
from soma_protocol.records import NamedTuple

# The matches ranked per query. Ranking takes 1 to 2 µs for each.
MAX_SCANNED_MATCHES = 2_000
MAX_COUNTED_MATCHES = 2_000  # A word with more matches counts as having this many.
_MAX_COUNTED_PER_QUERY = 40_000  # Shared by its words; larger counts are extrapolated.
_MAX_COUNTED_NODES = 10_000
_SAMPLED_MATCHES = 200  # Enough to tell whether one author dominates the matches.
MAX_ENDORSED_CANDIDATES = 1_000  # The most endorsed nodes across all topics.
MAX_ENDORSED_MATCHES = 5
RESERVED_PLACE_INTERVAL = 5  # Every fifth place is for an author that is not shown yet.
MAX_LOOKBACK_ROWS = 100_000  # How far back to look for other authors if one dominates the matches.
MAX_PREFILTERED_NODES = 5_000  # A filter that leaves no more is applied before the search.
_BATCH = 500
_AUTHOR_BATCH = 100
_KINDS = ", ".join(map(repr, SEARCHABLE_KINDS))
_MATCH_AMONG = (
    "knowledge_fts MATCH ? AND rowid BETWEEN ? AND ? AND +rowid IN (SELECT value FROM json_each(?))"
)
ScoredNode = tuple[int, float]  # A node's row id and its relevance.
Progress = Callable[[int, int, str], None]


def _ignore_progress(done: int, total: int, label: str) -> None:
    """Discard a progress update."""


class NodeFilter:
    """A SQL condition that restricts a search of the knowledge graph.

    Attributes:
        values: The parameters to bind to `sql`.
        indexed: Whether a database index can enumerate the matching nodes.
    """

    def __init__(
        self,
        *,
        kinds: Sequence[str] = (),
        topic: str | None = None,
        author: str | None = None,
        since_ms: int | None = None,
        public: bool = False,
        muted: Sequence[str] = (),
    ) -> None:
        """Combine the given conditions. Omitted ones match every node.

        Args:
            kinds: The item kinds to include.
            topic: A topic that the node must have.
            author: The author's full address.
            since_ms: The earliest time of writing, by the author's clock.
            public: Keeps direct messages from filling the candidate pool. Access is decided by
                `peer.knowledge.insights.visibility`, not by this.
            muted: The authors, clusters and topics to exclude; see `peer.trust.governance.muting`.
        """
        self._conditions: list[str] = []
        self.values: list[object] = []
        self.indexed = topic is not None or author is not None
        if kinds and set(kinds) != set(SEARCHABLE_KINDS):  # Other kinds are never indexed.
            self._add(f"node.kind IN ({', '.join('?' * len(kinds))})", *kinds)
        if topic is not None:
            self._add("node.row_id IN (SELECT node_row_id FROM node_topic WHERE topic = ?)", topic)
        if author is not None:
            self._add("node.author = ?", author)
        if since_ms is not None:
            self._add("node.at >= ?", since_ms)
        if public:
            self._add("node.audience IN ('all', 'restricted')")
        if muted:
            placeholders = ", ".join("?" * len(muted))
            self._add(
                f"node.author NOT IN ({placeholders}) AND substr(node.author, instr(node.author,"
                f" '@')) NOT IN ({placeholders}) AND node.row_id NOT IN (SELECT node_row_id"
                f" FROM node_topic WHERE topic IN ({placeholders}))",
                *muted,
                *muted,
                *muted,
            )

    def restrict_scope(self, field: str, names: Collection[str]) -> None:
        """Exclude the insights whose `repository` or `squad` is set and is not one of `names`."""
        value = f"json_extract(CAST(node.data AS TEXT), '$.body.{field}')"
        placeholders = ", ".join("?" * (len(names) + 1))
        self._add(f"coalesce({value}, '') IN ({placeholders})", "", *names)

    def restrict_to_backed(self, addresses: Collection[str]) -> None:
        """Exclude the nodes that none of these peers wrote or endorsed."""
        encoded = canonical.encode(sorted(addresses)).decode()
        self._add(
            "(+node.author IN (SELECT value FROM json_each(?)) OR EXISTS (SELECT 1 FROM endorsement"
            " WHERE target = node.id AND +endorsement.author IN (SELECT value FROM json_each(?))))",
            encoded,
            encoded,
        )

    def restrict_to_new(self, row_id: int) -> None:
        """Keep only the nodes that arrived after the one with this row id."""
        self._add("node.row_id > ?", row_id)

    def restrict_to_learned(self) -> None:
        """Keep only the items from an agent's session, task or memory file."""
        # Quotation marks within a text are escaped, so only fields can match.
        fields = (b'"agent":"', b'"task":"', b'"is_agent_memory":true')
        self._add("(instr(data, ?) OR instr(data, ?) OR instr(data, ?))", *fields)

    def restrict_to_words(self, words: Iterable[str]) -> None:
        """Keep only the nodes that contain any of some words. The index must be up to date."""
        matches = "SELECT rowid FROM knowledge_fts WHERE knowledge_fts MATCH ?"
        self._add(f"node.row_id IN ({matches})", _match_any(words))

    def restrict_to_ids(self, ids: Iterable[str]) -> None:
        """Keep only the nodes with these item ids."""
        self._add("node.id IN (SELECT value FROM json_each(?))", json.dumps(list(ids)))

    def exclude_ids(self, ids: Iterable[str]) -> None:
        """Exclude the nodes with these item ids."""
        self._add("node.id NOT IN (SELECT value FROM json_each(?))", json.dumps(list(ids)))

    def exclude_mail(self) -> None:
        """Exclude the direct messages, except the answers to published questions."""
        self._add(
            "(node.audience IN ('all', 'restricted') OR node.kind = 'answer' AND EXISTS (SELECT 1"
            " FROM node AS parent WHERE parent.id"
            " IN (json_extract(CAST(node.data AS TEXT), '$.re'),"
            " json_extract(CAST(node.data AS TEXT), '$.thread')) AND +parent.kind = 'question'"
            " AND parent.audience = 'all'))"
        )

    def exclude_withdrawn(self) -> None:
        """Exclude the nodes that their authors retracted or superseded, and the copies of those."""
        self._add(f"NOT {IS_WITHDRAWN_SQL.format('node')} AND NOT {IS_STALE_COPY_SQL}")

    def _add(self, condition: str, *values: object) -> None:
        self._conditions.append(condition)
        self.values += values

    @property
    def sql(self) -> str:
        """The condition on the table `node`, starting with AND unless it is empty."""
        return "".join(f" AND {condition}" for condition in self._conditions)


class Corpus(NamedTuple):
    """The insights among which the frequencies of words are measured.

    Attributes:
        size: Their approximate number.
        sql: A condition on `knowledge_fts` that selects them, starting with AND.
        values: The parameters to bind to `sql`.
    """

    size: int
    sql: str
    values: tuple[str, ...] = ()


class KnowledgeIndex(Store):
    """The full-text index of the knowledge graph, in the lazily created table `knowledge_fts`."""

    def search(
        self, words: Sequence[str], node_filter: NodeFilter, max_hits: int
    ) -> dict[int, float]:
        """Find the nodes that contain any of the words.

        Args:
            words: The words to look for.
            node_filter: The nodes to consider.
            max_hits: The maximum number of results. If there are more matches, a fifth of the
                places is reserved for the best match of each author that would be left out.

        Returns:
            The BM25 score by row id, best first.
        """
        return self._select_hits(self._rank_matches(words, node_filter), node_filter, max_hits)

    def list_postings(
        self, words: Sequence[str], node_filter: NodeFilter, authors: Collection[str] = ()
    ) -> tuple[dict[str, set[int]], bool]:
        """Find the nodes that contain each word. Very common words are dropped for rarer ones.

        Args:
            words: The words to look for.
            node_filter: The nodes that matter most if all words are common. It is not enforced.
            authors: If any, only their insights are found.

        Returns:
            The row ids by word, and whether nothing was left out.
        """
        self.update()
        if authors:
            postings = {word: self._list_row_ids_of(word, authors) for word in words}
            return postings, all(len(ids) < MAX_SCANNED_MATCHES for ids in postings.values())
        counts = {word: count for word in words if (count := self.count_matches(word))}
        rare = [word for word, count in counts.items() if count < MAX_SCANNED_MATCHES]
        sql = "SELECT json_group_array(rowid) FROM knowledge_fts WHERE knowledge_fts MATCH ?"
        postings = {word: self._read_row_ids(sql, _quote_term(word)) for word in rare}
        if counts and not rare:
            word = min(counts)
            postings[word] = {row_id for row_id, _ in self._rank_matches([word], node_filter)}
        return postings, len(rare) == len(counts)

    def _list_row_ids_of(self, word: str, authors: Collection[str]) -> set[int]:
        return self._read_row_ids(
            "SELECT json_group_array(row_id) FROM (SELECT node.row_id FROM knowledge_fts"
            " CROSS JOIN node ON node.row_id = knowledge_fts.rowid WHERE knowledge_fts MATCH ?"
            " AND +node.kind = 'insight' AND +node.author IN (SELECT value FROM json_each(?))"
            " ORDER BY knowledge_fts.rowid DESC LIMIT ?)",
            _quote_term(word),
            json.dumps(sorted(authors)),
            MAX_SCANNED_MATCHES,
        )

    def _read_row_ids(self, sql: str, *values: object) -> set[int]:
        return set(json.loads(self._db.read(sql, *values)[0][0]))

    def describe_matches(
        self, row_ids: Sequence[int], node_filter: NodeFilter
    ) -> list[tuple[int, str, int]]:
        """Return the row id, author and number of words of those nodes that pass a filter."""
        rows = self._db.read_batched(
            "SELECT node.row_id, node.author, size.sz FROM knowledge_fts_docsize AS size"
            f" CROSS JOIN node ON node.row_id = size.id WHERE 1{node_filter.sql}"
            " AND size.id IN (:batch)",
            row_ids,
            *node_filter.values,
        )
        return [(row_id, author, _decode_varint(size)) for row_id, author, size in rows]

    def search_insights(
        self, frequencies: Mapping[str, int], corpus: Corpus, node_filter: NodeFilter, max_hits: int
    ) -> list[int]:
        """Find insights by the rarest of some words, and rank them by all of the words.

        Args:
            frequencies: The words, with their counts from `count_insights_with`.
            corpus: The insights to search. No other item can displace a match.
            node_filter: Further conditions.
            max_hits: As for `search`. If it is reached, a few well-endorsed matches are added.

        Returns:
            The row ids, best first.
        """
        words = _select_rarest_words(frequencies)
        if not words:
            return []
        query = _match_any(words)
        if len(words) < len(frequencies):
            query = f"({query}) AND ({_match_any(frequencies)})"
        newest = self._db.read(
            f"SELECT rowid, -rank FROM knowledge_fts WHERE knowledge_fts MATCH ?{corpus.sql}"
            " ORDER BY rowid DESC LIMIT ?",
            query,
            *corpus.values,
            MAX_SCANNED_MATCHES,
        )
        ranked = sorted(newest, key=lambda row: -row[1])
        if len(newest) == MAX_SCANNED_MATCHES:
            ranked = self._add_other_authors(ranked, [query], newest[-1][0] - 1)
        row_ids = list(self._select_hits(ranked, node_filter, max_hits))
        if len(row_ids) == max_hits:
            row_ids += self.search_endorsed(words, node_filter, MAX_ENDORSED_MATCHES)
        return row_ids

    def _select_hits(
        self, ranked: Sequence[ScoredNode], node_filter: NodeFilter, max_hits: int
    ) -> dict[int, float]:
        """Return the best matches that pass a filter, with places reserved for further authors."""
        reserved = max_hits // RESERVED_PLACE_INTERVAL
        hits: list[ScoredNode] = []
        other_hits: list[ScoredNode] = []
        shown_authors = set[str]()
        for hit, author in self._iter_with_authors(ranked, node_filter):
            is_new_author = author not in shown_authors
            shown_authors.add(author)
            if len(hits) < max_hits - reserved or is_new_author:
                hits.append(hit)
            elif len(other_hits) < reserved:
                other_hits.append(hit)
            # Looking up an author costs a disk page, so stop once there is no flood to get past.
            is_full = len(hits) + len(other_hits) >= max_hits
            if len(hits) >= max_hits or (is_full and len(shown_authors) > reserved):
                break
        return dict(sorted([*hits, *other_hits][:max_hits], key=lambda hit: (-hit[1], -hit[0])))

    def search_endorsed(
        self, words: Sequence[str], node_filter: NodeFilter, max_hits: int
    ) -> list[int]:
        """Return the row ids of the most endorsed matches, which no flood can displace."""
        self.update()
        if not words:
            return []
        # The + makes SQLite search by words; see `_add_other_authors`.
        rows = self._db.read(
            "SELECT node.row_id FROM node WHERE node.row_id IN (SELECT rowid FROM knowledge_fts"
            " WHERE knowledge_fts MATCH ? AND +rowid IN (SELECT row_id FROM node"
            " WHERE supporter_count > 0 ORDER BY supporter_count DESC, row_id DESC"
            f" LIMIT ?)){node_filter.sql} ORDER BY +node.supporter_count DESC, node.row_id DESC"
            " LIMIT ?",
            _match_any(words),
            MAX_ENDORSED_CANDIDATES,
            *node_filter.values,
            max_hits,
        )
        return [row[0] for row in rows]

    def select_corpus(self, backers: Collection[str]) -> Corpus:
        """Select the insights that any of these peers wrote or endorsed.

        Questions and untrusted peers' insights are excluded, so they cannot make a word common.
        """
        other_kinds = f"SELECT row_id FROM node WHERE kind <> 'insight' AND kind IN ({_KINDS})"
        sql = f" AND +rowid NOT IN ({other_kinds})"
        total = self.count_insights()
        if not (outsiders := self._list_authors().difference(backers)):
            return Corpus(total, sql)
        encoded_backers = canonical.encode(sorted(backers)).decode()
        encoded_outsiders = canonical.encode(sorted(outsiders)).decode()
        is_listed = "author IN (SELECT value FROM json_each(?))"
        [(excluded,)] = self._db.read(
            f"SELECT (SELECT count(*) FROM node WHERE {is_listed})"
            f" - (SELECT count(*) FROM node WHERE kind <> 'insight' AND +{is_listed})",
            encoded_outsiders,
            encoded_outsiders,
        )
        # SQLite builds a temporary index of the listed nodes, so the smaller group is listed.
        operator, authors = (
            ("IN", encoded_backers) if 2 * excluded > total else ("NOT IN", encoded_outsiders)
        )
        sql += (
            f" AND (+rowid {operator} (SELECT row_id FROM node WHERE {is_listed}) OR +rowid IN"
            " (SELECT row_id FROM endorsement CROSS JOIN node ON id = target"
            f" WHERE endorsement.{is_listed}))"
        )
        return Corpus(total - excluded, sql, (authors, encoded_backers))

    def _list_authors(self) -> set[str]:
        """Return the authors of all nodes, with one index lookup for each."""
        rows = self._db.read(
            "WITH RECURSIVE authors (address) AS (SELECT min(author) FROM node UNION ALL"
            " SELECT (SELECT min(author) FROM node WHERE author > address) FROM authors"
            " WHERE address IS NOT NULL) SELECT address FROM authors WHERE address IS NOT NULL"
        )
        return {address for (address,) in rows}

    def count_insights_with(self, words: Sequence[str], corpus: Corpus) -> dict[str, int]:
        """Count the insights of a corpus that contain each word, up to `MAX_COUNTED_MATCHES`.

        If there are many words, the count of a common one is estimated from its oldest matches.
        """
        self.update()
        sample_size = min(_MAX_COUNTED_PER_QUERY // (len(words) or 1) + 1, MAX_COUNTED_MATCHES)
        rows = self._db.read(
            "SELECT key, (SELECT CASE WHEN count(*) < ? THEN count(*) ELSE max(count(*),"
            " min(count(*) * (SELECT max(row_id) FROM node) / max(row_id), ?)) END FROM"
            " (SELECT rowid AS row_id FROM knowledge_fts"
            f" WHERE knowledge_fts MATCH word.value{corpus.sql} LIMIT ?))"
            " FROM json_each(?) AS word",
            sample_size,
            min(corpus.size, MAX_COUNTED_MATCHES),
            *corpus.values,
            sample_size,
            canonical.encode(list(map(_quote_term, words))).decode(),
        )
        return {words[position]: count for position, count in rows}

    def count_insights(self) -> int:
        """Count all insights, using only indexes. In a large home, deleted items count too."""
        rows = self._db.read_cached(
            "SELECT CASE WHEN EXISTS (SELECT row_id FROM node LIMIT 1 OFFSET ?)"
            " THEN (SELECT max(row_id) FROM node) ELSE (SELECT count(*) FROM node) END"
            " - (SELECT count(*) FROM node WHERE kind <> 'insight')",
            _MAX_COUNTED_NODES,
        )
        return int(rows[0][0])

    def _rank_matches(self, words: Sequence[str], node_filter: NodeFilter) -> list[ScoredNode]:
        """Return the matches with their BM25 scores, best first. Some may not pass the filter."""
        self.update()
        terms, above = self._select_terms(words)
        if not terms:
            return []
        candidates = self.prefilter(node_filter)
        if candidates is not None:
            return self._rank_candidates(candidates, terms)
        ranked = self._db.read(  # `rank` is recomputed at every mention.
            "SELECT rowid, -rank AS score FROM knowledge_fts WHERE knowledge_fts MATCH ?"
            " AND rowid > ? ORDER BY score DESC, rowid DESC",
            " OR ".join(terms),
            above,
        )
        return self._add_other_authors(ranked, terms, above) if above else ranked

    def _iter_with_authors(
        self, ranked: Sequence[ScoredNode], node_filter: NodeFilter
    ) -> Iterator[tuple[ScoredNode, str]]:
        """Yield the ranked nodes that pass a filter, each with its author."""
        for start in range(0, len(ranked), _AUTHOR_BATCH):
            batch = ranked[start : start + _AUTHOR_BATCH]
            authors = self._get_authors([row_id for row_id, _ in batch], node_filter)
            yield from ((hit, authors[hit[0]]) for hit in batch if hit[0] in authors)

    def _rank_candidates(self, candidates: frozenset[int], terms: Sequence[str]) -> list[Row]:
        """Rank only those of the candidate nodes that contain a term."""
        if not candidates:
            return []
        rows = self._db.read(
            f"SELECT rowid, -rank FROM knowledge_fts WHERE {_MATCH_AMONG}",
            " OR ".join(terms),
            *_encode_row_ids(candidates),
        )
        return sorted(rows, key=lambda row: (-row[1], -row[0]))

    def _add_other_authors(self, ranked: list[Row], terms: Sequence[str], above: int) -> list[Row]:
        """Add older matches from other authors if one author has most of the newest matches."""
        sample = [row[0] for row in ranked[:: max(len(ranked) // _SAMPLED_MATCHES, 1)]]
        hits_by_author = Counter(self._get_authors(sample, NodeFilter()).values())
        ((top_author, top_count),) = hits_by_author.most_common(1) or [("", 0)]
        if 2 * top_count <= len(sample):
            return ranked
        lowest = above - MAX_LOOKBACK_ROWS
        # The + makes SQLite search by words. A search by row id would rank again for each row.
        others = self._db.read(
            "SELECT rowid, -rank FROM knowledge_fts WHERE knowledge_fts MATCH ?"
            " AND rowid BETWEEN ? AND ? AND +rowid NOT IN"
            " (SELECT row_id FROM node WHERE author = ? AND row_id BETWEEN ? AND ?)"
            " ORDER BY rowid DESC LIMIT ?",
            " OR ".join(terms),
            lowest,
            above,
            top_author,
            lowest,
            above,
            MAX_SCANNED_MATCHES,
        )
        return sorted([*ranked, *others], key=lambda row: (-row[1], -row[0]))

    def prefilter(self, node_filter: NodeFilter) -> frozenset[int] | None:
        """Return all row ids that pass a filter, or None if they are many or slow to enumerate."""
        if not node_filter.indexed:
            return None
        rows = self._db.read(
            f"SELECT node.row_id FROM node WHERE 1{node_filter.sql} LIMIT ?",
            *node_filter.values,
            MAX_PREFILTERED_NODES + 1,
        )
        return frozenset(row[0] for row in rows) if len(rows) <= MAX_PREFILTERED_NODES else None

    def filter_row_ids(self, row_ids: Sequence[int], node_filter: NodeFilter) -> list[int]:
        """Return those of the row ids that pass a filter."""
        return list(self._get_authors(row_ids, node_filter))

    def filter_ids(self, ids: Sequence[str], node_filter: NodeFilter) -> list[str]:
        """Return those of some item ids that pass a filter, in the same order."""
        sql = f"SELECT node.id FROM node WHERE 1{node_filter.sql} AND node.id IN (:batch)"
        passed = {row[0] for row in self._db.read_batched(sql, ids, *node_filter.values)}
        return [id for id in ids if id in passed]

    def list_newest(self, node_filter: NodeFilter, max_hits: int, offset: int = 0) -> list[int]:
        """Return the row ids of the searchable nodes that pass a filter, newest first."""
        rows = self._db.read(
            f"SELECT node.row_id FROM node WHERE node.kind IN ({_KINDS}){node_filter.sql}"
            " ORDER BY node.row_id DESC LIMIT ? OFFSET ?",
            *node_filter.values,
            max_hits,
            offset,
        )
        return [row[0] for row in rows]

    def list_supported_and_newest(self, node_filter: NodeFilter, max_each: int) -> list[int]:
        """Return the row ids of the most endorsed and of the newest nodes that pass a filter."""
        rows = self._db.read(
            f"SELECT node.row_id FROM node WHERE node.supporter_count > 0{node_filter.sql}"
            " ORDER BY node.supporter_count DESC, node.row_id DESC LIMIT ?",
            *node_filter.values,
            max_each,
        )
        return [*(row[0] for row in rows), *self.list_newest(node_filter, max_each)]

    def list_newest_by_origin(self, node_filter: NodeFilter, max_each: int) -> list[int]:
        """Return the row ids of the newest insights of each origin that pass a filter.

        The origins are the combinations of written by an agent, imported, marked `always` and
        limited to paths. However many notes of one origin arrive, they displace no other.
        """
        # Quotes inside a text are escaped, so a text cannot match.
        auto, agent, *others = (
            f"instr(node.data, CAST('{field}' AS BLOB)) > 0"
            for field in ('"auto":true', '"agent":"', '"source":{', '"always":true', '"paths":["')
        )
        rows = self._db.read(
            "SELECT row_id FROM (SELECT node.row_id, row_number() OVER (PARTITION BY"
            f" {auto} OR {agent}, {', '.join(others)} ORDER BY node.row_id DESC) AS place"
            f" FROM node WHERE 1{node_filter.sql}) WHERE place <= ?",
            *node_filter.values,
            max_each,
        )
        return [row[0] for row in rows]

    def count(self, node_filter: NodeFilter) -> int:
        """Count the searchable nodes that pass a filter."""
        return self._db.read_int(
            f"SELECT count(*) FROM node WHERE node.kind IN ({_KINDS}){node_filter.sql}",
            *node_filter.values,
        )

    def update(self, progress: Progress = _ignore_progress) -> None:
        """Index all nodes that were added since the last update."""
        self._create_table()
        while self._list_unindexed(1):
            with self._db.atomic():
                # Read inside the transaction, so that text erased by another process is not
                # indexed.
                rows = self._list_unindexed(_BATCH)
                texts = [(row_id, extract_index_text(data)) for row_id, data in rows]
                # The last row marks the progress, so it is inserted even if it has no text.
                self._db.write_many(
                    "INSERT INTO knowledge_fts (rowid, text) VALUES (?, ?)",
                    [entry for entry in texts if entry[1] or entry == texts[-1]],
                )
            if rows:
                progress(rows[-1][0], rows[-1][0], "items indexed")

    def _list_unindexed(self, max_rows: int) -> list[Row]:
        """Return the nodes that are not indexed yet, oldest first."""
        return self._db.read(
            "SELECT row_id, data FROM node WHERE row_id > (SELECT coalesce(max(id), 0)"
            " FROM knowledge_fts_docsize) ORDER BY row_id LIMIT ?",
            max_rows,
        )

    def _select_terms(self, words: Sequence[str]) -> tuple[list[str], int]:
        """Choose the query terms, rarest first, within the limit on scanned matches.

        Returns:
            The quoted terms, and a row id above which to search. It is 0 unless even the rarest
            term has too many matches.
        """
        counts = {word: self.count_matches(word) for word in words}
        rarest = _select_rarest_words(counts)
        terms = list(map(_quote_term, rarest))
        rows = []
        if sum(counts[word] for word in rarest) >= MAX_SCANNED_MATCHES:
            rows = self._db.read_cached(
                "SELECT rowid FROM knowledge_fts WHERE knowledge_fts MATCH ?"
                " ORDER BY rowid DESC LIMIT 1 OFFSET ?",
                " OR ".join(terms),
                MAX_SCANNED_MATCHES,
            )
        return terms, int(rows[0][0]) if rows else 0

    def count_matches(self, word: str) -> int:
        """Count the indexed nodes with a word, up to `MAX_SCANNED_MATCHES`. Call `update` first."""
        # Common words take longest to count, and recur in a series of searches.
        [(count,)] = self._db.read_cached(
            "SELECT count(*) FROM (SELECT 1 FROM knowledge_fts WHERE knowledge_fts"
            " MATCH ? LIMIT ?)",
            _quote_term(word),
            MAX_SCANNED_MATCHES,
        )
        return int(count)

    def _get_authors(self, row_ids: Sequence[int], node_filter: NodeFilter) -> dict[int, str]:
        """Return the authors of those nodes that pass a filter, by row id."""
        sql = f"SELECT node.row_id, node.author FROM node WHERE 1{node_filter.sql}"
        sql += " AND node.row_id IN (:batch)"
        return dict(self._db.read_batched(sql, row_ids, *node_filter.values))

    def _create_table(self) -> None:
        if self._db.read_one(INDEX_EXISTS_SQL) is not None:
            return
        self._db.require_full_text_search()
        with self._db.atomic():
            self._db.write(
                "CREATE VIRTUAL TABLE IF NOT EXISTS knowledge_fts USING fts5(text, content = '',"
                f" tokenize = '{STEMMING_TOKENIZER}')"
            )


def _decode_varint(data: bytes) -> int:
    """Decode one of SQLite's variable-length integers, which have seven bits in each byte."""
    value = 0
    for byte in data:
        value = value << 7 | byte & 0x7F
    return value


def _encode_row_ids(row_ids: Collection[int]) -> tuple[int, int, str]:
    """Return row ids as the parameters of `_MATCH_AMONG`."""
    return min(row_ids), max(row_ids), canonical.encode(sorted(row_ids)).decode()


def _select_rarest_words(counts: Mapping[str, int]) -> list[str]:
    """Return the rarest word that has matches, and as many others as can be ranked in time."""
    words = list[str]()
    match_count = 0
    for count, word in sorted((count, word) for word, count in counts.items() if count):
        match_count += count
        if words and match_count > MAX_SCANNED_MATCHES:
            break
        words.append(word)
    return words


def _match_any(words: Iterable[str]) -> str:
    return " OR ".join(map(_quote_term, words))


def _quote_term(word: str) -> str:
    """Quote a word so that FTS5 does not treat it as query syntax."""
    return '"' + word.replace('"', " ") + '"'
