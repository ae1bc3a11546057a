"""The tick's jobs that keep the indexes for agents' hooks and searches current."""

from __future__ import annotations

from peer.extensions.search.indexing import embed_new_items, prepare_for_hooks
from peer.service.tick.jobs import Job

WRITTEN = (
    Job("search index", lambda tick: prepare_for_hooks(tick.peer), acts=False),
    Job("embeddings", lambda tick: embed_new_items(tick.peer, tick.report.problems), acts=False),
)
