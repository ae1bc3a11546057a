"""Keep the semantic index of a home current in ticks.

`peer knowledge index` leaves a marker in the home, which applies to all its present and future
peers. The marker holds the model's directory, because a scheduled tick lacks the environment
variables that may have moved the cache. Without the marker, this job never loads the model.
"""

from __future__ import annotations

import os
from contextlib import closing, suppress

from peer.extensions.search.state_keys import VECTOR_DELETION_FAILED_AT
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import get_home_root, read_private, write_private
from peer.knowledge.settings import MEMORY
from soma_protocol.errors import HomeError

MARKER_FILE = "embedding-model"
MAX_EMBEDDINGS_PER_TICK = 250  # About five seconds of work.
DELETION_RETRY_MS = 5 * 60_000  # An unreachable server must not delay every tick.


def get_marker_path(folder: str) -> str:
    """Return the path of the marker of the home that has the identity in `folder`."""
    return os.path.join(get_home_root(folder), MARKER_FILE)


def enable_indexing(folder: str, model_dir: str) -> None:
    """Make ticks embed new items, for all peers of the home that has the identity in `folder`."""
    write_private(get_marker_path(folder), os.fsencode(model_dir))


def read_model_dir(folder: str) -> str | None:
    """Return the model's directory from the marker, or None unless that is private and readable."""
    marker = get_marker_path(folder)
    if os.path.isfile(marker):
        with suppress(HomeError):
            return os.fsdecode(read_private(marker)) or None
    return None


def embed_new_items(peer: LocalPeer, problems: list[str]) -> None:
    """Embed a batch of new items if indexing is possible, and add any failure to `problems`."""
    if peer.folder is None:
        return
    marker = get_marker_path(peer.folder)
    is_enabled = os.path.isfile(marker)
    if not (is_enabled or peer.settings[MEMORY].postgres):
        return
    from peer.extensions.search.vectors import VectorStore

    if peer.home[VectorStore].list_deletions():
        _delete_with_backoff(peer, problems)
    if not is_enabled or not peer.home[VectorStore].count_unembedded():
        return
    model_dir = os.fsdecode(read_private(marker))
    if not os.path.isdir(model_dir) or not peer.should_continue():
        return
    from peer.extensions.search import embedding
    from peer.extensions.search.embedding.postgres import open_shared_index
    from peer.extensions.search.embedding.semantic import SemanticIndex

    shared = open_shared_index(peer.settings[MEMORY].postgres, peer.identity)
    try:
        with (
            embedding.wrap_model_errors(),
            closing(SemanticIndex(peer.home, embedding.load_model(model_dir), shared)) as index,
        ):
            index.embed_pending(MAX_EMBEDDINGS_PER_TICK, peer.progress)
    except embedding.ModelError as error:
        problems.append(str(error))
        return
    if index.source.error is not None:
        problems.append(f"new items were embedded locally, because {index.source.error}")


def _delete_with_backoff(peer: LocalPeer, problems: list[str]) -> None:
    now_ms = peer.clock.wall_ms()
    if 0 <= now_ms - peer.home.state.get(VECTOR_DELETION_FAILED_AT) < DELETION_RETRY_MS:
        return
    from peer.extensions.search.embedding.full_index import apply_deletions
    from peer.extensions.search.embedding.postgres import SharedIndexError, open_shared_index

    shared = open_shared_index(peer.settings[MEMORY].postgres, peer.identity)
    try:
        apply_deletions(peer.home, shared)
    except SharedIndexError as error:
        problems.append(f"embeddings of deleted items remain on the server, because {error}")
        with peer.home.transaction(durable=False):
            peer.home.state.put(VECTOR_DELETION_FAILED_AT, now_ms)
    finally:
        if shared is not None:
            shared.close()
