"""Count the votes of a region, in which each cluster has one vote.

A proposal is published in the region's own cluster and reaches the others in its summary. Members
cast ordinary ballots in their own clusters, whose summaries carry the signatures back. Every reader
counts them against each cluster's roster, so no bridge is trusted for a result.

A cluster votes yes once two thirds of its members have. A region, including one inside the voting
region, does so once two thirds of its clusters have. Verified ballots are stored like local ones,
so a later summary cannot take them back.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Literal, NamedTuple

from peer.extensions.collective.summaries import ClusterDirectory
from peer.extensions.collective.voting.electorate import get_regional_keys
from peer.extensions.collective.voting.store import StoredProposal, VoteStore, to_stored_proposal
from peer.extensions.collective.wire.summary import (
    is_inside,
    list_subclusters,
    list_voting_clusters,
)
from peer.extensions.collective.wire.voting import (
    Electorate,
    Proposal,
    SignedBallot,
    Slot,
    build_electorate,
    check_ballot_signature,
    compute_quorum,
    compute_region_digest,
    tally_ballots,
)
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import JsonModel
from peer.kernel.item_kinds import parse_extension_body
from soma_protocol import canonical, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import Roster
from soma_protocol.messages import ItemHead, item_hash, parse_item
from soma_protocol.records import record, replace
from soma_protocol.relay import cluster_of

ClusterChoice = Literal["yes", "no", "undecided", "unknown"]


@record
class ClusterTally(JsonModel):
    """The vote of one cluster or region on a regional proposal.

    Attributes:
        vote: `yes`, `no` (a quorum is no longer possible), `undecided`, or `unknown` if the
            cluster's roster cannot be verified.
        yes: The number of voters in favour.
        no: The number of voters against.
        voters: The number of its eligible members or, for a region, of its clusters.
        needed: The number of yes votes required.
        clusters: For a region, the tallies of its clusters.
    """

    cluster: str
    vote: ClusterChoice
    yes: int = 0
    no: int = 0
    voters: int = 0
    needed: int = 0
    clusters: tuple[ClusterTally, ...] = ()


class RegionalVote(NamedTuple):
    """A proposal of a region.

    Attributes:
        region: The current roster of the region's own cluster.
        is_reported_agreed: Whether the region's summary claims that the proposal has passed.
    """

    proposal: StoredProposal
    region: Roster
    is_reported_agreed: bool = False

    @property
    def slot(self) -> Slot:
        """The voting round that ballots on this proposal name."""
        digest = compute_region_digest(self.region.network, self.region.cluster)
        return Slot(self.proposal.key, self.proposal.roster, digest, self.proposal.version)

    def build_electorate(self, roster: Roster) -> Electorate:
        """Return the voters of one cluster in this vote."""
        return replace(build_electorate(roster, self.slot.roster_hash), roster=self.slot.roster)


class RegionalVotes:
    """Finds and counts regional votes. An instance must not outlive one query."""

    def __init__(self, peer: LocalPeer) -> None:
        self._peer = peer
        self._directory = ClusterDirectory(peer)

    def list_own(self) -> list[RegionalVote]:
        """Return the proposals that the local cluster puts to the clusters of its region."""
        keys = get_regional_keys(self._peer)
        roster = self._directory.get_roster(self._peer.identity.cluster)
        return [
            RegionalVote(proposal, roster)
            for proposal in self._peer.home[VoteStore].list_proposals()
            if roster is not None and proposal.key in keys
        ]

    def list_received(self) -> list[RegionalVote]:
        """Return the proposals of the regions to which the local cluster belongs."""
        local = self._peer.identity.cluster
        votes: dict[str, RegionalVote] = {}
        for cluster, copies in sorted(self._directory.copies.items()):
            has_proposals = any(stored.summary.proposals for stored in copies)
            region = self._directory.get_roster(cluster) if has_proposals else None
            if region is not None and any(
                name == local or is_inside(local, name) for name in list_voting_clusters(region)
            ):
                for vote in self._iter_announced(region):
                    votes.setdefault(vote.proposal.hash, vote)
        return list(votes.values())

    def _iter_announced(self, region: Roster) -> Iterator[RegionalVote]:
        for stored in self._directory.list_valid(region.cluster):
            for announced in () if stored.is_withdrawn else stored.summary.proposals:
                with suppress(RuleError):
                    data = announced.item.encode()
                    author = wire.validate(ItemHead, data, "ITEM-2").author
                    item = parse_item(canonical.decode(data), data, item_hash(data), author)
                    item = parse_extension_body(item)
                    is_from_region = cluster_of(author) == region.cluster
                    if isinstance(item.body, Proposal) and is_from_region:
                        yield RegionalVote(to_stored_proposal(item), region, announced.agreed)

    def _list_voting_rosters(self, parent: Roster, clusters: list[str]) -> list[Roster]:
        """Return the verified rosters of the clusters, at any depth, whose members cast ballots."""
        rosters = []
        for cluster in clusters:
            if roster := self._directory.get_linked_roster(parent, cluster):
                inner = list_subclusters(roster)
                rosters += self._list_voting_rosters(roster, inner) if inner else [roster]
        return rosters

    def get_local_electorate(self, vote: RegionalVote) -> Electorate | None:
        """Return the local cluster's voters, or None if its members have no ballot in a vote."""
        for roster in self._list_voting_rosters(vote.region, list_voting_clusters(vote.region)):
            if roster.cluster == self._peer.identity.cluster:
                return vote.build_electorate(roster)
        return None

    def store_ballots(self, vote: RegionalVote) -> None:
        """Verify and store the new ballots in the summaries of the voting clusters (REGION-3)."""
        store = self._peer.home[VoteStore]
        known = set(store.list_ballots(vote.slot))
        verified = []
        for roster in self._list_voting_rosters(vote.region, list_voting_clusters(vote.region)):
            for ballot in sorted(set(self._iter_reported_ballots(vote, roster)) - known):
                with suppress(RuleError):
                    verified.append(check_ballot_signature(ballot, roster.network))
        if verified:
            with self._peer.home.transaction():
                store.add_ballots(verified, vote.proposal.id)

    def _iter_reported_ballots(self, vote: RegionalVote, roster: Roster) -> Iterator[SignedBallot]:
        """Yield the unverified ballots of a cluster's voters, from every copy of its summary."""
        voter_keys = vote.build_electorate(roster).name_by_key
        slot = vote.slot
        for stored in self._directory.copies.get(roster.cluster, ()):
            for reported in stored.summary.ballots:
                if reported.proposal != vote.proposal.hash:
                    continue
                for yes, signatures in ((True, reported.yes), (False, reported.no)):
                    for key, sig in dict(signatures).items():
                        if key in voter_keys:
                            yield SignedBallot(slot, vote.proposal.choice, yes, key, sig)

    def has_passed(self, vote: RegionalVote) -> bool:
        """Return whether the local peer has recorded a verified quorum for a proposal."""
        return (vote.slot, vote.proposal.choice) in self._peer.home[VoteStore].list_results()

    def count(self, vote: RegionalVote) -> ClusterTally:
        """Return the region's tally, from the stored ballots."""
        ballots = self._peer.home[VoteStore].list_ballots(vote.slot)

        def count_region(region: Roster, clusters: list[str]) -> ClusterTally:
            parts = tuple(count_cluster(region, cluster) for cluster in clusters)
            choices = [part.vote for part in parts]
            total = _decide(region.cluster, choices.count("yes"), choices.count("no"), len(parts))
            return replace(total, clusters=parts)

        def count_cluster(parent: Roster, cluster: str) -> ClusterTally:
            roster = self._directory.get_linked_roster(parent, cluster)
            if roster is None:
                return ClusterTally(cluster, "unknown")
            if inner := list_subclusters(roster):
                return count_region(roster, inner)
            electors = vote.build_electorate(roster)
            result = tally_ballots(electors, vote.slot, ballots)
            yes = len(result.yes.get(vote.proposal.choice, ()))
            no = len(result.no.get(vote.proposal.choice, ()))
            return _decide(cluster, yes, no, len(electors.names))

        return count_region(vote.region, list_voting_clusters(vote.region))


def _decide(cluster: str, yes: int, no: int, voters: int) -> ClusterTally:
    needed = compute_quorum(voters)
    choice: ClusterChoice = "undecided"
    if yes >= needed:
        choice = "yes"
    elif no and no > voters - needed:
        choice = "no"
    return ClusterTally(cluster, choice, yes, no, voters, needed)
