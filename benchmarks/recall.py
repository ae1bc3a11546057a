"""Recall over 100,000 insights, taking in 10,000, and opening a home that knows 1,000,000.

Insights are one or two sentences of docstrings, queries pieces of sentences of 5 to 12 words, so
words are as frequent as in real text. The vectors of the 100,000 are random: embedding them would
take an hour, and what is compared does not change how long that takes.
"""

from __future__ import annotations

import os
import random
import tempfile
from collections.abc import Iterable, Iterator
from itertools import islice

from benchmarks import corpus
from benchmarks.measure import Turn, contest, timed, verdict
from benchmarks.network import memory, network
from peer.knowledge import embedding
from peer.knowledge.beliefs import Beliefs, split_query_words
from peer.knowledge.recall import (
    MIN_RANKED_CANDIDATES,
    KnowledgeSearch,
    Query,
    RecallResult,
    ignore_progress,
)
from peer.knowledge.semantic import MIN_RELATIVE_TEXT_SCORE, SemanticIndex
from peer.mail.send import send_items
from peer.storage import Home, create_home, open_home
from peer.storage.knowledge_index import NodeFilter
from peer.storage.vectors import NodeVector
from peer.tick.phases import run_tick
from soma_protocol.messages import Endorsement, Insight, Item, ItemHead, build_item
from soma_protocol.page import ALL

ROUNDS = 60
KNOWN = 100_000
NEW = 10_000
PAGE = 100
MANY = 1_000_000
AUTHORS = 100
TOPICS = 200
OPINIONS = 0.1
WORDS_MS = 20
HYBRID_MS = 60
OPEN_MS = 100
SPEED_MIN = 2_000
TARGETS = (
    f"recall over {KNOWN:,} insights: median at most {WORDS_MS} ms by words",
    f"the same by words and meaning at most {HYBRID_MS} ms, embedding of the query apart",
    f"taking in {NEW:,} insights in pages of {PAGE}: at least {SPEED_MIN:,} a second",
    f"a home that knows {MANY:,} opens, and recalls a rare word, in at most {OPEN_MS} ms",
)
ME = "peer-000@lab.eu"
NOW = 1_790_000_000_000
FTS = "FTS5, all words, ids alone"
WORDS = "ours, by words"
HYBRID = "ours, words and meaning"


def run(rounds: int) -> None:
    """Print the tables, the fast ones first."""
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-", dir=memory()) as folder:
        _recall(os.path.join(folder, "known.db"), rounds)
    _take_in(min(rounds, 5))
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-", dir=memory()) as folder:
        _open(os.path.join(folder, "many.db"), min(rounds, 20))


def _recall(path: str, rounds: int) -> None:
    home = create_home(path, os.urandom)
    _fill(home, KNOWN)
    asked = iter(corpus.queries(3 * (rounds + 1), seed=2))

    def words() -> float:
        text = next(asked)
        return timed(lambda: _answer(home, text))

    def alone() -> float:
        every = " OR ".join(f'"{word}"' for word in split_query_words(next(asked)))
        sql = "SELECT rowid FROM known_words WHERE known_words MATCH ? ORDER BY rank LIMIT 20"
        return timed(lambda: home.db.read(sql, every))

    turns: dict[str, Turn] = {FTS: alone, WORDS: words}
    if not embedding.list_missing_requirements():
        meaning = _random_vectors(home)

        def hybrid() -> float:
            text = next(asked)
            vector = meaning.embed_text(text)
            return timed(lambda: _both(home, meaning, text, vector))

        turns[HYBRID] = hybrid
    else:
        print("  by meaning: skipped, it needs", ", ".join(embedding.list_missing_requirements()))
    title = f"Recall over {KNOWN:,} insights of {AUTHORS} authors"
    medians = contest(title, FTS, turns, [], rounds)
    for name, most in ((WORDS, WORDS_MS), (HYBRID, HYBRID_MS)):
        if name in medians:
            found = medians[name] * 1e3
            verdict(f"{name}, median", f"at most {most} ms", f"{found:.1f} ms", found <= most)
    home.close()


def _answer(home: Home, text: str) -> RecallResult:
    asked = Query(text=text, meaning=False)
    return KnowledgeSearch(home, ME, NOW).run(asked, ignore_progress, lambda answer: 0)


def _both(home: Home, meaning: SemanticIndex, text: str, vector: object) -> object:
    meaning.embed_pending(1, ignore_progress)
    cosines = meaning.find_similar(vector, NodeFilter(), MIN_RANKED_CANDIDATES)
    found = home.knowledge_index.search(
        split_query_words(text),
        NodeFilter(),
        MIN_RANKED_CANDIDATES,
        min_relative_score=MIN_RELATIVE_TEXT_SCORE,
    )
    return Beliefs(home, ME, NOW).fuse_rankings([found, list(cosines)])


def _take_in(rounds: int) -> None:
    if (place := memory()) is None:
        print("  taking in: skipped, no memory-backed disk here")
        return
    with network(("core", "librarian"), within=place) as made:
        core = made.peers["core"]
        librarian = made.peers["librarian"]
        bodies = (item.body for item in _insights(seed=3))

        def ours() -> float:
            for _ in range(NEW // PAGE):
                send_items(core, [ALL], [body for body in islice(bodies, PAGE) if body is not None])
            before = librarian.home.knowledge.get_newest_row_id()
            took = timed(lambda: run_tick(librarian))
            assert librarian.home.knowledge.get_newest_row_id() - before == NEW
            return took

        def rows() -> float:
            db = librarian.home.db
            items = list(islice(_insights(seed=4), NEW))
            db.write("CREATE TABLE IF NOT EXISTS bare (id TEXT PRIMARY KEY, data BLOB)")

            def insert() -> None:
                for start in range(0, NEW, PAGE):
                    with db.transaction(durable=False):
                        some = [(item.id, item.data) for item in items[start : start + PAGE]]
                        db.write_many("INSERT OR REPLACE INTO bare VALUES (?, ?)", some)

            return timed(insert)

        turns: dict[str, Turn] = {"rows of SQLite alone": rows, "ours": ours}
        title = f"Taking in {NEW:,} insights in pages of {PAGE}: verify, journal, act, fold"
        speed = NEW / contest(title, "rows of SQLite alone", turns, [], rounds)["ours"]
        bound = f"at least {SPEED_MIN:,}"
        verdict("insights a second", bound, f"{speed:,.0f}", speed >= SPEED_MIN)


def _open(path: str, rounds: int) -> None:
    home = create_home(path, os.urandom)
    _fill(home, MANY)
    item = _item(MANY + 1, Insight(text="one word is rare: zeugma"))
    with home.transaction(durable=False):
        home.knowledge.add(item, ALL, (), 0)
    _answer(home, "zeugma")
    home.close()

    def opened() -> None:
        home = open_home(path)
        assert len(_answer(home, "zeugma").hits) == 1
        home.close()

    def bare() -> None:
        home = open_home(path)
        home.knowledge.get_newest_row_id()
        home.close()

    turns: dict[str, Turn] = {
        "the database alone": lambda: timed(bare),
        "ours, with a recall": lambda: timed(opened),
    }
    title = f"Opening a home that knows {MANY:,} insights"
    took = contest(title, "the database alone", turns, [], rounds)["ours, with a recall"] * 1e3
    verdict("open and recall", f"at most {OPEN_MS} ms", f"{took:.1f} ms", took <= OPEN_MS)


def _fill(home: Home, count: int) -> None:
    """So many insights, and opinions of some of them, known and indexed."""
    chance = random.Random(5)
    items = islice(_insights(seed=6), count)
    for part in iter(lambda: list(islice(items, 10_000)), []):
        with home.transaction(durable=False):
            for item in part:
                home.knowledge.add(item, ALL, item.body.topics, 0)  # type: ignore[union-attr]
                if chance.random() < OPINIONS:
                    home.knowledge.add(_endorsed(item, chance), ALL, (), 0)
    home.knowledge_index.update()


def _insights(seed: int) -> Iterator[Item]:
    chance = random.Random(seed)
    n = 0
    while True:
        n += 1
        text = " ".join(chance.choices(corpus.sentences(), k=chance.choice((1, 1, 2))))
        topics = (f"topic-{chance.randrange(TOPICS)}",)
        body = Insight(text=text, topics=topics, confidence=chance.randrange(300, 1000))
        yield _item(n, body, chance)


def _item(n: int, body: Insight, chance: random.Random | None = None) -> Item:
    author = f"peer-{chance.randrange(AUTHORS) if chance else 1:03}@lab.eu"
    return build_item(ItemHead(author=author, kind=body.kind, salt=f"{n:022}", at=NOW + n), body)


def _endorsed(item: Item, chance: random.Random) -> Item:
    author = f"peer-{chance.randrange(AUTHORS):03}@lab.eu"
    head = ItemHead(author=author, kind=Endorsement.kind, salt=item.head.salt, at=NOW, re=item.id)
    return build_item(head, Endorsement())


def _random_vectors(home: Home) -> SemanticIndex:
    import numpy as np

    from peer.knowledge.embedding import nearest

    chance = np.random.default_rng(7)
    ns: Iterable[int] = (row[0] for row in home.db.read("SELECT n FROM node ORDER BY n"))
    for part in iter(lambda: list(islice(ns, 500)), []):
        made = chance.standard_normal((len(part), 384)).astype(np.float32)
        made /= np.linalg.norm(made, axis=1, keepdims=True)
        rows = zip(part, nearest.encode_sign_bits(made), nearest.encode_float16(made), strict=True)
        home.vectors.put([NodeVector(*row) for row in rows], (part[0], part[-1]))
    return SemanticIndex(home)
