"""Fetch summaries during a regional vote, and count its ballots only after a change."""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.delivery.summaries import REVISION_KEY, fetch_summaries
from peer.governance.authorization import get_authorization
from peer.storage import statistics
from peer.storage.key_value import REGIONAL_VOTES_KEY

_COUNTED_KEY = "regional_votes_counted"


def follow_regional_votes(peer: LocalPeer) -> None:
    """Store the ballots in new summaries, and record the results of the local region's votes."""
    fetch_summaries(peer)
    state = peer.home.state
    votes = statistics.summarize_votes(peer.home.db)
    root_version = get_authorization(peer).trust.root.version
    stamp = f"{state.age_days} {root_version} {state.get_int(REVISION_KEY)} {votes}"
    if stamp == state.get_text(_COUNTED_KEY):
        return
    from peer.voting.reporting import tally_regional_votes

    has_votes = tally_regional_votes(peer)
    with peer.home.transaction(durable=False):
        state.put_all({_COUNTED_KEY: stamp, REGIONAL_VOTES_KEY: int(has_votes)})
