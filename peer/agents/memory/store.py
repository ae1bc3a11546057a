"""The full-text index of an agent's past, ranked by BM25.

Its tables are created on first use and hold nothing of their own, so a move or a repair leaves them
behind. Triggers queue each new or changed row of a source. They also delete its passages in the
transaction that erases or deletes the row (PAST-3), whichever code does that.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import accumulate, combinations
from typing import Literal

from peer.agents.turns.causes import MESSAGE_KINDS
from peer.home.storage.database import Store
from peer.knowledge.hooks import MIN_SIMILARITY
from peer.knowledge.storage.tokenizer import STEMMING_TOKENIZER
from soma_protocol.records import NamedTuple
from soma_protocol.words import list_derived_words, list_word_marks

Source = Literal["item", "turn", "journal_entry", "file"]
_MAX_RANKED_WORDS = 32
_JOINT_WORDS = 3
_BATCH = 50
_LISTED = "(SELECT value FROM json_each(?))"
_NEWEST_MATCHES = "SELECT rowid FROM memory_fts WHERE memory_fts MATCH ? ORDER BY 1 DESC LIMIT ?"
_TABLES = (
    "CREATE TABLE memory_passage (id INTEGER PRIMARY KEY, source TEXT NOT NULL, key NOT NULL,"
    " kind TEXT NOT NULL, author TEXT NOT NULL, at INTEGER NOT NULL, is_part INTEGER NOT NULL,"
    " weight REAL NOT NULL, UNIQUE (source, key, id))",
    "CREATE TABLE memory_queue (position INTEGER PRIMARY KEY, source TEXT NOT NULL, key NOT NULL,"
    " author TEXT NOT NULL, UNIQUE (author, position))",
    "CREATE TABLE memory_file (path TEXT PRIMARY KEY, signature INTEGER NOT NULL) WITHOUT ROWID",
    "CREATE TRIGGER memory_passage_deleted AFTER DELETE ON memory_passage"
    " BEGIN DELETE FROM memory_fts WHERE rowid = OLD.id; END",
)
# Each source's columns with text, its author, and the condition for a row to be indexed. An
# automatic message may quote an untrusted peer or an insight that is erased later.
_SOURCES = {
    "item": ("data", "NEW.author", f"NEW.kind IN {MESSAGE_KINDS} AND NOT NEW.auto"),
    "turn": ("summary", "''", "NEW.summary <> ''"),
    "journal_entry": ("text, result", "''", "NEW.text <> '' AND NEW.kind <> 'read'"),
}
# A column's weight of 3 divides BM25's k1 by 3, so that a passage's length matters less. Short
# replies lower the average length, and any passage with substance would be ranked as verbose.
_SCORE = "bm25(memory_fts, 3, 3, 0.5)"
# A summary often repeats a message, which also names its sender and recipient.
_WEIGHTS = {"question": 0.8, "turn": 0.9}
# A message of the kind `question` may state facts too. One that only asks states none, but
# resembles the next question more than any answer does.
_BARE_QUESTION = r"(?:(?![.!]\s)[^\n\u3002])*[?\uff1f\u061f]"
_BARE_QUESTION_WEIGHT = 0.2


class Passage(NamedTuple):
    """A piece of text from an agent's past.

    Attributes:
        source: The table that has the text, or `file`.
        key: Its row id there, or the file's path relative to the agent's directory.
        kind: The kind of a message, or `turn`, `action` or `file`.
        author: A full address.
        at: When it was written, in Unix milliseconds.
        is_part: Whether its source has further passages.
        id: Its row id, once it is stored.
    """

    source: Source
    key: int | str
    kind: str
    author: str
    at: int
    is_part: bool = False
    text: str = ""
    id: int = 0


class PassageFilter(NamedTuple):
    """The kinds, the author's full address and the earliest time to search. Empty ones mean any."""

    kinds: Sequence[str] = ()
    author: str = ""
    since_ms: int = 0


class MemoryStore(Store):
    """The tables `memory_*`. Call `create` first. Other writes require a transaction."""

    def exists(self) -> bool:
        """Return whether the index has been created."""
        return bool(self._db.read_one("SELECT 1 FROM sqlite_master WHERE name = 'memory_fts'"))

    def create(self) -> None:
        """Create a missing index and queue all earlier rows, or raise `SomaError` without FTS5."""
        if self.exists():
            return
        self._db.require_full_text_search()
        with self._db.atomic():
            for statement in () if self.exists() else _iter_schema():
                self._db.write(statement)

    def list_queued(self, authors: Sequence[str], limit: int) -> list[tuple[int, Source, int]]:
        """Return the position, source and key of queued rows. Other authors' mail stays queued."""
        sql = f"SELECT position, source, key FROM memory_queue WHERE author IN {_LISTED} LIMIT ?"
        return self._db.read(sql, json.dumps(["", *authors]), limit)

    def dequeue(self, positions: Sequence[int]) -> None:
        """Remove rows from the queue, and any passages that they have had before."""
        queued = f"FROM memory_queue WHERE position IN {_LISTED}"
        self._db.write(
            "DELETE FROM memory_passage WHERE id IN (SELECT id FROM"
            f" (SELECT source, key {queued}) CROSS JOIN memory_passage USING (source, key))",
            json.dumps(positions),
        )
        self._db.write(f"DELETE {queued}", json.dumps(positions))

    def add(self, passage: Passage, context: str = "") -> None:
        """Index a passage. The words of `context` find it too, but count less."""
        weight = _WEIGHTS.get(passage.kind, 1)
        if passage.kind == "question" and re.fullmatch(_BARE_QUESTION, passage.text):
            weight = _BARE_QUESTION_WEIGHT
        sql = "INSERT INTO memory_passage VALUES (NULL, ?, ?, ?, ?, ?, ?, ?)"
        self._db.write(
            "INSERT INTO memory_fts (rowid, text, derived, context) VALUES (?, ?, ?, ?)",
            self._db.insert(sql, *passage[:6], weight),
            passage.text,
            " ".join(list_derived_words(passage.text)),
            " ".join([context, *list_derived_words(context)]),
        )

    def load_signatures(self) -> dict[str, int]:
        """Return the signature of each indexed file, by its path."""
        return dict(self._db.read("SELECT path, signature FROM memory_file"))

    def update_file(self, path: str, signature: int | None, texts: Collection[str]) -> set[str]:
        """Delete a file's passages except those with some texts, and return the remaining texts.

        The signature of a deleted file is None.
        """
        self._db.write("DELETE FROM memory_file WHERE path = ?", path)
        if signature is not None:
            self._db.write("INSERT INTO memory_file VALUES (?, ?)", path, signature)
        stored = self._select("source = 'file' AND key = ?", path)
        stale = [(passage.id,) for passage in stored if passage.text not in texts]
        self._db.write_many("DELETE FROM memory_passage WHERE id = ?", stale)
        return {passage.text for passage in stored if passage.text in texts}

    def prune(self, item_row_id: int) -> None:
        """Remove the items up to a row id from the index, and deleted ones from the queue."""
        self._db.write("DELETE FROM memory_passage WHERE source = 'item' AND key <= ?", item_row_id)
        self._db.write(
            "DELETE FROM memory_queue WHERE source = 'item'"
            " AND (key <= ? OR NOT EXISTS (SELECT 1 FROM item WHERE row_id = key))",
            item_row_id,
        )

    def search(
        self, words: Sequence[str], wanted: PassageFilter, max_ranked: int
    ) -> Iterator[Passage]:
        """Yield the passages that have any of some words, best first, or without words the newest.

        Args:
            words: The result of `split_query`.
            wanted: Further conditions.
            max_ranked: If there are more matches, only those with the rarest words are ranked.
        """
        condition, values = _build_condition(wanted)
        if not words:
            sql = f"SELECT id FROM memory_passage WHERE {condition} ORDER BY at DESC LIMIT ?"
            rows = self._db.read(sql, *values, max_ranked)
        elif counts := self._count_matches(words, max_ranked):
            terms = sorted(counts, key=counts.__getitem__)[:_MAX_RANKED_WORDS]
            totals = accumulate(counts[term] for term in terms)
            rare_count = sum(total < max_ranked for total in totals)
            pairs = combinations(terms[rare_count:][:_JOINT_WORDS], 2)
            # The second group finds an old passage in which only the combination is rare. The +
            # makes SQLite search by words; a search by row id would count them again for each row.
            rows = self._db.read(
                "SELECT id FROM memory_fts CROSS JOIN memory_passage ON id = memory_fts.rowid"
                f" WHERE memory_fts MATCH ? AND +memory_fts.rowid IN (SELECT * FROM"
                f" ({_NEWEST_MATCHES}) UNION ALL SELECT * FROM ({_NEWEST_MATCHES})) AND {condition}"
                f" ORDER BY {_SCORE} * weight, at DESC, id DESC",
                " OR ".join(terms),
                " OR ".join(terms[: rare_count or 1]),
                max_ranked,
                " OR ".join(map(" AND ".join, pairs)) or terms[: rare_count + 1][-1],
                max_ranked,
                *values,
            )
        else:
            return
        yield from self._iter_passages([row[0] for row in rows])

    def rank_similar(
        self, cosines: Mapping[int, float], wanted: PassageFilter
    ) -> Iterator[Passage]:
        """Yield the passages whose weighted cosines, given by id, reach `MIN_SIMILARITY`."""
        condition, values = _build_condition(wanted)
        sql = f"SELECT id, weight, at FROM memory_passage WHERE id IN {_LISTED} AND {condition}"
        rows = self._db.read(sql, json.dumps([*cosines]), *values) if cosines else []
        ranked = sorted(((cosines[id] * weight, at, id) for id, weight, at in rows), reverse=True)
        return self._iter_passages([id for value, _, id in ranked if value >= MIN_SIMILARITY])

    def _iter_passages(self, ranked_ids: Sequence[int]) -> Iterator[Passage]:
        for start in range(0, len(ranked_ids), _BATCH):
            ids = ranked_ids[start : start + _BATCH]
            by_id = {each.id: each for each in self._select(f"id IN {_LISTED}", json.dumps(ids))}
            yield from filter(None, map(by_id.get, ids))

    def list_matched_words(self, passage: Passage, words: Sequence[str]) -> list[str]:
        """Return those of some words that find a passage."""
        sql = "SELECT 1 FROM memory_fts WHERE memory_fts MATCH ? AND rowid = ?"
        return [word for word in words if self._db.read_one(sql, f'"{word}"', passage.id)]

    def _count_matches(self, words: Sequence[str], limit: int) -> dict[str, int]:
        """Return the number of matches, up to a limit, by the quoted form of each word with any."""
        sql = "SELECT count(*) FROM (SELECT 1 FROM memory_fts WHERE memory_fts MATCH ? LIMIT ?)"
        terms = (f'"{word}"' for word in words)
        return {term: count for term in terms if (count := self._db.read_int(sql, term, limit))}

    def _select(self, condition: str, value: str) -> list[Passage]:
        rows = self._db.read(
            f"SELECT {', '.join(Passage._fields)} FROM memory_passage"
            f" CROSS JOIN memory_fts ON memory_fts.rowid = id WHERE {condition}",
            value,
        )
        return [Passage(*row) for row in rows]


def _build_condition(wanted: PassageFilter) -> tuple[str, tuple[object, ...]]:
    condition = f"at >= ? AND ? IN ('', author) AND (? OR kind IN {_LISTED})"
    return condition, (wanted.since_ms, wanted.author, not wanted.kinds, json.dumps(wanted.kinds))


def _iter_schema() -> Iterator[str]:
    yield (
        "CREATE VIRTUAL TABLE memory_fts USING fts5(text, derived, context,"
        f" tokenize = \"{STEMMING_TOKENIZER} tokenchars '{list_word_marks()}'\")"
    )
    yield from _TABLES
    for table, (columns, author, condition) in _SOURCES.items():
        new_row = f"memory_queue SELECT NULL, '{table}', NEW.rowid, {author}"
        # Without the +, the comparison would be numeric, which the index of `key` cannot serve.
        old_rows = f"memory_passage WHERE source = '{table}' AND key = +OLD.rowid"
        enqueue, delete = f"INSERT INTO {new_row} WHERE {condition};", f"DELETE FROM {old_rows};"
        trigger = f"CREATE TRIGGER memory_{table}"
        yield f"{trigger}_added AFTER INSERT ON {table} BEGIN {enqueue} END"
        yield f"{trigger}_changed AFTER UPDATE OF {columns} ON {table} BEGIN {delete} {enqueue} END"
        yield f"{trigger}_deleted AFTER DELETE ON {table} BEGIN {delete} END"
        yield f"INSERT INTO {new_row} FROM {table} AS NEW WHERE {condition}"
