"""Fetch summaries during a regional vote, and count its ballots only after a change."""

from __future__ import annotations

from peer.extensions.collective.state_keys import (
    HAS_REGIONAL_VOTES,
    REGIONAL_VOTES_STAMP,
    SUMMARY_REVISION,
)
from peer.extensions.collective.statistics import summarize_votes
from peer.extensions.collective.summaries import fetch_summaries
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization


def follow_regional_votes(peer: LocalPeer) -> None:
    """Store the ballots in new summaries, and record the results of the local region's votes."""
    fetch_summaries(peer)
    state = peer.home.state
    votes = summarize_votes(peer.home.db)
    root_version = get_authorization(peer).trust.root.version
    stamp = f"{state.age_days} {root_version} {state.get(SUMMARY_REVISION)} {votes}"
    if stamp == state.get(REGIONAL_VOTES_STAMP):
        return
    from peer.extensions.collective.voting.reporting import tally_regional_votes

    has_votes = tally_regional_votes(peer)
    with peer.home.transaction(durable=False):
        state.put_all({REGIONAL_VOTES_STAMP: stamp, HAS_REGIONAL_VOTES: int(has_votes)})
