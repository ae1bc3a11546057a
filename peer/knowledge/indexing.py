"""Keep the full-text index and the semantic index of a home current in ticks.

`peer knowledge index` leaves a marker in the home, which applies to all its present and future
peers. The marker holds the model's directory, because a scheduled tick lacks the environment
variables that may have moved the cache. Without the marker, a tick never loads the model.
"""

from __future__ import annotations

import os
from contextlib import suppress

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.storage import statistics
from peer.storage.paths import get_home_root, read_private, write_private
from soma_protocol.errors import HomeError

MARKER_FILE = "embedding-model"
MAX_EMBEDDINGS_PER_TICK = 250  # About five seconds of work.
_INDEXED_KEY = "indexed_node"  # Spares an idle tick from loading the index.


def enable_indexing(folder: str, model_dir: str) -> None:
    """Make ticks embed new items, for all peers of the home that has the identity in `folder`."""
    write_private(os.path.join(get_home_root(folder), MARKER_FILE), os.fsencode(model_dir))


def index_new_items(peer: Context) -> None:
    """Add new items to the full-text index, so that the hook for a prompt does not have to."""
    home = peer.home
    newest_row_id = statistics.get_newest_node(home.db)
    if peer.folder is None or newest_row_id == home.state.get_int(_INDEXED_KEY):
        return
    with suppress(HomeError):  # The next search indexes them instead, or reports the error.
        home.knowledge_index.update(peer.progress)
        with home.transaction(durable=False):
            home.state.put(_INDEXED_KEY, newest_row_id)


def embed_new_items(peer: Context, report: TickReport) -> None:
    """Embed a batch of new items if indexing is enabled and the model is still installed."""
    if peer.folder is None:
        return
    marker = os.path.join(get_home_root(peer.folder), MARKER_FILE)
    if not os.path.isfile(marker) or not peer.home.vectors.count_unembedded():
        return
    model_dir = os.fsdecode(read_private(marker))
    if not os.path.isdir(model_dir) or not peer.should_continue():
        return
    from peer.knowledge import embedding
    from peer.knowledge.semantic import SemanticIndex

    try:
        with embedding.wrap_model_errors():
            index = SemanticIndex(peer.home, embedding.load_model(model_dir))
            index.embed_pending(MAX_EMBEDDINGS_PER_TICK, peer.progress)
    except embedding.ModelError as error:
        report.problems.append(str(error))
