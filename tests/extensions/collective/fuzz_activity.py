"""The proposals and votes in a fuzz case; see `tests.fuzz.stewards.ACTIVITIES`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from peer.extensions.collective.voting import proposals
from peer.extensions.collective.voting.proposals import MIN_VOTERS, select_voters
from peer.extensions.collective.voting.publishing import cast_vote, publish_proposal
from peer.trust.governance.authorization import get_authorization
from tests.support.homes import collective as homes

if TYPE_CHECKING:
    from tests.fuzz.world import World

KINDS = ("proposal", "vote")
VOTE_KEY = "pace"


def act(world: World, author: str) -> None:
    """Vote for an open proposal, or propose a value if there is none, and expect delivery."""
    peer = world.network.peers[author]
    if get_authorization(peer).is_mailbox:  # A mailbox has no vote.
        return
    before = _count_own_voting_items(world, author)
    open_proposals = [
        proposal
        for proposal in proposals.list_proposals(peer)
        if proposal.state == "open" and author in proposal.missing
    ]
    peer.last_polled_ms.clear()
    if open_proposals:
        cast_vote(peer, open_proposals[0].id, yes=True)
    elif len(select_voters(peer)) >= MIN_VOTERS:
        publish_proposal(peer, VOTE_KEY, f"value {before} of {author}")
    for _ in range(_count_own_voting_items(world, author) - before):
        world.expect_delivery(author, "all", "proposal" if not open_proposals else "vote")


def _count_own_voting_items(world: World, author: str) -> int:
    return len(homes.list_written(world.network.peers[author], "proposal", "vote"))


def find_violations(world: World, name: str) -> list[str]:
    """Describe the ballots in a home that no voter ever signed."""
    cast = {
        entry.id
        for peer in world.network.peers.values()
        for entry in homes.list_written(peer, "vote")
    }
    ballots = homes.list_ballot_ids(world.network.peers[name])
    return [f"counts {item[:8]}, which no voter cast" for item in ballots if item not in cast]
