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


def enable_indexing(folder: str, model_dir: str) -> None:
    """Make ticks embed new items, for all peers of the home that has the identity in `folder`."""
    write_private(os.path.join(get_home_root(folder), MARKER_FILE), os.fsencode(model_dir))


def prepare_for_hooks(peer: Context) -> None:
    """Index new items and store the discredited authors, so that a prompt waits for neither."""
    if peer.folder is None:
        return
    home = peer.home
    summary = statistics.summarize_knowledge(home.db)
    if not summary or summary == home.state.get_text(statistics.PREPARED_KEY):
        return
    from peer.reputation.scores import ReputationScorer

    with suppress(HomeError):  # The next search does the work instead, or reports the error.
        home.knowledge_index.update(peer.progress)
        discredited = " ".join(ReputationScorer(home, peer.address).list_discredited())
        with home.transaction(durable=False):
            home.state.put_all(
                {statistics.PREPARED_KEY: summary, statistics.DISCREDITED_KEY: discredited}
            )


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
