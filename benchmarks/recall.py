"""Searching 100,000 insights, ingesting 10,000, and opening a home that holds 1,000,000.

Insights are one or two docstring sentences and queries are fragments of 5 to 12 words, so word
frequencies are realistic. The vectors are random, because embedding would take an hour and the
search time does not depend on their values.

If NQG names the git directory of github.com/xinyadu/nqg, briefings are also compared with and
without the embedding model, on SQuAD 1.1's sentences and the questions that people wrote about
them. `MIN_SIMILARITY` was chosen on the part `dev`, and this uses the part `test`.
"""

from __future__ import annotations

import os
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from itertools import islice
from pathlib import Path
from unittest.mock import patch

from benchmarks import corpus
from benchmarks.measure import Trial, compare, measure, print_verdict
from benchmarks.network import find_tmpfs, temporary_network
from peer.agents.briefing.insights import select_insights
from peer.agents.briefing.memories import add_memories
from peer.bus.mail.send import send_items
from peer.extensions.search import embedding
from peer.extensions.search.embedding import load_embedder
from peer.extensions.search.embedding.full_index import build_full_index, index_past
from peer.extensions.search.embedding.search import ModelSearch
from peer.extensions.search.embedding.semantic import SemanticIndex
from peer.extensions.search.vectors import NodeVector, VectorStore
from peer.home.config.settings import build_settings
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, create_home, open_home
from peer.knowledge.insights.recall import (
    KnowledgeSearch,
    Query,
    RecallResult,
    ignore_progress,
)
from peer.knowledge.storage.index import KnowledgeIndex
from peer.knowledge.storage.tokenizer import stem_words
from peer.service.tick.phases import run_tick
from soma_protocol.messages import Endorsement, Insight, Item, ItemHead, Note, build_item
from soma_protocol.page import ALL
from soma_protocol.words import split_query
from tests.support.turns import OWNER, Team

ROUNDS = 60
STORED_INSIGHTS = 100_000
NEW_INSIGHTS = 10_000
PAGE_SIZE = 100
MANY = 1_000_000
AUTHORS = 100
TOPICS = 200
ENDORSED_FRACTION = 0.1
MAX_FULL_TEXT_MS = 20
MAX_HYBRID_MS = 60
MAX_OPEN_MS = 100
MIN_INSIGHTS_PER_SECOND = 2_000
TARGETS = (
    f"full-text search of {STORED_INSIGHTS:,} insights: median at most {MAX_FULL_TEXT_MS} ms",
    f"hybrid search: median at most {MAX_HYBRID_MS} ms, excluding the query's embedding",
    (
        f"ingesting {NEW_INSIGHTS:,} insights in pages of {PAGE_SIZE}: at least "
        f"{MIN_INSIGHTS_PER_SECOND:,} per second"
    ),
    f"opening a home with {MANY:,} insights and finding a rare word: at most {MAX_OPEN_MS} ms",
)
LOCAL_PEER = "peer-000@lab.eu"
NOW = 1_790_000_000_000
FTS = "plain FTS5 query, ids only"
FULL_TEXT = "ours, full-text"
HYBRID = "ours, hybrid"
KNOWN_SENTENCES = 1_000
QUESTIONS = 300  # Of each kind, at most.
Need = tuple[str, str]  # A question, and the sentence that answers it.


def run(rounds: int) -> None:
    """Print the search, ingestion and opening benchmarks, fastest first."""
    compare_briefings()
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-", dir=find_tmpfs()) as folder:
        _compare_searches(os.path.join(folder, "known.db"), rounds)
    _compare_ingestion(min(rounds, 5))
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-", dir=find_tmpfs()) as folder:
        _compare_opening(os.path.join(folder, "many.db"), min(rounds, 20))


def compare_briefings() -> None:
    """Print the share of needs that briefings meet, with and without the embedding model."""
    if "NQG" not in os.environ or embedding.list_missing_requirements():
        print("  briefings skipped; they require NQG and the embedding model")
        return
    sentences, groups = _select_needs(_load_squad())
    with (
        tempfile.TemporaryDirectory(prefix="soma-benchmark-", dir=find_tmpfs()) as folder,
        closing(Team(Path(folder), clerk=lambda turn: None)) as team,
    ):
        agent = team["clerk"]
        team.api().send("clerk", "Hello.")
        team.run()
        briefing = team.briefings["clerk"][-1]
        for start in range(0, len(sentences), PAGE_SIZE):
            texts = sentences[start : start + PAGE_SIZE]
            send_items(agent, [ALL], [Insight(text=text) for text in texts])
            send_items(agent, [OWNER], [Note(text=text) for text in texts])
        build_full_index(agent.home, None, ignore_progress)
        index_past(agent, ignore_progress)
        sources: dict[str, Callable[[str], list[str]]] = {
            "insights": lambda text: [row.text for row in select_insights(agent, [text])[0]],
            "past": lambda text: [
                row.text for row in add_memories(agent, briefing, [text], None).memories
            ],
        }
        print(f"\nBriefings from {len(sentences):,} sentences: by words / also by meaning")
        print(f"  {'':32}{'need met':>16}{'wordless text':>16}{'texts':>14}{'median ms':>14}")
        for source, brief in sources.items():
            for name, needs in groups.items():
                runs = [_rate_briefings(agent, inject, brief, needs) for inject in ("words", "yes")]
                formats = ("{:.1%} / {:.1%}",) * 2 + ("{:.1f} / {:.1f}", "{:.0f} / {:.0f}")
                cells = [form.format(*pair) for form, *pair in zip(formats, *runs, strict=True)]
                title = f"{source}, {len(needs)} {name}"
                print(f"  {title:32}{cells[0]:>16}{cells[1]:>16}{cells[2]:>14}{cells[3]:>14}")


def _load_squad() -> list[Need]:
    """Return the questions and their sentences, in the order of their articles."""

    def read_lines(side: str) -> list[str]:
        name = f"HEAD:data/processed/{side}-test.txt"
        command = ["git", "--git-dir", os.environ["NQG"], "show", name]
        text = subprocess.check_output(command, encoding="utf-8")
        for token, bracket in (("-lrb-", "("), ("-rrb-", ")"), ("-lsb-", "["), ("-rsb-", "]")):
            text = text.replace(token, bracket)
        return [" ".join(line.split()) for line in text.split("\n")]

    needs = zip(read_lines("tgt"), read_lines("src"), strict=True)
    return [need for need in needs if 40 < len(need[1]) < 400 and "".join(need).isprintable()]


def _select_needs(needs: Sequence[Need]) -> tuple[list[str], dict[str, Sequence[Need]]]:
    """Return the sentences to store, and the questions by kind."""
    rng = random.Random(8)
    known = rng.sample(needs[: len(needs) * 2 // 3], len(needs) * 2 // 3)
    paraphrased = [need for need in known if not _share_word(*need)][:QUESTIONS]
    ordinary = [need for need in known if _share_word(*need)]
    sentences = [*dict.fromkeys(sentence for _, sentence in (*paraphrased, *ordinary))]
    return sorted(sentences[:KNOWN_SENTENCES]), {
        "no common word": paraphrased,
        "ordinary": ordinary[:QUESTIONS],
        "unrelated": rng.sample(needs[len(needs) * 3 // 4 :], QUESTIONS),
    }


def _share_word(question: str, text: str) -> bool:
    question_words = split_query(question)
    stems = stem_words([*question_words, *split_query(text)])
    return not {*map(stems.get, question_words)}.isdisjoint(map(stems.get, split_query(text)))


def _rate_briefings(
    agent: LocalPeer, inject: str, brief: Callable[[str], list[str]], needs: Sequence[Need]
) -> list[float]:
    """Return the figures of some needs' briefings, given a value of `memory.inject`.

    Returns:
        The share that have the answer, the share that have another text without any word of the
        question, the mean number of texts, and the median time in milliseconds.
    """
    agent.settings = build_settings({"memory.inject": inject})
    rows = []
    times_ms = []
    for question, answer in needs:
        start = time.perf_counter()
        texts = brief(question)
        times_ms.append((time.perf_counter() - start) * 1e3)
        is_stray = any(text != answer and not _share_word(question, text) for text in texts)
        rows.append((answer in texts, is_stray, len(texts)))
    return [*map(statistics.fmean, zip(*rows, strict=True)), statistics.median(times_ms)]


def _compare_searches(path: str, rounds: int) -> None:
    home = create_home(path, os.urandom)
    _populate(home, STORED_INSIGHTS)
    queries = iter(corpus.make_queries(3 * (rounds + 1), seed=2))

    def measure_full_text() -> float:
        text = next(queries)
        return measure(lambda: _search(home, text))

    def measure_plain_fts() -> float:
        expression = " OR ".join(f'"{word}"' for word in split_query(next(queries)))
        sql = "SELECT rowid FROM knowledge_fts WHERE knowledge_fts MATCH ? ORDER BY rank LIMIT 20"
        return measure(lambda: home.db.read(sql, expression))

    trials: dict[str, Trial] = {FTS: measure_plain_fts, FULL_TEXT: measure_full_text}
    if not embedding.list_missing_requirements():
        _add_random_vectors(home)

        def measure_hybrid() -> float:
            text = next(queries)
            vector = load_embedder().embed([text])[0]
            with patch.object(load_embedder(), "embed", return_value=[vector]):
                return measure(lambda: _search(home, text, semantic=True))

        trials[HYBRID] = measure_hybrid
    else:
        print(
            "  hybrid search skipped; it requires", ", ".join(embedding.list_missing_requirements())
        )
    title = f"Recall over {STORED_INSIGHTS:,} insights of {AUTHORS} authors"
    medians = compare(title, FTS, trials, [], rounds)
    for name, limit_ms in ((FULL_TEXT, MAX_FULL_TEXT_MS), (HYBRID, MAX_HYBRID_MS)):
        if name in medians:
            median_ms = medians[name] * 1e3
            print_verdict(
                f"{name}, median",
                f"at most {limit_ms} ms",
                f"{median_ms:.1f} ms",
                median_ms <= limit_ms,
            )
    home.close()


def _search(home: Home, text: str, *, semantic: bool = False) -> RecallResult:
    search = KnowledgeSearch(
        home, LOCAL_PEER, NOW, semantic=ModelSearch(home) if semantic else None
    )
    return search.run(Query(text=text), ignore_progress)


def _compare_ingestion(rounds: int) -> None:
    if (tmpfs := find_tmpfs()) is None:
        print("  ingestion skipped: no memory-backed file system")
        return
    with temporary_network(("core", "librarian"), parent=tmpfs) as network:
        core = network.peers["core"]
        librarian = network.peers["librarian"]
        bodies = (item.body for item in _generate_insights(seed=3))

        def measure_tick() -> float:
            for _ in range(NEW_INSIGHTS // PAGE_SIZE):
                send_items(
                    core, [ALL], [body for body in islice(bodies, PAGE_SIZE) if body is not None]
                )
            before = librarian.home.nodes.get_newest_row_id()
            seconds = measure(lambda: run_tick(librarian))
            assert librarian.home.nodes.get_newest_row_id() - before == NEW_INSIGHTS
            return seconds

        def measure_inserts() -> float:
            db = librarian.home.db
            items = list(islice(_generate_insights(seed=4), NEW_INSIGHTS))
            db.write("CREATE TABLE IF NOT EXISTS bare (id TEXT PRIMARY KEY, data BLOB)")

            def insert() -> None:
                for start in range(0, NEW_INSIGHTS, PAGE_SIZE):
                    with db.transaction(durable=False):
                        page_rows = [
                            (item.id, item.data) for item in items[start : start + PAGE_SIZE]
                        ]
                        db.write_many("INSERT OR REPLACE INTO bare VALUES (?, ?)", page_rows)

            return measure(insert)

        trials: dict[str, Trial] = {"plain SQLite inserts": measure_inserts, "ours": measure_tick}
        title = (
            f"Ingesting {NEW_INSIGHTS:,} insights in pages of {PAGE_SIZE}: verify, store, process"
        )
        speed = NEW_INSIGHTS / compare(title, "plain SQLite inserts", trials, [], rounds)["ours"]
        bound = f"at least {MIN_INSIGHTS_PER_SECOND:,}"
        print_verdict(
            "insights per second", bound, f"{speed:,.0f}", speed >= MIN_INSIGHTS_PER_SECOND
        )


def _compare_opening(path: str, rounds: int) -> None:
    home = create_home(path, os.urandom)
    _populate(home, MANY)
    item = _build_insight(MANY + 1, Insight(text="one word is rare: zeugma"))
    with home.transaction(durable=False):
        home.nodes.add(item, ALL, (), 0)
    _search(home, "zeugma")
    home.close()

    def open_and_search() -> None:
        home = open_home(path)
        assert len(_search(home, "zeugma").hits) == 1
        home.close()

    def open_only() -> None:
        home = open_home(path)
        home.nodes.get_newest_row_id()
        home.close()

    trials: dict[str, Trial] = {
        "open only": lambda: measure(open_only),
        "open and search": lambda: measure(open_and_search),
    }
    title = f"Opening a home with {MANY:,} insights"
    median_ms = compare(title, "open only", trials, [], rounds)["open and search"] * 1e3
    print_verdict(
        "open and recall",
        f"at most {MAX_OPEN_MS} ms",
        f"{median_ms:.1f} ms",
        median_ms <= MAX_OPEN_MS,
    )


def _populate(home: Home, count: int) -> None:
    """Store and index `count` insights, and endorse some of them."""
    rng = random.Random(5)
    items = islice(_generate_insights(seed=6), count)
    for batch in iter(lambda: list(islice(items, 10_000)), []):
        with home.transaction(durable=False):
            for item in batch:
                home.nodes.add(item, ALL, item.body.topics, 0)  # type: ignore[union-attr]
                if rng.random() < ENDORSED_FRACTION:
                    home.nodes.add(_build_endorsement(item, rng), ALL, (), 0)
    home[KnowledgeIndex].update()


def _generate_insights(seed: int) -> Iterator[Item]:
    rng = random.Random(seed)
    number = 0
    while True:
        number += 1
        text = " ".join(rng.choices(corpus.load_sentences(), k=rng.choice((1, 1, 2))))
        topics = (f"topic-{rng.randrange(TOPICS)}",)
        body = Insight(text=text, topics=topics, confidence=rng.randrange(300, 1000))
        yield _build_insight(number, body, rng)


def _build_insight(number: int, body: Insight, rng: random.Random | None = None) -> Item:
    author = f"peer-{rng.randrange(AUTHORS) if rng else 1:03}@lab.eu"
    return build_item(
        ItemHead(author=author, kind=body.kind, salt=f"{number:022}", at=NOW + number), body
    )


def _build_endorsement(item: Item, rng: random.Random) -> Item:
    author = f"peer-{rng.randrange(AUTHORS):03}@lab.eu"
    head = ItemHead(author=author, kind=Endorsement.kind, salt=item.head.salt, at=NOW, re=item.id)
    return build_item(head, Endorsement())


def _add_random_vectors(home: Home) -> SemanticIndex:
    import numpy as np

    rng = np.random.default_rng(7)
    row_ids: Iterable[int] = (
        row[0] for row in home.db.read("SELECT row_id FROM node ORDER BY row_id")
    )
    for batch in iter(lambda: list(islice(row_ids, 500)), []):
        vectors = rng.standard_normal((len(batch), 384)).astype(np.float32)
        vectors /= np.linalg.norm(vectors, axis=1, keepdims=True)
        rows = zip(batch, (vector.astype("<f2").tobytes() for vector in vectors), strict=True)
        home[VectorStore].put([NodeVector(*row) for row in rows])
    return SemanticIndex(home)
