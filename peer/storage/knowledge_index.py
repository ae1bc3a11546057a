"""Finding what is known by its words: an index of FTS5 over the nodes, ranked by bm25.

Rules: whoever folds pays nothing, whoever recalls brings the index up to date first. What is typed
are plain words, and not all of them need to be found; words that stand nearly everywhere are left
out where rarer ones are there, because they cost much and tell little. English words are known by
their stems. Authors take turns, so that whoever says very much hides nothing of what others say.
Nodes leave the index when they are forgotten.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Any

from peer.storage.database import Database, Row
from peer.storage.tokenizer import extract_body_text
from soma_protocol import canonical
from soma_protocol.knowledge import separate_cjk
from soma_protocol.messages import Announcement, Answer, Insight, Question

# What can be recalled; opinions of it stand beside it.
SEARCHABLE_KINDS = (Insight.kind, Answer.kind, Question.kind, Announcement.kind)
# Places in the index that are looked at for one question: ranking takes 1 to 2 µs for each.
MAX_SCANNED_MATCHES = 3_000
HITS_PER_ROUND = 5  # of one author, before the next ones of others
MAX_SUPPORTED_CANDIDATES = 1_000  # of those that most others vouch for, on whatever
MAX_LOOKBACK_ROWS = (
    100_000  # numbers below those places in which others than the loudest are looked for
)
MAX_PREFILTERED_NODES = 5_000  # nodes that are told one by one, where a filter leaves no more
_BATCH = 500
_AUTHOR_BATCH = 100
_KINDS = ", ".join(map(repr, SEARCHABLE_KINDS))
_INDEX_EXISTS = "SELECT 1 FROM sqlite_master WHERE name = 'known_words'"
_MATCH_AMONG = (
    "known_words MATCH ? AND rowid BETWEEN ? AND ? AND +rowid IN (SELECT value FROM json_each(?))"
)
ScoredNode = tuple[int, float]  # number of a node, how well it fits
Progress = Callable[[int, int, str], None]


def _ignore_progress(done: int, total: int, label: str) -> None:
    """Nobody watches."""


class NodeFilter:
    """Which nodes count; what is None does not matter.

    `author` and `cluster` are full, `since` and `until` ms of their authors' clocks, `above` the
    number after which they came here; `muted` as in `peer.knowledge.muting`. `public` only keeps
    direct messages from filling the candidate pool; `peer.knowledge.visibility` decides access.
    """

    def __init__(
        self,
        *,
        kinds: Sequence[str] = (),
        topic: str | None = None,
        author: str | None = None,
        cluster: str | None = None,
        since_ms: int | None = None,
        until_ms: int | None = None,
        above: int | None = None,
        public: bool = False,
        muted: Sequence[str] = (),
    ) -> None:
        self._conditions: list[str] = []
        self.values: list[object] = []
        self.indexed = topic is not None or author is not None
        if kinds and set(kinds) != set(SEARCHABLE_KINDS):  # nothing else has words or vectors
            self._add(f"node.kind IN ({', '.join('?' * len(kinds))})", *kinds)
        if topic is not None:
            self._add("node.n IN (SELECT node FROM about WHERE topic = ?)", topic)
        if author is not None:
            self._add("node.author = ?", author)
        if cluster is not None:
            self._add("substr(node.author, instr(node.author, '@') + 1) = ?", cluster)
        if since_ms is not None:
            self._add("node.at >= ?", since_ms)
        if until_ms is not None:
            self._add("node.at < ?", until_ms)
        if above is not None:
            self._add("node.n > ?", above)
        if public:
            self._add("node.audience = 'all'")
        if muted:
            marks = ", ".join("?" * len(muted))
            self._add(
                f"node.author NOT IN ({marks})"
                f" AND substr(node.author, instr(node.author, '@')) NOT IN ({marks})"
                f" AND node.n NOT IN (SELECT node FROM about WHERE topic IN ({marks}))",
                *(*muted, *muted, *muted),
            )

    def _add(self, condition: str, *values: object) -> None:
        self._conditions.append(condition)
        self.values += values

    @property
    def is_empty(self) -> bool:
        """Whether everything that can be recalled counts."""
        return not self._conditions

    @property
    def sql(self) -> str:
        """A condition on `node`, beginning with AND where there is one."""
        return "".join(f" AND {part}" for part in self._conditions)


class KnowledgeIndex:
    """The table `known_words` (of FTS5), made when it is first needed."""

    def __init__(self, db: Database) -> None:
        self._db = db
        # What was last asked, and what came of it: it is asked twice in one answer.
        self._cached_terms: tuple[object, tuple[list[str], int]] = None, ([], 0)

    def search(
        self,
        words: Sequence[str],
        node_filter: NodeFilter,
        max_hits: int,
        *,
        min_relative_score: float = 0.0,
        reserved_for_supported: int = 0,
    ) -> list[int]:
        """Numbers of nodes in which some of the words stand, the most fitting first.

        Authors take turns of `turn_hits`. Those that fit less than `least` (0 to 1) times as well
        as the best are left out. So many places at the end are for those that most others vouch
        for, however well they fit: what many stand for is not hidden by how much others say.
        """
        scored = self._interleave_authors(
            self._rank_matches(words, node_filter), node_filter, max_hits
        )
        found = [n for n, score in scored if score >= min_relative_score * scored[0][1]]
        more = (
            self._search_supported(words, node_filter, reserved_for_supported)
            if reserved_for_supported
            else []
        )
        missing = [n for n in more if n not in set(found)]
        return [*found[: max_hits - len(missing)], *missing]

    def _search_supported(
        self, words: Sequence[str], node_filter: NodeFilter, max_hits: int
    ) -> list[int]:
        told, _ = self._select_terms(words)
        if not told:
            return []
        # The + keeps the search by words, as below.
        rows = self._db.read(
            "SELECT rowid FROM known_words WHERE known_words MATCH ? AND +rowid IN"
            " (SELECT n FROM node WHERE supporters > 0 ORDER BY supporters DESC, n DESC LIMIT ?)",
            *(" OR ".join(told), MAX_SUPPORTED_CANDIDATES),
        )
        passing = sorted(self._get_authors([row[0] for row in rows], node_filter))
        marks = ", ".join("?" * len(passing))
        best = self._db.read(
            f"SELECT n FROM node WHERE n IN ({marks}) ORDER BY supporters DESC, n DESC LIMIT ?",
            *(*passing, max_hits),
        )
        return [row[0] for row in best]

    def _rank_matches(self, words: Sequence[str], node_filter: NodeFilter) -> list[ScoredNode]:
        """Nodes with what bm25 says of each, the best first; not all of them pass the filter."""
        self.update()
        told, above = self._select_terms(words)
        if not told:
            return []
        few = self.prefilter(node_filter)
        if few is not None:
            return self._rank_candidates(few, told)
        ranked = self._db.read(  # `rank` is reckoned anew wherever it is named
            "SELECT rowid, -rank AS fits FROM known_words WHERE known_words MATCH ? AND rowid > ?"
            " ORDER BY fits DESC, rowid DESC",
            *(" OR ".join(told), above),
        )
        return self._add_other_authors(ranked, told, above) if above else ranked

    def _interleave_authors(
        self, ranked: Sequence[ScoredNode], node_filter: NodeFilter, max_hits: int
    ) -> list[ScoredNode]:
        """Of those that pass the best few of every author, then the next few, in the given order.

        Each author costs a page of the file, so none is looked up once the first turn is enough.
        """
        places: Counter[str] = Counter()
        turns: dict[int, list[ScoredNode]] = defaultdict(list)
        for start in range(0, len(ranked), _AUTHOR_BATCH):
            part = ranked[start : start + _AUTHOR_BATCH]
            authors = self._get_authors([n for n, _ in part], node_filter)
            for one in part:
                if (author := authors.get(one[0])) is not None:
                    turns[places[author] // HITS_PER_ROUND].append(one)
                    places[author] += 1
            if len(turns[0]) >= max_hits:
                break
        return [one for turn in sorted(turns) for one in turns[turn]][:max_hits]

    def _rank_candidates(self, candidates: frozenset[int], terms: Sequence[str]) -> list[Row]:
        """Those of these nodes in which one of the words stands, ranked; no other is ranked."""
        if not candidates:
            return []
        rows = self._db.read(
            f"SELECT rowid, -rank FROM known_words WHERE {_MATCH_AMONG}",
            " OR ".join(terms),
            *_encode_row_ids(candidates),
        )
        return sorted(rows, key=lambda one: (-one[1], -one[0]))

    def _add_other_authors(self, ranked: list[Row], terms: Sequence[str], above: int) -> list[Row]:
        """Where most of the newest are of one author also what others said before, ranked."""
        of_each = Counter(self._get_authors([one[0] for one in ranked], NodeFilter()).values())
        ((loudest, places),) = of_each.most_common(1) or [("", 0)]
        if 2 * places <= len(ranked):
            return ranked
        lowest = above - MAX_LOOKBACK_ROWS
        # The + keeps the search by words: a search by number would rank anew for each.
        others = self._db.read(
            "SELECT rowid, -rank FROM known_words WHERE known_words MATCH ?"
            " AND rowid BETWEEN ? AND ? AND +rowid NOT IN"
            " (SELECT n FROM node WHERE author = ? AND n BETWEEN ? AND ?)"
            " ORDER BY rowid DESC LIMIT ?",
            *(" OR ".join(terms), lowest, above, loudest, lowest, above, MAX_SCANNED_MATCHES),
        )
        return sorted([*ranked, *others], key=lambda one: (-one[1], -one[0]))

    def prefilter(self, node_filter: NodeFilter) -> frozenset[int] | None:
        """Numbers of all nodes that pass, where an index tells that they are few; else None."""
        if not node_filter.indexed:
            return None
        rows = self._db.read(
            f"SELECT node.n FROM node WHERE 1{node_filter.sql} LIMIT ?",
            *node_filter.values,
            MAX_PREFILTERED_NODES + 1,
        )
        return frozenset(row[0] for row in rows) if len(rows) <= MAX_PREFILTERED_NODES else None

    def get_matched_words(
        self, words: Sequence[str], row_ids: Sequence[int]
    ) -> dict[int, list[str]]:
        """By which of these words each of these nodes is found, in their order."""
        self.update()
        found: dict[int, list[str]] = {n: [] for n in row_ids}
        told = set(self._select_terms(words)[0]) if row_ids else ()
        for word in dict.fromkeys(words):
            if _quote_term(word) not in told:
                continue
            rows = self._db.read(
                f"SELECT rowid FROM known_words WHERE {_MATCH_AMONG}",
                _quote_term(word),
                *_encode_row_ids(row_ids),
            )
            for (n,) in rows:
                found[n].append(word)
        return found

    def list_newest(self, node_filter: NodeFilter, max_hits: int) -> list[int]:
        """Numbers of the newest nodes."""
        return self._list_row_ids(node_filter, "DESC", max_hits)

    def list_oldest(self, node_filter: NodeFilter, max_hits: int) -> list[int]:
        """Numbers of nodes in the order in which they came."""
        return self._list_row_ids(node_filter, "ASC", max_hits)

    def count(self, node_filter: NodeFilter) -> int:
        """How many nodes fit."""
        row = self._db.read_one(
            f"SELECT count(*) FROM node WHERE node.kind IN ({_KINDS}){node_filter.sql}",
            *node_filter.values,
        )
        return 0 if row is None else int(row[0])

    def _list_row_ids(self, node_filter: NodeFilter, order: str, max_hits: int) -> list[int]:
        rows = self._db.read(
            f"SELECT node.n FROM node WHERE node.kind IN ({_KINDS}){node_filter.sql}"
            f" ORDER BY node.n {order} LIMIT ?",
            *(*node_filter.values, max_hits),
        )
        return [row[0] for row in rows]

    def update(self, progress: Progress = _ignore_progress) -> None:
        """Bring the index up to date with the nodes that there are."""
        self._create_table()
        while self._list_unindexed(1):
            with self._db.atomic():
                # Read in here: what another process erased meanwhile must not come back.
                rows = self._list_unindexed(_BATCH)
                texts = [(n, _extract_index_text(data)) for n, data in rows]
                # The last of them says how far this is, with or without words.
                self._db.write_many(
                    "INSERT INTO known_words (rowid, text) VALUES (?, ?)",
                    [one for one in texts if one[1] or one == texts[-1]],
                )
            if rows:
                progress(rows[-1][0], rows[-1][0], "items indexed")

    def _list_unindexed(self, max_rows: int) -> list[Row]:
        """Nodes that are not in the index yet, the oldest first."""
        return self._db.read(
            "SELECT n, data FROM node WHERE n > (SELECT coalesce(max(id), 0)"
            " FROM known_words_docsize) ORDER BY n LIMIT ?",
            max_rows,
        )

    def _select_terms(self, words: Sequence[str]) -> tuple[list[str], int]:
        """The words as FTS5 takes them, rarest first, as many as one question may look at.

        Where even the rarest stands in more, only the newest of them are looked at: those whose
        number is above the second value.
        """
        asked = (tuple(words), self._db.get_change_stamp("known_words"))
        if self._cached_terms[0] == asked:
            return self._cached_terms[1]
        counted = []
        for word in dict.fromkeys(words):
            row = self._db.read_one(
                "SELECT count(*) FROM (SELECT 1 FROM known_words WHERE known_words"
                " MATCH ? LIMIT ?)",
                _quote_term(word),
                MAX_SCANNED_MATCHES,
            )
            assert row is not None
            counted.append((int(row[0]), _quote_term(word)))
        told = list[str]()
        places = 0
        for count, quoted in sorted(counted):
            if told and places + count > MAX_SCANNED_MATCHES:
                break
            told += [quoted] if count else []
            places += count
        row = None
        if places >= MAX_SCANNED_MATCHES:
            row = self._db.read_one(
                "SELECT rowid FROM known_words WHERE known_words MATCH ?"
                " ORDER BY rowid DESC LIMIT 1 OFFSET ?",
                *(" OR ".join(told), MAX_SCANNED_MATCHES),
            )
        self._cached_terms = asked, (told, 0 if row is None else int(row[0]))
        return self._cached_terms[1]

    def _get_authors(self, row_ids: Sequence[int], node_filter: NodeFilter) -> dict[int, str]:
        """Who said those of these nodes that pass."""
        found: dict[int, str] = {}
        for start in range(0, len(row_ids), _BATCH):
            part = row_ids[start : start + _BATCH]
            marks = ", ".join("?" * len(part))
            found.update(
                self._db.read(
                    f"SELECT node.n, node.author FROM node WHERE node.n IN ({marks}){node_filter.sql}",
                    *(*part, *node_filter.values),
                )
            )
        return found

    def _create_table(self) -> None:
        if self._db.read_one(_INDEX_EXISTS) is not None:
            return
        self._db.require_full_text_search()
        with self._db.atomic():
            self._db.write(
                "CREATE VIRTUAL TABLE IF NOT EXISTS known_words USING fts5(text, content = '',"
                " tokenize = 'porter unicode61 remove_diacritics 2')"
            )


def remove_from_index(db: Database, row_id: int, data: bytes) -> None:
    """A node has no words any more; `data` is as it was. Inside a transaction."""
    if db.read_one(_INDEX_EXISTS) is not None and db.read_one(
        "SELECT 1 FROM known_words_docsize WHERE id = ?", row_id
    ):
        db.write(
            "INSERT INTO known_words (known_words, rowid, text) VALUES ('delete', ?, ?)",
            *(row_id, _extract_index_text(data)),
        )


def _encode_row_ids(row_ids: Collection[int]) -> tuple[int, int, str]:
    """Nodes as `_AMONG` takes them."""
    return min(row_ids), max(row_ids), canonical.encode(sorted(row_ids)).decode()


def _quote_term(word: str) -> str:
    """A word as FTS5 takes it: whatever stands in quotes is no syntax."""
    return '"' + separate_cjk(word.replace('"', " ")).strip() + '"'


def _extract_index_text(data: bytes) -> str:
    value: dict[str, Any] = canonical.decode(data)
    return (
        separate_cjk(extract_body_text(value.get("body")))
        if value["kind"] in SEARCHABLE_KINDS
        else ""
    )
