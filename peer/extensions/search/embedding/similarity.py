"""Find the insights and the passages of an agent's past that resemble a text, for its turns.

A briefing is written in a tick. This search therefore neither downloads the model nor contacts the
shared index, and embeds a backlog only for a limited time, newest first. A text that has no vector
yet is still found by its words, and so is every text if the model fails (RECALL-106).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator
from typing import TYPE_CHECKING

from peer.extensions.search import embedding
from peer.extensions.search.embedding.model import Embedder, compute_cosines
from peer.extensions.search.embedding.nearest import find_nearest
from peer.extensions.search.embedding.vector_source import VectorSource
from peer.extensions.search.passage_vectors import PassageVectorStore
from peer.extensions.search.vectors import VectorStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.knowledge.hooks import MIN_SIMILARITY
from peer.knowledge.storage.index import NodeFilter

if TYPE_CHECKING:
    from peer.extensions.search.embedding.model import Array

MAX_BACKLOG_MS = 1_500  # A briefing spends this on insights, and again on the past.
_BATCH_SIZE = 8
_FIRST_HITS = 60
_HITS_GROWTH = 10

_logger = logging.getLogger(__name__)


class ModelSimilarity:
    """The `Similarity` of a home, by the model in a directory. It loads the model on first use."""

    def __init__(self, peer: LocalPeer, model_dir: str) -> None:
        self._peer = peer
        self._model_dir = model_dir
        self._deadline_ms: int | None = None
        self._has_failed = False

    def find_insights(
        self, text: str, node_filter: NodeFilter, row_ids: Collection[int]
    ) -> dict[int, float]:
        """Return the cosines of the similar items and of those in `row_ids`, by row id."""
        return self._run(
            text, lambda model, vector: self._compare_items(model, vector, node_filter, row_ids)
        )

    def find_passages(self, text: str) -> dict[int, float]:
        """Return the cosines of the similar passages of the agent's past, by id."""
        return self._run(text, self._compare_passages)

    def _run(
        self, text: str, compare: Callable[[Embedder, Array], dict[int, float]]
    ) -> dict[int, float]:
        if self._has_failed or not embedding.is_comparable(text):
            return {}
        try:
            with embedding.wrap_model_errors():
                model = embedding.load_model(self._model_dir)
                if self._deadline_ms is None:
                    self._deadline_ms = self._peer.clock.monotonic_ms() + MAX_BACKLOG_MS
                return compare(model, model.embed([text])[0])
        except embedding.ModelError as error:
            _logger.warning("peer: using full-text search only, because %s", error)
            self._has_failed = True
            return {}

    def _has_time(self) -> bool:
        return self._peer.clock.monotonic_ms() < (self._deadline_ms or 0)

    def _compare_items(
        self, model: Embedder, vector: Array, node_filter: NodeFilter, row_ids: Collection[int]
    ) -> dict[int, float]:
        home = self._peer.home
        store = home[VectorStore]
        source = VectorSource(home, model, None)
        while self._has_time() and (pending := store.list_unembedded(_BATCH_SIZE)):
            source.ensure_vectors(pending)
        candidates = {*_find_similar_items(home, vector, node_filter), *row_ids}
        cosines = compute_cosines(vector, store.load_embeddings(candidates))
        # A vector from the shared index counts only once it has been recomputed (RECALL-10).
        copies = sorted(store.filter_copies(cosines), key=cosines.__getitem__)
        while copies and self._has_time():
            batch, copies = copies[-_BATCH_SIZE:], copies[:-_BATCH_SIZE]
            source.verify_copies(batch)
            cosines |= compute_cosines(vector, store.load_embeddings(batch))
        return {row_id: cosines[row_id] for row_id in cosines.keys() - copies}

    def _compare_passages(self, model: Embedder, vector: Array) -> dict[int, float]:
        home = self._peer.home
        for _ in embed_passages(home, model):
            if not self._has_time():
                break
        return {
            id: cosine
            for block in home[PassageVectorStore].iter_blocks()
            for id, cosine in compute_cosines(vector, block).items()
            if cosine >= MIN_SIMILARITY
        }


def _find_similar_items(home: Home, vector: Array, node_filter: NodeFilter) -> list[int]:
    """Return the row ids of all similar items, because a reader may not see the nearest ones."""
    count = _FIRST_HITS
    while True:
        nearest = find_nearest(home, vector, node_filter, count)
        similar = [row_id for row_id, cosine in nearest.items() if cosine >= MIN_SIMILARITY]
        if len(similar) < count:
            return similar
        count *= _HITS_GROWTH


def embed_passages(home: Home, model: Embedder) -> Iterator[tuple[int, int]]:
    """Embed an agent's new passages in batches, the last indexed first.

    Yields:
        The number of finished passages and their total, before each batch.
    """
    store = home[PassageVectorStore]
    store.create()
    pending = store.list_unembedded()
    for start in range(0, len(pending), _BATCH_SIZE):
        yield start, len(pending)
        texts = store.load_texts(pending[start : start + _BATCH_SIZE])
        vectors = model.embed(list(texts.values())).astype("<f2")
        store.put(texts, {id: row.tobytes() for id, row in zip(texts, vectors, strict=True)})
