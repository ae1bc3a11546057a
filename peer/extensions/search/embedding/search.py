"""Run semantic searches, and fall back to the words alone if the model is missing or fails."""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import closing

from peer.extensions.search import embedding
from peer.extensions.search.embedding.postgres import SharedIndex, open_shared_index
from peer.extensions.search.embedding.semantic import SemanticIndex
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from peer.home.text import format_count
from peer.knowledge.hooks import Progress
from peer.knowledge.settings import MEMORY
from peer.knowledge.storage.index import NodeFilter
from soma_protocol.records import record

MAX_EMBEDDINGS_PER_SEARCH = 500  # About ten seconds of work.
MAX_EMBEDDINGS_PER_CALL = 200  # About four seconds of work.
MAX_SEMANTIC_CANDIDATES = 10

_logger = logging.getLogger(__name__)


@record
class ModelSearch:
    """The `SemanticSearch` of a home.

    Attributes:
        shared: Its cluster's shared index, if it has one.
        model_dir: The model's directory, or None for the one in the Hugging Face cache.
    """

    home: Home
    shared: SharedIndex | None = None
    model_dir: str | None = None

    def __call__(
        self,
        text: str,
        node_filter: NodeFilter,
        limit: int,
        row_ids: Collection[int],
        progress: Progress,
    ) -> tuple[dict[int, float] | None, int]:
        """Embed new items and run the search, and warn if it has to fall back."""
        try:
            with embedding.wrap_model_errors():
                if self.model_dir is None and embedding.list_missing_requirements():
                    return None, 0
                model = embedding.load_model(self.model_dir) if self.model_dir else None
                with closing(SemanticIndex(self.home, model, self.shared)) as index:
                    unembedded = index.embed_pending(MAX_EMBEDDINGS_PER_SEARCH, progress)
                    cosines = index.search(text, node_filter, limit, row_ids)
        except embedding.ModelError as error:
            _logger.warning("peer: using full-text search only, because %s", error)
            return None, 0
        if index.source.error is not None:
            _logger.warning("peer: using the local index, because %s", index.source.error)
        if unembedded:
            _logger.warning(
                "%s not in the local semantic index; finish it with `%s`",
                format_count(unembedded, "item is", "items are"),
                embedding.INDEX_COMMAND,
            )
        return cosines, unembedded


def compare_meanings(
    peer: LocalPeer, text: str, node_filter: NodeFilter, row_ids: Collection[int]
) -> dict[int, float]:
    """Return the cosines of the full-text matches and of the nearest insights, by row id.

    The result is empty if the model cannot judge all of them, so that the words alone decide.
    """
    if not embedding.is_comparable(text) or embedding.list_missing_requirements():
        return {}
    shared = open_shared_index(peer.settings[MEMORY].postgres, peer.identity)
    try:
        with (
            embedding.wrap_model_errors(),
            closing(SemanticIndex(peer.home, shared=shared)) as index,
        ):
            index.embed_pending(MAX_EMBEDDINGS_PER_CALL, peer.progress)
            cosines = index.search(
                text, node_filter, MAX_SEMANTIC_CANDIDATES, row_ids, is_automatic=True
            )
    except embedding.ModelError:
        return {}  # `peer knowledge search` reports a broken model.
    return cosines if cosines.keys() >= set(row_ids) else {}
