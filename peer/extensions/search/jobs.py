"""The tick's job that embeds new items."""

from __future__ import annotations

from peer.extensions.search.indexing import embed_new_items
from peer.service.tick.jobs import Job

WRITTEN = (
    Job("embeddings", lambda tick: embed_new_items(tick.peer, tick.report.problems), acts=False),
)
