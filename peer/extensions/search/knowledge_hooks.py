"""Add the search by meaning to shared knowledge."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from peer.extensions.search.indexing import read_model_dir
from peer.knowledge.hooks import KnowledgeHooks
from peer.knowledge.settings import MEMORY

if TYPE_CHECKING:
    from collections.abc import Collection

    from peer.home.local_peer import LocalPeer
    from peer.home.storage import Home
    from peer.home.storage.paths import Identity
    from peer.knowledge.hooks import SemanticSearch, Similarity
    from peer.knowledge.storage.index import NodeFilter


class SearchKnowledgeHooks(KnowledgeHooks):
    """The additions of this extension."""

    def open_semantic_search(self, home: Home, folder: str, identity: Identity) -> SemanticSearch:
        """Return the search with the embedding model."""
        from peer.extensions.search.embedding.postgres import open_shared_index
        from peer.extensions.search.embedding.search import ModelSearch
        from peer.home.config.settings import load_settings

        url = load_settings(folder, os.environ)[MEMORY].postgres
        return ModelSearch(home, open_shared_index(url, identity), read_model_dir(folder))

    def compare_meanings(
        self, peer: LocalPeer, text: str, node_filter: NodeFilter, row_ids: Collection[int]
    ) -> dict[int, float]:
        """Compare with the embedding model, unless `memory.inject` forbids that."""
        # A simulation must not depend on its machine.
        if peer.folder is None or peer.settings[MEMORY].inject != "yes":
            return {}
        from peer.extensions.search.embedding.search import compare_meanings

        return compare_meanings(peer, text, node_filter, row_ids)

    def open_similarity(self, peer: LocalPeer, folder: str) -> Similarity | None:
        """Return the search with the embedding model, if this machine has that."""
        from peer.extensions.search import embedding

        model_dir = read_model_dir(folder)
        if model_dir is None and embedding.list_missing_requirements():
            return None
        from peer.extensions.search.embedding.similarity import ModelSimilarity

        return ModelSimilarity(peer, model_dir or embedding.get_model_dir())
