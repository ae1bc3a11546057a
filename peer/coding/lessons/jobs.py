"""The tick's job that keeps the indexes for agents' hooks current."""

from __future__ import annotations

from contextlib import suppress

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.service.tick.jobs import Job
from soma_protocol.errors import HomeError


def prepare_for_hooks(peer: LocalPeer) -> None:
    """Index new items and store the discredited authors, so that a prompt waits for neither."""
    if peer.folder is None:
        return
    home = peer.home
    summary = statistics.summarize_knowledge(home.db)
    if not summary or summary == home.state.get(state_keys.KNOWLEDGE_STAMP):
        return
    from peer.coding.lessons.triggers.lookup import index_triggers
    from peer.knowledge.reputation.scores import ReputationScorer
    from peer.knowledge.storage.index import KnowledgeIndex

    with suppress(HomeError):  # The next search does the work instead, or reports the error.
        home[KnowledgeIndex].update(peer.progress)
        index_triggers(home)
        discredited = " ".join(ReputationScorer(home, peer.address).list_discredited())
        with home.transaction(durable=False):
            home.state.put_all(
                {state_keys.KNOWLEDGE_STAMP: summary, state_keys.DISCREDITED_PEERS: discredited}
            )


WRITTEN = (Job("search index", lambda tick: prepare_for_hooks(tick.peer), acts=False),)
