"""Publish proposals, cast votes and report the state of each proposal.

This module never signs two conflicting ballots, even from concurrent processes or after the home
was lost. Before voting, it recovers the ballots that the peer published in earlier epochs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Literal, NamedTuple

from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel, Row, format_timestamp
from peer.delivery.key_state import NOT_A_DOCUMENT_ERRORS
from peer.mail.send import Sent, check_may_send, send_items
from peer.storage import state_keys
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
from soma_protocol import canonical, limits, voting
from soma_protocol.errors import HumanNeededError, NotFoundError, RuleError, SomaError, UsageError
from soma_protocol.messages import Item, Proposal, Vote
from soma_protocol.names import to_short_name
from soma_protocol.page import ALL, verify_page_allowing_erasures
from soma_protocol.records import record, replace
from soma_protocol.voting import (
    Electorate,
    SignedBallot,
    ballots_conflict,
    encode_ballot,
    find_double_votes,
    tally_ballots,
    verify_vote,
)
from soma_registry import outbox

ProposalState = Literal[
    "open", "agreed", "rejected", "vetoed", "void", "outdated", "early", "unverified"
]
_MAX_REGIONAL_TEXT_BYTES = limits.regional_proposal_bytes_max - 1_024  # The rest is for the head.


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
    proposal = _load_proposal(peer, prefix)
    votable = get_votable_keys(peer).get(proposal.key)
    is_regional = votable is not None and votable.is_regional
    voters = "region's clusters" if is_regional else f"members of roster {proposal.roster}"
    description = (
        f"{proposal.author} proposes a value for {proposal.key} (version {proposal.version}); the "
        f"{voters} vote on it"
    )
    quoted = (f"{proposal.key} = {proposal.value}",)
    return ProposalSummary(proposal.id, proposal.hash, peer.identity.cluster, description, quoted)


def publish_proposal(
    peer: LocalPeer, key: str, value: str, reason: str = "", *, auto: bool = False
) -> Sent:
    """Broadcast a proposal to set a votable key to a value.

    Args:
        peer: The local peer.
        key: A key that the charter declares votable.
        value: The proposed value.
        reason: An explanation for the other voters.
        auto: Whether the peer acts on its own, without a user.

    Raises:
        UsageError: The key is not votable.
        SomaError: An identical proposal is already open, or `send_items` fails.
    """
    check_may_send(peer)
    votable = _get_votable_key(peer, key)
    version = tally.get_open_version(peer, votable)
    if votable.is_regional and len(canonical.encode([value, reason])) > _MAX_REGIONAL_TEXT_BYTES:
        raise UsageError(
            f"the regional proposal exceeds {_MAX_REGIONAL_TEXT_BYTES} bytes; shorten the reason"
        )
    for existing in list_proposals(peer):
        is_local = "@" not in existing.sender
        if is_local and (existing.key, existing.value, existing.state) == (key, value, "open"):
            short_id = existing.id[:8]
            raise SomaError(
                f"proposal {short_id} already proposes this value; vote for it with `peer charter "
                f"vote cast {short_id} yes`"
            )
    body = Proposal(key=key, roster=votable.roster, version=version, value=value, reason=reason)
    return send_items(peer, [ALL], [body], depth=int(auto))


def cast_vote(peer: LocalPeer, prefix: str, yes: bool, *, auto: bool = False) -> Sent:
    """Sign and broadcast a ballot on a proposal. Repeating the same vote sends nothing.

    Args:
        peer: The local peer.
        prefix: The proposal's id, or a prefix of it.
        yes: True to vote for the proposal, False to vote against it.
        auto: Whether the peer acts on its own, without a user.

    Raises:
        NotFoundError: No item has this id.
        UsageError: The item is not a proposal.
        HumanNeededError: The local key is not on the roster that votes.
        SomaError: Voting is closed, or the peer has already cast a conflicting ballot.
    """
    check_may_send(peer)
    proposal, electors = _find_open_vote(peer, prefix)
    _recover_earlier_ballots(peer)
    slot = electors.make_slot(proposal.key, proposal.version)
    body = voting.cast_vote(slot, proposal.choice, yes, peer.identity.network, peer.signer)
    ballot = verify_vote(body, peer.identity.network)
    existing_id = peer.home.votes.get_ballot_item_id(ballot)
    if existing_id is not None:
        return Sent((existing_id,), (ALL,), "delivered", addresses=(ALL,))

    def check_conflict() -> None:
        # This runs inside the transaction, because another process may be voting too.
        _check_no_conflicting_ballot(peer, electors, ballot)

    return send_items(
        peer,
        [ALL],
        [body],
        re=proposal.id,
        thread=proposal.id,
        depth=int(auto),
        in_transaction=check_conflict,
    )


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


def _find_open_vote(peer: LocalPeer, prefix: str) -> tuple[StoredProposal, Electorate]:
    """Return a local or regional proposal on which the peer may vote, and the local voters."""
    try:
        proposal = _load_proposal(peer, prefix)
    except NotFoundError:
        votes = RegionalVotes(peer)
        matches = [vote for vote in votes.list_received() if vote.proposal.id.startswith(prefix)]
        if not matches:
            raise
        if len(matches) > 1:
            raise UsageError(f"several proposals start with {prefix}; use the full id") from None
        electors = votes.get_local_electorate(matches[0])
        if electors is None or peer.signer.key not in electors.name_by_key:
            raise _make_regional_voter_error(peer) from None
        return matches[0].proposal, electors
    votable = _get_votable_key(peer, proposal.key)
    _check_open(peer, proposal, votable)
    if votable.is_regional:
        raise _make_regional_voter_error(peer)
    return proposal, _require_eligible_voter(peer, votable)


def _make_regional_voter_error(peer: LocalPeer) -> HumanNeededError:
    return HumanNeededError(
        f"{peer.address} has no ballot in this regional vote; stewards' mailboxes and members "
        "of the region's own cluster do not vote, so select another peer with --as"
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


def _load_proposal(peer: LocalPeer, prefix: str) -> StoredProposal:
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


def _get_votable_key(peer: LocalPeer, key: str) -> VotableKey:
    """Return a votable key, or raise UsageError if the charter does not list it."""
    votable = get_votable_keys(peer)
    if key not in votable:
        choices = ", ".join(votable) or "none"
        region = peer.identity.cluster.partition(".")[2]
        hint = f"; propose a regional vote with --as NAME@{region}" if region else ""
        raise UsageError(
            f"{peer.identity.cluster} cannot vote on {key[:80]!r}; the charter allows votes on:"
            f" {choices}{hint}"
        )
    return votable[key]


def _require_eligible_voter(peer: LocalPeer, votable: VotableKey) -> Electorate:
    """Return the electorate, or raise HumanNeededError if the local key is not part of it."""
    if votable.electors is None:
        raise HumanNeededError(
            f"the roster of voters for {votable.key} has not been received yet; run `peer tick`"
        )
    if votable.electors.name_by_key.get(peer.signer.key) != peer.name:
        raise HumanNeededError(
            f"{peer.name} may not vote on {votable.key} because its key is newer than the roster "
            "of voters; ask a steward to name a newer roster in the charter"
        )
    return votable.electors


def _check_open(peer: LocalPeer, proposal: StoredProposal, votable: VotableKey) -> None:
    """Raise SomaError unless the proposal is open for voting."""
    state = get_proposal_state(peer, proposal, votable)
    if state == "open":
        return
    reasons = {
        "agreed": "is already agreed",
        "vetoed": "was denied by a steward",
        "void": "can no longer be agreed because its voting round is void; propose it again",
        "outdated": "is outdated; propose it again",
        "early": "follows a voting round whose result has not arrived yet; run `peer tick`",
    }
    raise SomaError(
        f"proposal {proposal.id[:8]} ({proposal.key}, version {proposal.version}) {reasons[state]}"
    )


def _check_no_conflicting_ballot(
    peer: LocalPeer, electors: Electorate, ballot: SignedBallot
) -> None:
    """Raise SomaError if the local peer has already cast a ballot that conflicts with this one."""
    for other in peer.home.votes.list_ballots(ballot.slot):
        if electors.name_by_key.get(other.voter) == peer.name and ballots_conflict(ballot, other):
            item_id = peer.home.votes.get_ballot_item_id(other) or ""
            answer = "yes" if other.yes else "no"
            raise SomaError(
                f"{peer.name} has already voted {answer} on {other.choice.value!r} in this round "
                f"({item_id[:8]}); votes are final, and a conflicting vote would void both"
            )


def _recover_earlier_ballots(peer: LocalPeer) -> None:
    """Read this peer's ballots from earlier epochs back from the shared folder, once per epoch."""
    state = peer.home.state
    if not state.earlier_epochs or state.get(state_keys.BALLOTS_RECOVERED_EPOCH) == state.epoch:
        return
    recovered: list[tuple[Item, SignedBallot]] = []
    for name in outbox.list_pages(peer.share, peer.name, None):
        with suppress(RuleError, *NOT_A_DOCUMENT_ERRORS):
            recovered += _extract_ballots(outbox.read_page(peer.share, None, name), peer)
    with peer.home.transaction():
        for item, ballot in recovered:
            peer.home.votes.add_ballots([ballot], item.id)
        state.put(state_keys.BALLOTS_RECOVERED_EPOCH, state.epoch)


def _extract_ballots(page: bytes, peer: LocalPeer) -> list[tuple[Item, SignedBallot]]:
    """Return the ballots in a page, each with the item that carries it."""
    network = peer.identity.network
    items = [
        item
        for item in verify_page_allowing_erasures(page, network).items
        if isinstance(item, Item)
    ]
    return [
        (item, verify_vote(item.body, network)) for item in items if isinstance(item.body, Vote)
    ]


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
