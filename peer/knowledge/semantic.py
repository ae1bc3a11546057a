"""Finding what is known by what it means, with the extra `embed`.

Rules: whoever recalls by meaning embeds what came since, the newest first and so many at most;
never inside a transaction, for each takes about 20 ms. Nothing encrypted is known, so nothing
encrypted has a vector; nothing leaves the home.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from peer.knowledge import embedding
from peer.storage import Home
from peer.storage.knowledge_index import NodeFilter
from peer.storage.vectors import NodeVector
from soma_protocol import canonical

Progress = Callable[[int, int, str], None]

RESCORE_COUNT = 500  # of the nearest by their signs, which are compared in whole
MAX_SCANNED_CODES = 20_000  # codes, for as many as those that pass a filter
# Of two sentences that have nothing to do with each other the cosine is about 0.
MIN_COSINE = 0.05
# Beside vectors only those count as found by words that fit nearly as well as the best: a place in
# both lists weighs more than a high place in one, and nearly everything shares some word. Tuned on
# docstrings of the standard library (`benchmarks/retrieval.py`), where 0.7 to 0.8 is best; of these
# 0.7 is also the better one for the labelled set, so that has been seen.
MIN_RELATIVE_TEXT_SCORE = 0.7
_BATCH_SIZE = 64  # texts embedded at a time


class SemanticIndex:
    """The vectors of a home, and the model that makes them."""

    def __init__(self, home: Home) -> None:
        """SomaError where the extra is not installed."""
        self._home = home
        self._model = embedding.load_embedder()

    def embed_pending(self, max_nodes: int, progress: Progress) -> int:
        """Embed up to so many of the newest that have no vector yet; how many are left."""
        vectors = self._home.vectors
        done = 0
        of = min(max_nodes, vectors.count_unembedded())
        while done < max_nodes:
            rows, where = vectors.list_unembedded(min(_BATCH_SIZE, max_nodes - done))
            if where is None:
                return 0
            vectors.put(self._embed_rows(rows), where)
            done += len(rows)
            progress(done, max(done, of), "items embedded")
        return vectors.count_unembedded()

    def embed_text(self, text: str) -> Any:
        """The vector of a text."""
        return self._model.embed([text])[0]

    def find_similar(
        self, vector: Any, search_filter: NodeFilter, max_hits: int
    ) -> dict[int, float]:
        """Numbers of the nodes that mean about the same, the nearest first, with their cosines."""
        from peer.knowledge.embedding import nearest

        few = self._home.knowledge_index.prefilter(search_filter)
        if few is not None:
            fitting = self._home.vectors.load_embeddings(sorted(few))
        else:
            fitting = self._load_nearest_vectors(vector, search_filter)
        cosines = nearest.compute_cosines(vector, list(fitting.values()))
        found = [
            (cosine, n) for n, cosine in zip(fitting, cosines, strict=True) if cosine >= MIN_COSINE
        ]
        return {n: cosine for cosine, n in sorted(found, reverse=True)[:max_hits]}

    def _load_nearest_vectors(self, vector: Any, search_filter: NodeFilter) -> dict[int, bytes]:
        """Whole vectors of those with the nearest codes that pass."""
        from peer.knowledge.embedding import nearest

        begins, stored = self._home.vectors.load_codes()
        fitting: dict[int, bytes] = {}
        seen = 0
        for places in (
            nearest.rank_by_hamming_distance(vector, stored, RESCORE_COUNT) if stored else ()
        ):
            ns = [self._home.vectors.position_to_row_id(begins, place) for place in places]
            fitting |= self._home.vectors.load_embeddings(
                ns, search_filter.sql, *search_filter.values
            )
            seen += len(ns)
            if len(fitting) >= RESCORE_COUNT or seen >= MAX_SCANNED_CODES:
                break
        return fitting

    def _embed_rows(self, rows: list[tuple[int, bytes]]) -> list[NodeVector]:
        from peer.knowledge.embedding import nearest

        if not rows:
            return []
        made = self._model.embed([_extract_text(data) for _, data in rows])
        ns = [n for n, _ in rows]
        return [
            NodeVector(*one)
            for one in zip(
                ns, nearest.encode_sign_bits(made), nearest.encode_float16(made), strict=True
            )
        ]


def _extract_text(data: bytes) -> str:
    """What an item says, with its topics: what else is in it are numbers and addresses."""
    body = canonical.decode(data)["body"]
    return " ".join([str(body.get("text", "")), *body.get("topics", ())])
