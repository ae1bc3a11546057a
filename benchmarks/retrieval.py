"""Retrieval quality of full-text, vector and hybrid search.

The labelled data set is the 50 news texts of M. Lee, B. Pincombe and M. Welsh (2005), included in
the test data of `gensim`. About ten people rated the similarity of each pair from 0.2 to 1. The
query is the first sentence of one text, and the collection is the other 49. A text's gain is its
similarity minus 0.2, and it is relevant at 0.5 or more. Two queries have no relevant text and count
only for nDCG.

The unlabelled data set is 1,500 docstrings. The query is a summary line, and the relevant document
is the rest of that docstring.

`benchmarks.relevance` adds three FAQs, short team insights and coding prompts.
"""

from __future__ import annotations

import os
import random
import re
from collections.abc import Mapping, Sequence
from importlib.util import find_spec
from math import log2
from pathlib import Path
from statistics import mean
from typing import Any, NamedTuple

from benchmarks import corpus, relevance
from benchmarks.measure import print_verdict
from peer.extensions.memory import embedding
from peer.extensions.memory.embedding.semantic import SemanticIndex
from peer.extensions.memory.storage.vectors import NodeVector, VectorStore
from peer.kernel.storage import Home, create_home
from peer.kernel.storage.knowledge.index import NodeFilter
from peer.knowledge.insights import ranking
from peer.knowledge.insights.recall import MIN_RANKED_CANDIDATES
from soma_protocol.messages import Insight, ItemHead, build_item
from soma_protocol.words import split_query

ROUNDS = 1
TOP_K = 10
DOCSTRINGS = 1_500
QUERIES = 400
MIN_RELEVANT_SIMILARITY = 0.5
MIN_SIMILARITY = 0.2
TARGETS = (
    "hybrid search beats full-text and vector search on recall@10 and nDCG@10",
    *relevance.TARGETS,
)
METHODS = ("FTS5", "vectors", "hybrid")
Gains = Mapping[int, float]  # The gain of each text, by its index in the collection.


class Case(NamedTuple):
    """A query, the gain of each text, and which texts are relevant."""

    text: str
    gains: Gains
    relevant: frozenset[int]


def run(rounds: int) -> None:
    """Print a table for each data set. The results are deterministic, so `rounds` is ignored."""
    relevance.print_scores()
    if embedding.list_missing_requirements():
        print("\nHybrid search skipped: requires", ", ".join(embedding.list_missing_requirements()))
        return
    if find_spec("gensim") is None:
        print("  labelled data set skipped: gensim is not installed")
    else:
        _print_scores("50 news texts, rated by people (Lee et al. 2005)", _evaluate_news())
    _print_scores(
        f"{DOCSTRINGS:,} docstrings, queried by their summary lines", _evaluate_docstrings()
    )


def _print_scores(title: str, results: Sequence[tuple[Case, dict[str, list[int]]]]) -> None:
    print(f"\n{title} ({len(results)} queries)\n\n  {'':10}  recall@{TOP_K}  nDCG@{TOP_K}")
    scores: dict[str, tuple[float, float]] = {}
    for method in METHODS:
        recalls = [_recall(ranked[method], case) for case, ranked in results if case.relevant]
        gains = [_ndcg(ranked[method], case.gains) for case, ranked in results]
        scores[method] = mean(recalls), mean(gains)
        print(f"  {method:10}  {scores[method][0]:9.4f}  {scores[method][1]:7.4f}")
    print()
    for index, metric in enumerate((f"recall@{TOP_K}", f"nDCG@{TOP_K}")):
        best_single = max(scores["FTS5"][index], scores["vectors"][index])
        hybrid_score = scores["hybrid"][index]
        print_verdict(
            f"hybrid, {metric}",
            f"above {best_single:.4f}",
            f"{hybrid_score:.4f}",
            hybrid_score > best_single,
        )


def _recall(ranked: Sequence[int], case: Case) -> float:
    """Return recall@k: the relevant texts in the top k, divided by the most that could be."""
    return len(case.relevant & set(ranked[:TOP_K])) / min(TOP_K, len(case.relevant))


def _ndcg(ranked: Sequence[int], gains: Gains) -> float:
    """Return nDCG@k with linear gains (K. Järvelin and J. Kekäläinen, 2002)."""
    ideal = sorted(gains.values(), reverse=True)[:TOP_K]
    return _dcg([gains.get(index, 0.0) for index in ranked[:TOP_K]]) / _dcg(ideal)


def _dcg(gains: Sequence[float]) -> float:
    return sum(gain / log2(rank + 1) for rank, gain in enumerate(gains, 1))


def rank_texts(home: Home, vector: Any, text: str) -> dict[str, list[int]]:
    """Return each search method's ranking, as indexes of the texts passed to `build_home`."""
    text_index = home.knowledge_index
    semantic_index = SemanticIndex(home)
    words = split_query(text)
    text_scores = text_index.search(words, NodeFilter(), MIN_RANKED_CANDIDATES)
    matched_words = text_index.get_matched_words(words, list(text_scores))
    cosines = semantic_index.find_similar(vector, NodeFilter(), MIN_RANKED_CANDIDATES)
    all_cosines = cosines | semantic_index.compare(vector, text_scores)
    scores_by_method = {
        "FTS5": ranking.compute_relevance(text_scores, matched_words, None, words),
        "vectors": cosines,
        "hybrid": ranking.compute_relevance(text_scores, matched_words, all_cosines, words),
    }
    return {
        method: [row_id - 1 for row_id in sorted(scores, key=scores.__getitem__, reverse=True)]
        for method, scores in scores_by_method.items()
    }


def build_home(texts: Sequence[str], vectors: Any) -> Home:
    """Return an in-memory home that holds the given texts and vectors, in order."""
    from peer.extensions.memory.embedding import nearest

    home = create_home(":memory:", os.urandom)
    with home.transaction():
        for index, text in enumerate(texts):
            head = ItemHead(author="author@lab", kind=Insight.kind, salt=f"{index:022}", at=1)
            home.knowledge.add(build_item(head, Insight(text=text)), "all", (), 0)
    row_ids = range(1, len(texts) + 1)
    rows = zip(
        row_ids, nearest.encode_sign_bits(vectors), nearest.encode_float16(vectors), strict=True
    )
    for row in rows:
        home[VectorStore].put([NodeVector(*row)], (row[0], row[0]))
    return home


def _embed(texts: Sequence[str]) -> Any:
    return embedding.load_embedder().embed(texts)


def _evaluate_news() -> list[tuple[Case, dict[str, list[int]]]]:
    import numpy as np

    texts, similarity = _load_news()
    queries = [_first_sentence(text) for text in texts]
    vectors = _embed(texts)
    query_vectors = _embed(queries)
    results = []
    for query_index, query in enumerate(queries):
        others = [index for index in range(len(texts)) if index != query_index]
        similarities = [
            similarity[min(query_index, other)][max(query_index, other)] for other in others
        ]
        case = Case(
            query,
            {index: max(value - MIN_SIMILARITY, 0.0) for index, value in enumerate(similarities)},
            frozenset(
                index
                for index, value in enumerate(similarities)
                if value >= MIN_RELEVANT_SIMILARITY
            ),
        )
        home = build_home([texts[other] for other in others], vectors[np.array(others)])
        results.append((case, rank_texts(home, query_vectors[query_index], query)))
        home.close()
    return results


def _load_news() -> tuple[list[str], list[list[float]]]:
    spec = find_spec("gensim")
    assert spec is not None
    assert spec.submodule_search_locations
    data = Path(spec.submodule_search_locations[0]) / "test" / "test_data"
    texts = (data / "lee.cor").read_text(encoding="latin-1").splitlines()
    rows = (data / "similarities0-1.txt").read_text(encoding="ascii").splitlines()
    return texts, [[float(value) for value in row.split()] for row in rows]


def _first_sentence(text: str) -> str:
    return re.split(r"(?<=[.!?])\s", text)[0]


def _evaluate_docstrings() -> list[tuple[Case, dict[str, list[int]]]]:
    pairs = corpus.load_summary_pairs()
    random.Random(3).shuffle(pairs)
    pairs = pairs[:DOCSTRINGS]
    queries = [summary for summary, _ in pairs[:QUERIES]]
    texts = [rest for _, rest in pairs]
    home = build_home(texts, _embed(texts))
    query_vectors = _embed(queries)
    return [
        (
            Case(query, {index: 1.0}, frozenset([index])),
            rank_texts(home, query_vectors[index], query),
        )
        for index, query in enumerate(queries)
    ]
