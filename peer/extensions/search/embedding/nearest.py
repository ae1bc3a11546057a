"""Find the vectors that are nearest to a query, with a Faiss index for each segment of a home.

The index is RaBitQ (J. Gao, C. Long 2024), which estimates a cosine from one bit per dimension. It
only proposes candidates; their cosines are then computed from the stored vectors. The vectors
outside all indexed segments, such as the newest, are always candidates.
"""

from __future__ import annotations

import heapq
from collections.abc import Mapping
from typing import TYPE_CHECKING

from peer.extensions.search.embedding import import_single_threaded
from peer.extensions.search.embedding.model import DIMENSIONS, compute_cosines, decode_vector
from peer.extensions.search.vectors import VectorStore
from peer.home.storage import Home
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter

if TYPE_CHECKING:
    from peer.extensions.search.embedding.model import Array

MIN_INDEXED_NODES = 8_000  # Comparing fewer vectors takes less time than importing Faiss.
_MIN_CANDIDATES = 300
_CANDIDATES_PER_HIT = 5
_MAX_FILTERED_BATCHES = 10  # A filter that rejects more is applied first, without the index.


def update_index(home: Home) -> None:
    """Index each complete segment that is new or has changed, unless the home is small."""
    if home.nodes.get_newest_row_id() >= MIN_INDEXED_NODES:
        home[VectorStore].index_segments(_build_index)


def find_nearest(
    home: Home, vector: Array, node_filter: NodeFilter, max_hits: int
) -> dict[int, float]:
    """Return the cosines of the nearest nodes by row id, best first.

    Args:
        home: The home to search. Its index is updated first.
        vector: The query, of unit length and shape (`DIMENSIONS`,).
        node_filter: The nodes to consider. It is applied before `max_hits`.
        max_hits: The maximum number of results.
    """
    update_index(home)
    count = max(_MIN_CANDIDATES, _CANDIDATES_PER_HIT * max_hits)
    cosines = compute_cosines(vector, _load_candidates(home, vector, node_filter, count))
    return dict(heapq.nlargest(max_hits, cosines.items(), key=lambda hit: hit[::-1]))


def _load_candidates(
    home: Home, vector: Array, node_filter: NodeFilter, count: int
) -> dict[int, bytes]:
    """Return the unindexed embeddings and at least `count` near ones, or all that pass a filter."""
    store = home[VectorStore]
    segments = store.load_segments()
    ranked = _rank_indexed(segments, vector, count * _MAX_FILTERED_BATCHES)
    row_ids: list[int] = []
    for start in range(0, len(ranked), count):
        row_ids += home[KnowledgeIndex].filter_row_ids(ranked[start : start + count], node_filter)
        if len(row_ids) >= count:
            return store.load_embeddings(row_ids) | store.load_matching(node_filter, segments)
    return store.load_matching(node_filter)


def _rank_indexed(segments: Mapping[int, bytes], vector: Array, count: int) -> list[int]:
    """Return the row ids with the highest estimated cosines, best first."""
    import numpy as np

    if not any(segments.values()):
        return []
    faiss = import_single_threaded("faiss")
    estimates = []
    row_ids = []
    for data in filter(None, segments.values()):
        pointer = faiss.swig_ptr(np.frombuffer(data, dtype=np.uint8))
        index = faiss.read_index(faiss.ZeroCopyIOReader(pointer, len(data)))  # It borrows `data`.
        # One selection from all estimates is faster than a heap for each segment.
        _, segment_estimates, segment_row_ids = index.range_search(vector[None], -np.inf)
        estimates.append(segment_estimates)
        row_ids.append(segment_row_ids)
    distances = -np.concatenate(estimates)
    best = np.argpartition(distances, min(count, len(distances)) - 1)[:count]
    order = best[np.argsort(distances[best])]
    ranked: list[int] = np.concatenate(row_ids)[order].tolist()
    return ranked


def _build_index(embeddings: Mapping[int, bytes]) -> bytes:
    import numpy as np

    if not embeddings:
        return b""
    faiss = import_single_threaded("faiss")
    matrix = decode_vector(b"".join(embeddings.values())).reshape(-1, DIMENSIONS)
    index = faiss.index_factory(DIMENSIONS, "IDMap,RaBitQ", faiss.METRIC_INNER_PRODUCT)
    index.train(matrix)
    index.add_with_ids(matrix, np.fromiter(embeddings, dtype=np.int64))
    return bytes(faiss.serialize_index(index))
