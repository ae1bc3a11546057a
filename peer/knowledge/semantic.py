"""Semantic search over a home's knowledge. Requires the `embed` extra.

Each search first embeds a limited number of new items, newest first. Each takes about 20 ms, so
callers avoid doing this inside a transaction. Encrypted items are not stored as knowledge and so
have no vectors. No data leaves the home.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any

from peer.knowledge import embedding
from peer.knowledge.embedding import nearest
from peer.knowledge.embedding.model import Embedder
from peer.storage import Home
from peer.storage.knowledge_index import NodeFilter
from peer.storage.vectors import NodeVector
from soma_protocol import canonical

Progress = Callable[[int, int, str], None]

RESCORE_COUNT = 500  # Nearest binary codes that are rescored with full vectors.
MAX_SCANNED_CODES = 20_000  # Bounds the scan when few items pass the filter.
# Unrelated sentences have a cosine of about 0.
MIN_COSINE = 0.05
_BATCH_SIZE = 64


class SemanticIndex:
    """The embedding vectors of a home's knowledge, and the model that computes them."""

    def __init__(self, home: Home, model: Embedder | None = None) -> None:
        """Load the model unless it is given; raise `SomaError` if it is not installed."""
        self._home = home
        self._model = model or embedding.load_embedder()

    def embed_pending(self, max_nodes: int, progress: Progress) -> int:
        """Embed up to `max_nodes` new items, newest first, and return how many remain."""
        vectors = self._home.vectors
        done = 0
        total = min(max_nodes, vectors.count_unembedded())
        while done < max_nodes:
            rows, position = vectors.list_unembedded(min(_BATCH_SIZE, max_nodes - done))
            if position is None:
                return 0
            vectors.put(self._embed_rows(rows), position)
            done += len(rows)
            progress(done, max(done, total), "items embedded")
        return vectors.count_unembedded()

    def embed_text(self, text: str) -> Any:
        """Return the embedding vector of a text."""
        return self._model.embed([text])[0]

    def find_similar(
        self, vector: Any, search_filter: NodeFilter, max_hits: int
    ) -> dict[int, float]:
        """Find the items whose embeddings are nearest to a vector.

        Args:
            vector: The query's embedding.
            search_filter: Restricts the items that are searched.
            max_hits: The maximum number of results.

        Returns:
            The cosine similarity by row id, nearest first.
        """
        row_ids = self._home.knowledge_index.prefilter(search_filter)
        if row_ids is not None:
            embeddings = self._home.vectors.load_embeddings(sorted(row_ids))
        else:
            embeddings = self._load_nearest_vectors(vector, search_filter)
        cosines = nearest.compute_cosines(vector, list(embeddings.values()))
        matches = [
            (cosine, row_id)
            for row_id, cosine in zip(embeddings, cosines, strict=True)
            if cosine >= MIN_COSINE
        ]
        return {row_id: cosine for cosine, row_id in sorted(matches, reverse=True)[:max_hits]}

    def compare(self, vector: Any, row_ids: Collection[int]) -> dict[int, float]:
        """Return the cosine similarity to a vector by row id, for the items that have a vector."""
        embeddings = self._home.vectors.load_embeddings(sorted(row_ids))
        cosines = nearest.compute_cosines(vector, list(embeddings.values()))
        return dict(zip(embeddings, cosines, strict=True))

    def search(
        self, text: str, search_filter: NodeFilter, max_hits: int, text_matches: Collection[int]
    ) -> dict[int, float]:
        """Return the cosines of the nearest items and of the full-text matches, by row id."""
        vector = self.embed_text(text)
        cosines = self.find_similar(vector, search_filter, max_hits)
        return cosines | self.compare(vector, set(text_matches).difference(cosines))

    def _load_nearest_vectors(self, vector: Any, search_filter: NodeFilter) -> dict[int, bytes]:
        """Load the full vectors of the items with the nearest codes that pass the filter."""
        block_starts, codes = self._home.vectors.load_codes()
        embeddings: dict[int, bytes] = {}
        scanned = 0
        for positions in (
            nearest.rank_by_hamming_distance(vector, codes, RESCORE_COUNT) if codes else ()
        ):
            row_ids = [
                self._home.vectors.position_to_row_id(block_starts, position)
                for position in positions
            ]
            embeddings |= self._home.vectors.load_embeddings(
                row_ids, search_filter.sql, *search_filter.values
            )
            scanned += len(row_ids)
            if len(embeddings) >= RESCORE_COUNT or scanned >= MAX_SCANNED_CODES:
                break
        return embeddings

    def _embed_rows(self, rows: list[tuple[int, bytes]]) -> list[NodeVector]:

        if not rows:
            return []
        vectors = self._model.embed([_extract_text(data) for _, data in rows])
        row_ids = [row_id for row_id, _ in rows]
        return [
            NodeVector(*fields)
            for fields in zip(
                row_ids,
                nearest.encode_sign_bits(vectors),
                nearest.encode_float16(vectors),
                strict=True,
            )
        ]


def _extract_text(data: bytes) -> str:
    """Return an item's text and topics, the only parts that are worth embedding."""
    body = canonical.decode(data)["body"]
    return " ".join([str(body.get("text", "")), *body.get("topics", ())])
