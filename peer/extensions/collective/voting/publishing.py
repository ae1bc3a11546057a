"""Publish proposals and cast votes.

This module never signs two conflicting ballots, even from concurrent processes or after the home
was lost. Before voting, it recovers the ballots that the peer published in earlier epochs.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from peer.extensions.collective.state_keys import BALLOTS_RECOVERED_EPOCH
from peer.extensions.collective.voting.electorate import get_regional_keys
from peer.extensions.collective.voting.proposals import list_proposals, load_proposal
from peer.extensions.collective.voting.regional import RegionalVotes
from peer.extensions.collective.voting.store import (
    StoredProposal,
    VoteStore,
    find_vote_error,
    store_vote,
)
from peer.extensions.collective.voting.tally import get_open_version
from peer.extensions.collective.voting.team import MIN_VOTERS, list_team_votes, select_voters
from peer.extensions.collective.wire import voting
from peer.extensions.collective.wire.limits import regional_proposal_bytes_max
from peer.extensions.collective.wire.voting import (
    Electorate,
    Proposal,
    SignedBallot,
    Vote,
    ballots_conflict,
    verify_vote,
)
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.validation import check_utf8, validate_text, validate_topics
from peer.kernel.delivery.key_state import NOT_A_DOCUMENT_ERRORS
from peer.kernel.item_kinds import load_stored_item, parse_extension_body
from peer.kernel.mail.send import Sent, check_may_send, send_items
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, limits
from soma_protocol.errors import HumanNeededError, NotFoundError, RuleError, SomaError, UsageError
from soma_protocol.messages import Item
from soma_protocol.page import ALL, verify_page_allowing_erasures
from soma_registry import outbox

_MAX_REGIONAL_TEXT_BYTES = regional_proposal_bytes_max - 1_024  # The rest is for the head.
_CHARTER_KEYS = ("goal", "goals", "value", "values")


def validate_proposal(key: str, value: str, reason: str) -> tuple[str, str, str]:
    """Validate the fields of a proposal for a vote and return them.

    Args:
        key: The setting to vote on, in the same format as a topic.
        value: The proposed value, a single line.
        reason: The justification; may be empty.

    Raises:
        UsageError: A field is invalid.
    """
    [key] = validate_topics([key])
    check_utf8(value, "the value")
    if not value.strip() or len(value) > limits.line_chars_max or not value.isprintable():
        raise UsageError(
            f"a proposed value must be a single line of 1 to {limits.line_chars_max} characters"
        )
    return key, value, validate_text(reason) if reason else ""


def publish_proposal(peer: LocalPeer, key: str, value: str, reason: str = "") -> Sent:
    """Put a value for a key to the vote of the team, or of the region if the charter says so.

    Args:
        peer: The local peer.
        key: The subject of the decision.
        value: The proposed value.
        reason: An explanation for the other voters.

    Raises:
        UsageError: The key names the goals or values, or there are too few voters.
        SomaError: The same proposal is open, agreed or recently vetoed, or `send_items` fails.
    """
    check_may_send(peer)
    if key in (*_CHARTER_KEYS, *(goal.id for goal in get_authorization(peer).policy.goals)):
        raise UsageError(
            f"a vote cannot change goals or values, so {key} cannot be its key",
            "ask a steward to change them, or propose a way to reach them under another key",
        )
    for existing in list_proposals(peer):
        is_same = "@" not in existing.sender and (existing.key, existing.value) == (key, value)
        if is_same and existing.state in ("open", "agreed", "vetoed"):
            raise SomaError(
                f"proposal {existing.id[:8]} already proposes this value, and is {existing.state}; "
                "see `peer charter vote list`"
            )
    if electors := get_regional_keys(peer).get(key):
        if len(canonical.encode([value, reason])) > _MAX_REGIONAL_TEXT_BYTES:
            raise UsageError(
                f"the regional proposal exceeds {_MAX_REGIONAL_TEXT_BYTES} bytes",
                "shorten the reason",
            )
        roster, version, voters = electors.roster, get_open_version(peer, key), tuple[str, ...]()
    else:
        roster, version, voters = 1, 1, select_voters(peer)
        if len(voters) < MIN_VOTERS:
            raise UsageError(
                f"a vote needs {MIN_VOTERS} voters, but the team has {len(voters)} that can vote "
                "now",
                "look for paused or offline agents with `peer agent list`",
            )
    body = Proposal(
        key=key, roster=roster, version=version, value=value, reason=reason, voters=voters
    )
    return send_items(peer, [ALL], [body], record_ids=partial(_store_own_items, peer))


def cast_vote(peer: LocalPeer, prefix: str, yes: bool) -> Sent:
    """Sign and broadcast a ballot on a proposal. Repeating the same vote sends nothing.

    Args:
        peer: The local peer.
        prefix: The proposal's id, or a prefix of it.
        yes: True to vote for the proposal, False to vote against it.

    Raises:
        NotFoundError: No item has this id.
        UsageError: The item is not a proposal.
        HumanNeededError: The local peer is not one of the voters.
        SomaError: Voting is closed, or the peer has already cast a conflicting ballot.
    """
    check_may_send(peer)
    proposal, electors = _find_open_vote(peer, prefix)
    if proposal.author == peer.address:
        if not yes:
            raise SomaError(f"proposal {proposal.id[:8]} already counts as its author's yes vote")
        return Sent((proposal.id,), (ALL,), "delivered", addresses=(ALL,))
    _recover_earlier_ballots(peer)
    slot = electors.make_slot(proposal.key, proposal.version)
    body = voting.cast_vote(slot, proposal.choice, yes, peer.identity.network, peer.signer)
    ballot = verify_vote(body, peer.identity.network)
    existing_id = peer.home[VoteStore].get_ballot_item_id(ballot)
    if existing_id is not None:
        return Sent((existing_id,), (ALL,), "delivered", addresses=(ALL,))

    return send_items(
        peer,
        [ALL],
        [body],
        re=proposal.id,
        thread=proposal.id,
        # The check runs inside the transaction, because another process may be voting too.
        in_transaction=partial(_check_no_conflicting_ballot, peer, electors, ballot),
        record_ids=partial(_store_own_items, peer),
    )


def _store_own_items(peer: LocalPeer, item_ids: Sequence[str]) -> None:
    """Count the peer's new proposal or vote, unless it awaits a steward's approval."""
    for message in map(peer.home.messages.get, item_ids):
        item = load_stored_item(message.data, understood=True)
        if message.state != "held" and find_vote_error(item, peer.identity.network) is None:
            store_vote(peer.home[VoteStore], item, peer.identity.network)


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
    vote = next((vote for vote in list_team_votes(peer) if vote.proposal == proposal), None)
    if vote is None:
        raise _make_regional_voter_error(peer)
    # A vote may be decided while a voter's turn runs, and its ballot must not then fail the turn.
    is_late = peer.clock.wall_ms() >= vote.deadline_ms
    if vote.state == "untrusted" or is_late:
        reason = "is past its deadline" if is_late else f"is not from the team of {peer.name}"
        raise SomaError(f"proposal {proposal.id[:8]} {reason}; see `peer charter vote list`")
    if peer.name not in vote.electors.names:
        raise HumanNeededError(
            f"{peer.name} is not one of the voters on proposal {proposal.id[:8]}; a steward can "
            f"veto it with `peer steward deny {proposal.id[:8]}`"
        )
    return proposal, vote.electors


def _make_regional_voter_error(peer: LocalPeer) -> HumanNeededError:
    return HumanNeededError(
        f"{peer.address} has no ballot in this regional vote; stewards and members "
        "of the region's own cluster do not vote, so select another peer with --as"
    )


def _check_no_conflicting_ballot(
    peer: LocalPeer, electors: Electorate, ballot: SignedBallot
) -> None:
    """Raise SomaError if the local peer has already cast a ballot that conflicts with this one."""
    for other in peer.home[VoteStore].list_ballots(ballot.slot):
        if electors.name_by_key.get(other.voter) == peer.name and ballots_conflict(ballot, other):
            item_id = peer.home[VoteStore].get_ballot_item_id(other) or ""
            answer = "yes" if other.yes else "no"
            raise SomaError(
                f"{peer.name} has already voted {answer} on {other.choice.value!r} in this round "
                f"({item_id[:8]}); votes are final, and a conflicting vote would void both"
            )


def _recover_earlier_ballots(peer: LocalPeer) -> None:
    """Read this peer's ballots from earlier epochs back from the shared folder, once per epoch."""
    state = peer.home.state
    if not state.earlier_epochs or state.get(BALLOTS_RECOVERED_EPOCH) == state.epoch:
        return
    recovered: list[tuple[Item, SignedBallot]] = []
    for name in outbox.list_pages(peer.share, peer.name, None):
        with suppress(RuleError, *NOT_A_DOCUMENT_ERRORS):
            recovered += _extract_ballots(outbox.read_page(peer.share, None, name), peer)
    with peer.home.transaction():
        for item, ballot in recovered:
            peer.home[VoteStore].add_ballots([ballot], item.id)
        state.put(BALLOTS_RECOVERED_EPOCH, state.epoch)


def _extract_ballots(page: bytes, peer: LocalPeer) -> list[tuple[Item, SignedBallot]]:
    """Return the ballots in a page, each with the item that carries it."""
    network = peer.identity.network
    items = [
        parse_extension_body(item)
        for item in verify_page_allowing_erasures(page, network).items
        if isinstance(item, Item)
    ]
    return [
        (item, verify_vote(item.body, network)) for item in items if isinstance(item.body, Vote)
    ]
