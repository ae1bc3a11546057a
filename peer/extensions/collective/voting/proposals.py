"""Find proposals and report the state of each."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from peer.extensions.collective.statistics import has_any_vote
from peer.extensions.collective.voting.electorate import get_regional_keys, get_vetoes
from peer.extensions.collective.voting.regional import ClusterTally, RegionalVotes
from peer.extensions.collective.voting.store import StoredProposal, VoteStore
from peer.extensions.collective.voting.tally import (
    RoundState,
    find_regional_decision,
    get_round_state,
)
from peer.extensions.collective.voting.team import TeamVote, TeamVoteState, list_team_votes
from peer.extensions.collective.wire.voting import (
    Electorate,
    Proposal,
    compute_quorum,
    tally_ballots,
)
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import JsonModel, Row, format_timestamp
from peer.trust.policy import Action, allows
from soma_protocol import DAY_MS
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.messages import id_of_hash
from soma_protocol.names import to_short_name
from soma_protocol.page import ALL
from soma_protocol.records import record, replace

ProposalState = RoundState | TeamVoteState | Literal["unverified"]
RECENT_MS = 7 * DAY_MS  # A proposal that has failed is listed for this long.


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
        state: `open`, `agreed`, `rejected` (too many voted no), `lapsed` (undecided at its
            deadline), `vetoed`, `outdated` (a later decision on the key stands), or `untrusted`
            (its author is not in the local peer's team). A region's proposal can also be `void`
            (its round was invalidated), `early` (an earlier round is still open) or `unverified`
            (the ballots do not prove its reported win).
        deadline: When a team's proposal lapses, as a formatted timestamp.
        yes: The members who voted yes.
        no: The members who voted no.
        missing: The other voters.
        needed: The number of yes votes required.
        voters: The number of voters.
        region: For a regional vote, the tally by cluster. The other counts then cover only the
            local cluster, and are empty or None if its members cast no ballots.
    """

    id: str
    key: str
    value: str
    reason: str
    sender: str
    at: str
    state: ProposalState
    deadline: str | None = None
    yes: tuple[str, ...] = ()
    no: tuple[str, ...] = ()
    missing: tuple[str, ...] = ()
    needed: int | None = None
    voters: int | None = None
    region: ClusterTally | None = None


def list_proposals(peer: LocalPeer, *, include_closed: bool = False) -> list[ProposalStatus]:
    """Return proposals with their votes: a team's, newest first, and then the regional ones.

    Args:
        peer: The local peer.
        include_closed: Whether to return all of them. By default they are the open and the agreed
            ones, a team's others of the last seven days, and a region's rejected ones.
    """
    vetoes = get_vetoes(peer)
    since_ms = peer.clock.wall_ms() - RECENT_MS
    statuses = [
        _describe_team_vote(peer, vote)
        for vote in list_team_votes(peer)
        if include_closed
        or vote.state in ("open", "agreed")
        or (
            vote.state != "outdated"
            and max(vote.proposal.at, vetoes.get(vote.proposal.hash, 0)) >= since_ms
        )
    ]
    return [*statuses, *_iter_regional_statuses(peer, include_closed)]


def list_agreed_values(peer: LocalPeer) -> list[Row]:
    """Return the `key`, the `value` and the `proposal` id of each decision that stands, by key.

    A region's decisions are included only in the region's own cluster.
    """
    if not has_any_vote(peer.home.db):
        return []
    choices = {key: find_regional_decision(peer, key) for key in get_regional_keys(peer)}
    for vote in list_team_votes(peer):
        if vote.state == "agreed":
            choices[vote.proposal.key] = vote.proposal.choice
    return [
        {"key": key, "value": choice.value, "proposal": id_of_hash(choice.proposal)}
        for key, choice in sorted(choices.items())
        if choice is not None
    ]


def is_shown_to_agents(peer: LocalPeer, proposal: ProposalStatus) -> bool:
    """Return whether the text of a proposal comes from the local peer's team (VOTE-24)."""
    if proposal.region is not None:
        return allows(peer, Action.SHOW_TEXT, proposal.sender)
    return proposal.state != "untrusted"


def _describe_team_vote(peer: LocalPeer, vote: TeamVote) -> ProposalStatus:
    return replace(
        _build_status(peer, vote.proposal, vote.state),
        deadline=format_timestamp(vote.deadline_ms),
        yes=tuple(sorted(vote.yes)),
        no=tuple(sorted(vote.no)),
        missing=tuple(sorted(set(vote.electors.names) - vote.yes - vote.no)),
        needed=vote.quorum,
        voters=len(vote.electors.names),
    )


def _iter_regional_statuses(peer: LocalPeer, include_closed: bool) -> Iterator[ProposalStatus]:
    votes = RegionalVotes(peer)
    for vote in votes.list_own():
        state: ProposalState = get_round_state(peer, vote.proposal)
        if include_closed or state in ("open", "agreed"):
            region = votes.count(vote)
            if state == "open" and region.vote == "no":
                state = "rejected"
            yield replace(_build_status(peer, vote.proposal, state), region=region)
    for vote in votes.list_received():
        region = votes.count(vote)
        state = "rejected" if region.vote == "no" else "open"
        if vote.is_reported_agreed:
            state = "agreed" if region.vote == "yes" or votes.has_passed(vote) else "unverified"
        status = _build_status(peer, vote.proposal, state)
        if electors := votes.get_local_electorate(vote):
            status = replace(status, **_count_ballots(peer, vote.proposal, electors))
        # Only the region's bridge has signed the proposal, and it could name any author.
        yield replace(status, region=region, sender=f"{status.sender} (unverified)")


def _build_status(
    peer: LocalPeer, proposal: StoredProposal, state: ProposalState
) -> ProposalStatus:
    return ProposalStatus(
        id=proposal.id,
        key=proposal.key,
        value=proposal.value,
        reason=proposal.reason,
        sender=to_short_name(proposal.author, peer.identity.cluster),
        at=format_timestamp(proposal.at),
        state=state,
    )


def _count_ballots(peer: LocalPeer, proposal: StoredProposal, electors: Electorate) -> Row:
    """Return the fields of `ProposalStatus` that count the local ballots in a regional vote."""
    slot = electors.make_slot(proposal.key, proposal.version)
    result = tally_ballots(electors, slot, peer.home[VoteStore].list_ballots(slot))
    yes, no = (
        tuple(sorted(by_choice.get(proposal.choice, ()))) for by_choice in (result.yes, result.no)
    )
    return {
        "yes": yes,
        "no": no,
        "missing": tuple(sorted(set(electors.names) - result.disqualified - {*yes, *no})),
        "needed": compute_quorum(len(electors.names)),
        "voters": len(electors.names),
    }


def load_proposal(peer: LocalPeer, prefix: str) -> StoredProposal:
    """Return the stored proposal whose id starts with `prefix`."""
    message = peer.home.messages.get(prefix)
    proposal = peer.home[VoteStore].get_proposal(message.id)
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
