"""Carry regional votes in summaries: write proposals and ballots, and count those received."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator
from functools import cache, partial
from itertools import islice

from peer.extensions.collective.state_keys import REGIONAL_RESETS
from peer.extensions.collective.voting.proposals import list_proposals
from peer.extensions.collective.voting.regional import ClusterTally, RegionalVotes
from peer.extensions.collective.voting.store import VoteStore
from peer.extensions.collective.voting.tally import get_round_state
from peer.extensions.collective.wire.limits import (
    regional_proposal_bytes_max,
    summary_ballots_max,
    summary_votes_max,
)
from peer.extensions.collective.wire.summary import ClusterBallots, RegionalProposal, Summary
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.remote_members import count_cluster_resets
from soma_protocol.errors import NotFoundError
from soma_protocol.records import replace

_ANNOUNCED_STATES = ("open", "agreed", "early", "rejected")  # In order of priority.


def tally_regional_votes(peer: LocalPeer) -> bool:
    """Store the received ballots, and record each regional proposal that has passed.

    A recorded result stays when the rosters change later, except through a reset (REGION-4).

    Returns:
        Whether the local cluster takes part in any regional vote.
    """
    _reopen_after_resets(peer)
    votes = RegionalVotes(peer)
    received = votes.list_received()
    own = votes.list_own()
    current = [vote for vote in own if get_round_state(peer, vote.proposal) in _ANNOUNCED_STATES]
    for vote in (*received, *current):
        votes.store_ballots(vote)
    for vote in (*received, *current):
        if not votes.has_passed(vote) and (tally := votes.count(vote)).vote == "yes":
            resets = {name: count_cluster_resets(peer, name) for name in _list_clusters(tally)}
            with peer.home.transaction():
                peer.home[VoteStore].add_result(vote.slot, vote.proposal.choice)
                peer.home.state.put(REGIONAL_RESETS[vote.proposal.id], json.dumps(resets))
    return bool(received or own)


def _list_clusters(tally: ClusterTally) -> list[str]:
    """Return the clusters, at any depth, whose yes votes a result rests on."""
    parts = [part for part in tally.clusters if part.vote == "yes"]
    return [tally.cluster, *(name for part in parts for name in _list_clusters(part))]


def _reopen_after_resets(peer: LocalPeer) -> None:
    """Forget the results that were counted before a reset, because a thief may have voted."""
    state = peer.home.state
    count_resets = cache(partial(count_cluster_resets, peer))
    for proposal_id in sorted(state.list_suffixes(REGIONAL_RESETS)):
        resets = json.loads(state.get(REGIONAL_RESETS[proposal_id]) or "{}")
        if any(count_resets(cluster) > count for cluster, count in resets.items()):
            with peer.home.transaction():
                peer.home[VoteStore].delete_result(proposal_id)
                state.delete(REGIONAL_RESETS[proposal_id])


def add_votes(peer: LocalPeer, summary: Summary) -> Summary:
    """Return the summary with as many proposals and ballots as its limits allow."""
    return replace(
        summary,
        proposals=tuple(islice(_iter_proposals(peer), summary_votes_max)),
        ballots=tuple(islice(_iter_ballots(peer), summary_votes_max)),
    )


def _iter_proposals(peer: LocalPeer) -> Iterator[RegionalProposal]:
    """Yield the region's current proposals, serving their authors round-robin."""
    statuses = [
        status
        for status in list_proposals(peer, include_closed=True)
        if status.region is not None
        and status.region.cluster == peer.identity.cluster
        and status.state in _ANNOUNCED_STATES
    ]
    turns = Counter[str]()
    ranks: dict[str, tuple[int, int]] = {}
    for status in sorted(statuses, key=lambda status: _ANNOUNCED_STATES.index(status.state)):
        turns[status.sender] += 1
        ranks[status.id] = (turns[status.sender], len(ranks))
    for status in sorted(statuses, key=lambda status: ranks[status.id]):
        try:
            message = peer.home.messages.get(status.id)
        except NotFoundError:
            continue
        if message.has_content and len(message.data) <= regional_proposal_bytes_max:
            yield RegionalProposal(item=message.data.decode(), agreed=status.state == "agreed")


def _iter_ballots(peer: LocalPeer) -> Iterator[ClusterBallots]:
    """Yield the local members' ballots by proposal, those on undecided proposals first."""
    votes = RegionalVotes(peer)
    free_count = summary_ballots_max
    for vote in sorted(votes.list_received(), key=lambda vote: vote.is_reported_agreed):
        electors = votes.get_local_electorate(vote)
        if electors is None:
            continue
        ballots = sorted(
            ballot
            for ballot in peer.home[VoteStore].list_ballots(vote.slot)
            if ballot.choice == vote.proposal.choice and ballot.voter in electors.name_by_key
        )
        if 0 < len(ballots) <= free_count:
            free_count -= len(ballots)
            yield ClusterBallots(
                proposal=vote.proposal.hash,
                yes=tuple((ballot.voter, ballot.sig) for ballot in ballots if ballot.yes),
                no=tuple((ballot.voter, ballot.sig) for ballot in ballots if not ballot.yes),
            )
