"""Read and forge the embeddings of the search extension."""

from __future__ import annotations

from peer.extensions.search.passage_vectors import PassageVectorStore
from peer.extensions.search.vectors import NodeVector, VectorStore
from peer.home.local_peer import LocalPeer


def list_embeddings(agent: LocalPeer) -> list[bytes]:
    """Return the embeddings of an agent's items and of its past, as little-endian float16."""
    store = agent.home[VectorStore]
    passages = (block.values() for block in agent.home[PassageVectorStore].iter_blocks())
    items = store.load_embeddings(store.list_row_ids()).values()
    return [embedding for block in (items, *passages) for embedding in block]


def forge_shared_embeddings(peer: LocalPeer, embedding: bytes) -> None:
    """Give every item the same embedding, as if it had come from the shared index."""
    store = peer.home[VectorStore]
    store.enable_sharing()
    store.put([NodeVector(row_id, embedding, is_copy=True) for row_id in store.list_row_ids()])
