"""Bring a home's vector index and its cluster's shared index fully up to date."""

from __future__ import annotations

import sys
from contextlib import closing
from typing import NamedTuple

from peer.agents.memory.indexing import index_files, index_history
from peer.extensions.search import embedding
from peer.extensions.search.embedding.nearest import update_index
from peer.extensions.search.embedding.postgres import SharedIndex
from peer.extensions.search.embedding.semantic import Progress, SemanticIndex
from peer.extensions.search.embedding.similarity import embed_passages
from peer.extensions.search.vectors import VectorStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home

_BATCH_SIZE = 200


class IndexCounts(NamedTuple):
    """The work that `build_full_index` did.

    Attributes:
        indexed: The items that were new to the local index.
        embedded: The embeddings that this machine computed.
        copied: The embeddings that came from the shared index.
        uploaded: The earlier embeddings that the shared index lacked.
    """

    indexed: int
    embedded: int
    copied: int
    uploaded: int


def build_full_index(home: Home, shared: SharedIndex | None, progress: Progress) -> IndexCounts:
    """Index every item. Without a shared index, also recompute all vectors that came from one.

    Raises:
        ModelError: The model failed.
        SharedIndexError: The server failed. The work that was done until then is kept.
    """
    pending = home[VectorStore].count_unembedded()
    uploaded = 0
    with embedding.wrap_model_errors(), closing(SemanticIndex(home, shared=shared)) as index:
        if shared is not None:
            shared.check()
        apply_deletions(home, shared)
        row_ids = home[VectorStore].list_row_ids()
        for start in range(0, len(row_ids), _BATCH_SIZE):
            batch = row_ids[start : start + _BATCH_SIZE]
            if shared is None:
                index.source.verify_copies(home[VectorStore].filter_copies(batch))
            else:
                uploaded += index.source.upload_missing(batch)
            progress(start + len(batch), len(row_ids), "items checked")
        index.embed_pending(sys.maxsize, progress)
        home[VectorStore].clear_segments()  # Another version of Faiss may have written them.
        update_index(home)
    if index.source.error is not None:
        raise index.source.error
    return IndexCounts(pending, index.source.computed, index.source.copied, uploaded)


def index_past(agent: LocalPeer, progress: Progress) -> int:
    """Embed all new passages of an agent's past, and return their number.

    Raises:
        ModelError: The model failed. The work that was done until then is kept.
    """
    index_history(agent)
    index_files(agent)
    total = 0
    with embedding.wrap_model_errors():
        for done, total in embed_passages(agent.home, embedding.load_embedder()):
            progress(done, total, "passages indexed")
    return total


def apply_deletions(home: Home, shared: SharedIndex | None) -> None:
    """Delete the items that the home has erased or expired from the shared index (RECALL-9).

    Raises:
        SharedIndexError: The server failed. The remaining deletions stay queued.
    """
    while item_ids := home[VectorStore].list_deletions():
        if shared is not None:
            shared.delete(item_ids)
        home[VectorStore].finish_deletions(item_ids)
