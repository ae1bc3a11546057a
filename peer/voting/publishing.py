"""Publish proposals and cast votes.

This module never signs two conflicting ballots, even from concurrent processes or after the home
was lost. Before voting, it recovers the ballots that the peer published in earlier epochs.
"""

from __future__ import annotations

from contextlib import suppress

from peer.core.local_peer import LocalPeer
from peer.delivery.key_state import NOT_A_DOCUMENT_ERRORS
from peer.mail.send import Sent, check_may_send, send_items
from peer.storage import state_keys
from peer.storage.governance.votes import StoredProposal
from peer.voting import tally
from peer.voting.electorate import VotableKey, get_votable_keys
from peer.voting.proposals import get_proposal_state, list_proposals, load_proposal
from peer.voting.regional import RegionalVotes
from soma_protocol import canonical, limits, voting
from soma_protocol.errors import HumanNeededError, NotFoundError, RuleError, SomaError, UsageError
from soma_protocol.messages import Item, Proposal, Vote
from soma_protocol.page import ALL, verify_page_allowing_erasures
from soma_protocol.voting import Electorate, SignedBallot, ballots_conflict, verify_vote
from soma_registry import outbox

_MAX_REGIONAL_TEXT_BYTES = limits.regional_proposal_bytes_max - 1_024  # The rest is for the head.


def publish_proposal(peer: LocalPeer, key: str, value: str, reason: str = "") -> Sent:
    """Broadcast a proposal to set a votable key to a value.

    Args:
        peer: The local peer.
        key: A key that the charter declares votable.
        value: The proposed value.
        reason: An explanation for the other voters.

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
    return send_items(peer, [ALL], [body])


def cast_vote(peer: LocalPeer, prefix: str, yes: bool) -> Sent:
    """Sign and broadcast a ballot on a proposal. Repeating the same vote sends nothing.

    Args:
        peer: The local peer.
        prefix: The proposal's id, or a prefix of it.
        yes: True to vote for the proposal, False to vote against it.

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
        in_transaction=check_conflict,
    )


def _find_open_vote(peer: LocalPeer, prefix: str) -> tuple[StoredProposal, Electorate]:
    """Return a local or regional proposal on which the peer may vote, and the local voters."""
    try:
        proposal = load_proposal(peer, prefix)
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
