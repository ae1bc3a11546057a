"""Carry regional votes in summaries: write proposals and ballots, and count those received."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import islice

from peer.core.context import Context
from peer.voting.electorate import get_votable_keys
from peer.voting.proposals import get_proposal_state, list_proposals
from peer.voting.regional import RegionalVotes
from soma_protocol import limits
from soma_protocol.errors import NotFoundError
from soma_protocol.records import replace
from soma_protocol.summary import ClusterBallots, RegionalProposal, Summary

_ANNOUNCED_STATES = ("open", "agreed", "early", "rejected")  # In order of priority.


def tally_regional_votes(peer: Context) -> bool:
    """Store the received ballots, and record each regional proposal that has passed.

    A recorded result stays when the rosters change later (REGION-4).

    Returns:
        Whether the local cluster takes part in any regional vote.
    """
    votes = RegionalVotes(peer)
    received = votes.list_received()
    own = votes.list_own()
    keys = get_votable_keys(peer)
    current = [
        vote
        for vote in own
        if get_proposal_state(peer, vote.proposal, keys[vote.proposal.key]) in _ANNOUNCED_STATES
    ]
    for vote in (*received, *current):
        votes.store_ballots(vote)
    for vote in (*received, *current):
        if not votes.has_passed(vote) and votes.count(vote).vote == "yes":
            with peer.home.transaction():
                peer.home.votes.add_regional_result(vote.proposal, vote.slot)
    return bool(received or own)


def add_votes(peer: Context, summary: Summary) -> Summary:
    """Return the summary with as many proposals and ballots as its limits allow."""
    return replace(
        summary,
        proposals=tuple(islice(_iter_proposals(peer), limits.summary_votes_max)),
        ballots=tuple(islice(_iter_ballots(peer), limits.summary_votes_max)),
    )


def _iter_proposals(peer: Context) -> Iterator[RegionalProposal]:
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
        if message.has_content and len(message.data) <= limits.regional_proposal_bytes_max:
            yield RegionalProposal(item=message.data.decode(), agreed=status.state == "agreed")


def _iter_ballots(peer: Context) -> Iterator[ClusterBallots]:
    """Yield the local members' ballots by proposal, those on undecided proposals first."""
    votes = RegionalVotes(peer)
    free_count = limits.summary_ballots_max
    for vote in sorted(votes.list_received(), key=lambda vote: vote.is_reported_agreed):
        electors = votes.get_local_electorate(vote)
        if electors is None:
            continue
        ballots = sorted(
            ballot
            for ballot in peer.home.votes.list_ballots(vote.slot)
            if ballot.choice == vote.proposal.choice and ballot.voter in electors.name_by_key
        )
        if 0 < len(ballots) <= free_count:
            free_count -= len(ballots)
            yield ClusterBallots(
                proposal=vote.proposal.hash,
                yes=tuple((ballot.voter, ballot.sig) for ballot in ballots if ballot.yes),
                no=tuple((ballot.voter, ballot.sig) for ballot in ballots if not ballot.yes),
            )
