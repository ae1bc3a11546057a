"""Find proposals and report the state of each."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple

from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel, Row, format_timestamp
from peer.storage.governance.votes import StoredProposal
from peer.voting import tally
from peer.voting.electorate import (
    VotableKey,
    get_compromised_keys,
    get_electors,
    get_vetoed_hashes,
    get_votable_keys,
)
from peer.voting.regional import ClusterTally, RegionalVotes
from soma_protocol import canonical
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import Proposal
from soma_protocol.names import to_short_name
from soma_protocol.page import ALL
from soma_protocol.records import record, replace
from soma_protocol.voting import Electorate, encode_ballot, find_double_votes, tally_ballots

ProposalState = Literal[
    "open", "agreed", "rejected", "vetoed", "void", "outdated", "early", "unverified"
]


@record
class ProposalStatus(JsonModel):
    """A proposal together with the current state of its vote, as shown by `peer charter vote list`.

    Attributes:
        id: The id of the proposal's item.
        key: The setting that is voted on.
        value: The proposed value.
        reason: The proposer's reason.
        sender: The proposer's name.
        at: When it was proposed, as a formatted timestamp.
        state: `open`, `agreed`, `rejected` (too many members voted no), `vetoed`, `void` (its
            voting round was invalidated), `outdated`, or `early` (an earlier round is still open).
            A region's proposal is `unverified` if the ballots do not prove its reported win.
        version: The voting round for this key.
        roster: The version of the roster whose members vote.
        yes: The members who voted yes.
        no: The members who voted no.
        missing: The members who have not voted.
        void: The `name` and the conflicting `ballots` of each member who voted twice.
        compromised: The members whose ballots do not count because all their keys are compromised.
        needed: The number of yes votes required, or None if the voters are not known yet.
        voters: The number of eligible voters, or None if they are not known yet.
        region: For a regional vote, the tally by cluster. The other counts then cover only the
            local cluster, and are empty if its members cast no ballots.
    """

    id: str
    key: str
    value: str
    reason: str
    sender: str
    at: str
    state: ProposalState
    version: int
    roster: int
    yes: tuple[str, ...] = ()
    no: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    void: tuple[Row, ...] = ()
    compromised: tuple[str, ...] = ()
    needed: int | None = None
    voters: int | None = None
    region: ClusterTally | None = None


class ProposalSummary(NamedTuple):
    """A proposal as presented to a steward who may veto it.

    Attributes:
        id: The id of the proposal's item.
        hash: The hash that a veto must name.
        scope: The cluster that votes.
        description: A locally generated summary.
        quoted: The proposer's own text, which is untrusted.
    """

    id: str
    hash: str
    scope: str
    description: str
    quoted: tuple[str, ...]


def find_proposal(peer: LocalPeer, prefix: str) -> ProposalSummary:
    """Look up a proposal by id prefix and summarize it for a steward.

    Raises:
        NotFoundError: No such item exists, or it was erased or is not processed yet.
        UsageError: The item is not a proposal.
    """
    proposal = load_proposal(peer, prefix)
    votable = get_votable_keys(peer).get(proposal.key)
    is_regional = votable is not None and votable.is_regional
    voters = "region's clusters" if is_regional else f"members of roster {proposal.roster}"
    description = (
        f"{proposal.author} proposes a value for {proposal.key} (version {proposal.version}); the "
        f"{voters} vote on it"
    )
    quoted = (f"{proposal.key} = {proposal.value}",)
    return ProposalSummary(proposal.id, proposal.hash, peer.identity.cluster, description, quoted)


def list_proposals(
    peer: LocalPeer, *, include_closed: bool = False, include_regional: bool = True
) -> list[ProposalStatus]:
    """Return the open, agreed and rejected proposals with their votes.

    Args:
        peer: The local peer.
        include_closed: Whether to add the proposals in every other state.
        include_regional: Whether to include the proposals on which several clusters vote.
    """
    votable_keys = get_votable_keys(peer)
    statuses = []
    for proposal in peer.home.votes.list_proposals():
        votable = votable_keys.get(proposal.key)
        if votable is not None and votable.is_regional:
            continue
        state = get_proposal_state(peer, proposal, votable)
        if include_closed or state in ("open", "agreed"):
            status = _build_status(peer, proposal, state, get_electors(peer, proposal.roster))
            # The round stays open for other values, so the ballots alone decide this state.
            if state == "open" and len(status.no) > (status.voters or 0) - (status.needed or 0):
                status = replace(status, state="rejected")
            statuses.append(status)
    if include_regional:
        statuses += _iter_regional_statuses(peer, include_closed)
    return statuses


def _iter_regional_statuses(peer: LocalPeer, include_closed: bool) -> Iterator[ProposalStatus]:
    votes = RegionalVotes(peer)
    for vote in votes.list_own():
        state = get_proposal_state(peer, vote.proposal, get_votable_keys(peer)[vote.proposal.key])
        if include_closed or state in ("open", "agreed"):
            region = votes.count(vote)
            if state == "open" and region.vote == "no":
                state = "rejected"
            yield replace(_build_status(peer, vote.proposal, state, None), region=region)
    for vote in votes.list_received():
        region = votes.count(vote)
        state = "rejected" if region.vote == "no" else "open"
        if vote.is_reported_agreed:
            state = "agreed" if region.vote == "yes" or votes.has_passed(vote) else "unverified"
        electors = votes.get_local_electorate(vote)
        status = _build_status(peer, vote.proposal, state, electors)
        # Only the region's bridge has signed the proposal, and it could name any author.
        yield replace(status, region=region, sender=f"{status.sender} (unverified)")


def _build_status(
    peer: LocalPeer, proposal: StoredProposal, state: ProposalState, electors: Electorate | None
) -> ProposalStatus:
    return ProposalStatus(
        id=proposal.id,
        key=proposal.key,
        value=proposal.value,
        reason=proposal.reason,
        sender=to_short_name(proposal.author, peer.identity.cluster),
        at=format_timestamp(proposal.at),
        state=state,
        version=proposal.version,
        roster=proposal.roster,
        **_count_ballots(peer, proposal, electors),
    )


def find_round_blocker(proposals: Sequence[ProposalStatus]) -> ProposalStatus | None:
    """Return a rejected proposal of a round in which no value can pass any more, or None.

    A member votes yes only once per round, so the supporters of rejected values are lost to the
    others. A steward's denial of the returned proposal starts a new round.

    Args:
        proposals: The results of `list_proposals` for one key.
    """
    rejected = [
        proposal
        for proposal in proposals
        if proposal.state == "rejected" and proposal.region is None
    ]
    supporters = {name for proposal in rejected for name in proposal.yes}
    if rejected and (rejected[0].voters or 0) - len(supporters) < (rejected[0].needed or 0):
        return rejected[0]
    return None


def get_proposal_state(
    peer: LocalPeer, proposal: StoredProposal, votable: VotableKey | None
) -> ProposalState:
    """Determine a proposal's state from the stored certificates and vetoes.

    Args:
        peer: The local peer.
        proposal: A proposal that was published in the local cluster.
        votable: The charter's declaration of its key, or None if there is none.
    """
    if proposal.hash in get_vetoed_hashes(peer):
        return "vetoed"
    agreed = tally.get_agreed_values(peer).get(proposal.key)
    if agreed is not None and (agreed.proposal, agreed.value) == (proposal.hash, proposal.value):
        return "agreed"
    if votable is None or votable.roster != proposal.roster:
        return "outdated"
    if votable.electors is not None:
        slot = votable.electors.make_slot(proposal.key, proposal.version)
        decided = tally.get_decided_slots(peer)
        if slot in decided:
            return "void" if decided[slot] is None else "outdated"
    if proposal.version in tally.get_vetoed_versions(peer, votable):
        return "void"
    open_version = tally.get_open_version(peer, votable)
    if proposal.version == open_version:
        return "open"
    return "early" if proposal.version > open_version else "outdated"


def _count_ballots(peer: LocalPeer, proposal: StoredProposal, electors: Electorate | None) -> Row:
    """Return the vote-count fields of `ProposalStatus`, based on the ballots received so far."""
    if electors is None:
        return {}
    slot = electors.make_slot(proposal.key, proposal.version)
    ballots = peer.home.votes.list_ballots(slot)
    compromised_keys = get_compromised_keys(peer, electors)
    result = tally_ballots(electors, slot, ballots, compromised_keys)
    yes, no = (
        tuple(sorted(by_choice.get(proposal.choice, ()))) for by_choice in (result.yes, result.no)
    )
    network = peer.identity.network
    double_votes = [
        {
            "name": name,
            "ballots": [canonical.decode(encode_ballot(ballot, network)) for ballot in pair],
        }
        for name, pair in find_double_votes(electors, slot, ballots).items()
    ]
    keys_by_name = zip(electors.names, electors.keys, strict=True)
    compromised = {name for name, keys in keys_by_name if compromised_keys.issuperset(keys)}
    missing = set(electors.names) - result.disqualified - {*yes, *no} - compromised
    return {
        "yes": yes,
        "no": no,
        "missing": tuple(sorted(missing)),
        "void": tuple(double_votes),
        "compromised": tuple(sorted(compromised)),
        "needed": electors.quorum,
        "voters": len(electors.names),
    }


def load_proposal(peer: LocalPeer, prefix: str) -> StoredProposal:
    """Return the stored proposal whose id starts with `prefix`."""
    message = peer.home.messages.get(prefix)
    proposal = peer.home.votes.get_proposal(message.id)
    if message.state == "erased":
        raise NotFoundError(
            f"proposal {message.id[:8]} was erased by its author and cannot be voted on"
        )
    if proposal is None and (message.kind, message.audience) == (Proposal.kind, ALL):
        raise NotFoundError(
            f"proposal {message.id[:8]} has not been processed yet; run `peer tick`"
        )
    if proposal is None:
        raise UsageError(
            f"{message.id[:8]} is not a proposal; list proposals with `peer charter vote list`"
        )
    return proposal
