"""Fill a home's vector index, from the cluster's shared index where possible.

The first peer that needs an item's embedding computes and uploads it, and the others copy it. The
local index is therefore complete when the server goes down. After the first failure of the server,
a `VectorSource` continues without it.

Only ids and embeddings of published items reach the server (RECALL-9). A copied vector is marked
as such until `verify_copies` has recomputed it from the signed item.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from peer.extensions.search.embedding.model import Embedder, decode_vector
from peer.extensions.search.embedding.postgres import SharedIndex, SharedIndexError
from peer.extensions.search.vectors import NodeVector, VectorStore
from peer.home.storage import Home
from peer.home.storage.nodes import SEARCHABLE_KINDS, KnowledgeNode
from peer.home.text import one_line
from peer.knowledge.hooks import MAX_SHOWN_CHARS
from peer.knowledge.storage.index import KnowledgeIndex, NodeFilter
from soma_protocol import canonical

if TYPE_CHECKING:
    from peer.extensions.search.embedding.model import Array

_SEARCH_LIMITS = (500, 20_000)  # The second is used if too few of the first pass the filter.
_MIN_COSINE_OF_COPY = 0.99  # A correct copy differs from the original only by rounding.


class VectorSource:
    """Computes or copies the embeddings of a home's items and stores them in its index.

    Attributes:
        computed: The number of items that the model has embedded so far.
        copied: The number of embeddings copied from the shared index so far.
        error: The failure that ended the use of the shared index, if any.
    """

    def __init__(self, home: Home, model: Embedder, shared: SharedIndex | None) -> None:
        self._home = home
        self._model = model
        self._shared = shared
        self.computed = 0
        self.copied = 0
        self.error: SharedIndexError | None = None
        if shared is not None:
            home[VectorStore].enable_sharing()

    def ensure_vectors(self, row_ids: Sequence[int]) -> None:
        """Give each of these items a vector, unless it has one."""
        self.copy_vectors(row_ids)
        if self._shared and self._filter_published(self._load_missing(row_ids)):
            with self._catch_failure(), self._shared.lock():
                # Another peer may have embedded them while this one waited for the lock.
                self._download(self._shared, row_ids)
                nodes = self._filter_published(self._load_missing(row_ids))
                self._shared.put(self._compute(nodes))
        self._compute(self._load_missing(row_ids))

    def copy_vectors(self, row_ids: Collection[int]) -> None:
        """Copy the missing vectors of these items, as far as the shared index has them."""
        if self._shared:
            with self._catch_failure():
                self._download(self._shared, row_ids)

    def copy_nearest(self, vector: Array, search_filter: NodeFilter, count: int) -> None:
        """Search the shared index, and copy the nearest vectors whose items pass the filter.

        Hits without a signed item in the home are ignored. The server is not asked at all once
        the local index is complete.
        """
        if not self._shared or not self._home[VectorStore].count_unembedded():
            return
        with self._catch_failure():
            for limit in _SEARCH_LIMITS:
                item_ids = self._shared.find_nearest(vector, limit)
                nodes = self._home.nodes.get_many(item_ids)
                row_ids = [nodes[item_id].row_id for item_id in item_ids if item_id in nodes]
                allowed = set(self._home[KnowledgeIndex].filter_row_ids(row_ids, search_filter))
                if len(allowed) >= count:
                    break
            matches = [row_id for row_id in row_ids if row_id in allowed]
            self._download(self._shared, matches[:count])

    def verify_copies(self, row_ids: Sequence[int]) -> None:
        """Recompute these items' vectors, and correct the shared index where it was wrong."""
        copies = self._home[VectorStore].load_embeddings(row_ids)
        nodes = list(self._home.nodes.get_by_row_ids(list(copies)).values())
        vectors = self._compute(nodes)
        corrections = {}
        for node in nodes:
            if vectors[node.id] @ decode_vector(copies[node.row_id]) < _MIN_COSINE_OF_COPY:
                corrections[node.id] = vectors[node.id]
        if self._shared and corrections:
            with self._catch_failure():
                self._shared.put(corrections)

    def upload_missing(self, row_ids: Sequence[int]) -> int:
        """Upload those vectors of these items that the shared index lacks, and return how many."""
        if self._shared:
            with self._catch_failure():
                stored = self._home[VectorStore].load_embeddings(row_ids)
                nodes = self._filter_published(
                    self._home.nodes.get_by_row_ids(list(stored)).values()
                )
                present = self._shared.load([node.id for node in nodes])
                vectors = {
                    node.id: decode_vector(stored[node.row_id])
                    for node in nodes
                    if node.id not in present
                }
                self._shared.put(vectors)
                return len(vectors)
        return 0

    def close(self) -> None:
        """Disconnect from the shared index."""
        if self._shared:
            self._shared.close()

    @contextmanager
    def _catch_failure(self) -> Iterator[None]:
        try:
            yield
        except SharedIndexError as error:
            self.close()
            self._shared = None
            self.error = error

    def _download(self, shared: SharedIndex, row_ids: Collection[int]) -> None:
        if nodes := self._filter_published(self._load_missing(row_ids)):
            vectors = shared.load([node.id for node in nodes])
            self._store([node for node in nodes if node.id in vectors], vectors, is_copy=True)
            self.copied += len(vectors)

    def _compute(self, nodes: Sequence[KnowledgeNode]) -> dict[str, Array]:
        if not nodes:
            return {}
        linked = self._home.nodes.get_bridges([node.id for node in nodes])
        matrix = self._model.embed([_extract_text(node, node.id in linked) for node in nodes])
        vectors = {node.id: vector for node, vector in zip(nodes, matrix, strict=True)}
        self._store(nodes, vectors, is_copy=False)
        self.computed += len(nodes)
        return vectors

    def _store(
        self, nodes: Sequence[KnowledgeNode], vectors: Mapping[str, Array], *, is_copy: bool
    ) -> None:
        rows = [
            NodeVector(node.row_id, vectors[node.id].astype("<f2").tobytes(), is_copy)
            for node in nodes
        ]
        if rows:
            self._home[VectorStore].put(rows)

    def _load_missing(self, row_ids: Collection[int]) -> list[KnowledgeNode]:
        missing = self._home[VectorStore].filter_missing(row_ids)
        return list(self._home.nodes.get_by_row_ids(missing).values())

    def _filter_published(self, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        public = [node for node in nodes if node.is_public and node.kind in SEARCHABLE_KINDS]
        withheld = self._home.messages.find_withheld({node.id for node in public})
        return [node for node in public if node.id not in withheld]


def _extract_text(node: KnowledgeNode, is_linked: bool) -> str:
    """Return an item's text and topics, the only parts that are worth embedding.

    A linked item must not match by parts that its readers neither see nor rate (RECALL-107).
    """
    if is_linked:
        return one_line(node.text, MAX_SHOWN_CHARS)
    body = canonical.decode(node.data)["body"]
    return " ".join([str(body.get("text", "")), *body.get("topics", ())])
