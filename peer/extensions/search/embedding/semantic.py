"""Semantic search over a home's knowledge. Requires the `embed` extra.

Each search first embeds a limited number of new items, newest first. Each takes about 20 ms, so
callers avoid doing this inside a transaction.

Without a shared index, no data leaves the home. With one,
`peer.extensions.search.embedding.vector_source` copies vectors from it, and searches it until the
home has them all. The server is not trusted: a hit is always an item of this home, and the best
hits are scored by their signed text (RECALL-10).
"""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Collection
from typing import Any

from peer.extensions.search import embedding
from peer.extensions.search.embedding.model import Embedder, compute_cosines
from peer.extensions.search.embedding.nearest import find_nearest
from peer.extensions.search.embedding.postgres import SharedIndex
from peer.extensions.search.embedding.vector_source import VectorSource
from peer.extensions.search.vectors import VectorStore
from peer.home.storage import Home
from peer.knowledge.storage.index import NodeFilter

Progress = Callable[[int, int, str], None]

# Unrelated sentences have a cosine of about 0.
MIN_COSINE = 0.05
VERIFIED_HITS = 3
_BATCH_SIZE = 32  # With a shared index, other peers wait while one batch is embedded.
_COPIES_PER_EMBEDDING = 10


class SemanticIndex:
    """The embedding vectors of a home's knowledge, and the model that computes them.

    Attributes:
        source: Supplies the vectors, and reports a failure of the shared index.
    """

    def __init__(
        self, home: Home, model: Embedder | None = None, shared: SharedIndex | None = None
    ) -> None:
        """Load the model unless it is given; raise `SomaError` if it is not installed."""
        self._home = home
        self._model = model or embedding.load_embedder()
        self.source = VectorSource(home, self._model, shared)

    def close(self) -> None:
        """Disconnect from the shared index."""
        self.source.close()

    def embed_pending(self, max_nodes: int, progress: Progress) -> int:
        """Index new items, newest first, and return how many remain.

        Args:
            max_nodes: The maximum number of items to embed. Ten copied vectors count as one.
            progress: Receives (done, total, label) after each batch.
        """
        vectors = self._home[VectorStore]
        if not (pending := vectors.count_unembedded()):
            return 0
        done = 0
        budget = max_nodes
        total = min(max_nodes, pending)
        while budget > 0:
            rows = vectors.list_unembedded(min(_BATCH_SIZE, budget))
            if not rows:
                return 0
            computed_before = self.source.computed
            self.source.ensure_vectors(rows)
            copy_cost = math.ceil(len(rows) / _COPIES_PER_EMBEDDING)
            budget -= max(self.source.computed - computed_before, copy_cost)
            done += len(rows)
            progress(done, max(done, total), "items indexed")
        return vectors.count_unembedded()

    def compare(self, vector: Any, row_ids: Collection[int]) -> dict[int, float]:
        """Return the cosine similarity to a vector by row id, for the items that have a vector."""
        self.source.copy_vectors(row_ids)
        return compute_cosines(vector, self._home[VectorStore].load_embeddings(row_ids))

    def search(
        self,
        text: str,
        search_filter: NodeFilter,
        max_hits: int,
        text_matches: Collection[int],
        *,
        is_automatic: bool = False,
    ) -> dict[int, float]:
        """Return the cosines of the nearest items and of the full-text matches, by row id.

        Args:
            text: The query.
            search_filter: Restricts the nearest items.
            max_hits: The maximum number of nearest items.
            text_matches: The row ids that full-text search found.
            is_automatic: Whether the search is for a prompt or an automatic answer. Its query may
                be a private message, so it is not sent to the shared index. The copied vectors of
                all results are recomputed, instead of those of the `VERIFIED_HITS` nearest.
        """
        [vector] = self._model.embed([text])
        if not is_automatic:
            self.source.copy_nearest(vector, search_filter, max_hits)
        cosines = find_nearest(self._home, vector, search_filter, max_hits)
        cosines |= self.compare(vector, set(text_matches).difference(cosines))
        while copies := self._home[VectorStore].filter_copies(
            heapq.nlargest(
                len(cosines) if is_automatic else VERIFIED_HITS, cosines, key=cosines.__getitem__
            )
        ):
            self.source.verify_copies(copies)
            cosines |= self.compare(vector, copies)
        return {
            row_id: cosine
            for row_id, cosine in cosines.items()
            if cosine >= MIN_COSINE or row_id in text_matches
        }
