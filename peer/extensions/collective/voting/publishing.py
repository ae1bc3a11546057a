"""Publish proposals and cast votes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from peer.bus.mail.send import Sent, check_may_send, report_duplicate, send_items
from peer.bus.mail.sender import was_sent_by_earlier_turn
from peer.extensions.collective.voting.proposals import (
    MIN_VOTERS,
    ProposalStatus,
    list_proposals,
    select_voters,
)
from peer.extensions.collective.voting.store import (
    VoteStore,
)
from peer.extensions.collective.wire.voting import (
    Proposal,
    Vote,
)
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.text import format_timestamp
from peer.home.validation import check_utf8, validate_text, validate_topics
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_protocol.errors import HumanNeededError, NotFoundError, SomaError, UsageError
from soma_protocol.page import ALL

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
    """Put a value for a key to the vote of the team.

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
        is_same = (existing.key, existing.value) == (key, value)
        if is_same and was_sent_by_earlier_turn(peer, existing.id):
            return report_duplicate(peer, [ALL], [existing.id])
        if is_same and existing.state in ("open", "agreed", "vetoed"):
            raise SomaError(
                f"proposal {existing.id[:8]} already proposes this value, and is {existing.state}; "
                "see `peer charter vote list`"
            )
    voters = select_voters(peer)
    if len(voters) < MIN_VOTERS:
        raise UsageError(
            f"a vote needs {MIN_VOTERS} voters, but the team has {len(voters)} that can vote now",
            "look for paused or offline agents with `peer agent list`",
        )
    body = Proposal(key=key, value=value, reason=reason, voters=voters)
    return send_items(peer, [ALL], [body], record_ids=partial(_store_own_items, peer))


def cast_vote(peer: LocalPeer, prefix: str, yes: bool) -> Sent:
    """Publish a vote on the proposal with an id prefix. Repeating the same vote sends nothing.

    Raises:
        NotFoundError: No such proposal has been processed.
        HumanNeededError: The peer is halted, or is not a voter.
        SomaError: The proposal is not open to the peer, or it has cast the opposite vote.
    """
    check_may_send(peer)
    proposal = _find_open_proposal(peer, prefix)
    if earlier_id := _find_own_vote(peer, proposal, yes):
        return Sent((earlier_id,), (ALL,), "delivered", addresses=(ALL,))

    def check_again() -> None:  # Another process may be voting too.
        _find_own_vote(peer, proposal, yes)

    return send_items(
        peer,
        [ALL],
        [Vote(proposal=proposal.hash, yes=yes)],
        re=proposal.id,
        thread=proposal.id,
        in_transaction=check_again,
        record_ids=partial(_store_own_items, peer),
    )


def _find_open_proposal(peer: LocalPeer, prefix: str) -> ProposalStatus:
    """Return a proposal on which the peer may vote."""
    item_id = peer.home.messages.get(prefix).id
    proposals = list_proposals(peer, include_closed=True)
    proposal = next((each for each in proposals if each.id == item_id), None)
    if proposal is None:
        raise NotFoundError(
            f"{item_id[:8]} is not a proposal, is not processed yet, or was erased",
            "run `peer tick`, then see `peer charter vote list`",
        )
    # A vote may be decided while a voter's turn runs, and its ballot must not then fail the turn.
    is_late = format_timestamp(peer.clock.wall_ms()) >= proposal.deadline
    if proposal.state == "untrusted" or is_late:
        reason = "is past its deadline" if is_late else f"is not from the team of {peer.name}"
        raise SomaError(f"proposal {item_id[:8]} {reason}; see `peer charter vote list`")
    if peer.name not in (*proposal.yes, *proposal.no, *proposal.missing):
        raise HumanNeededError(
            f"{peer.name} is not one of the voters on proposal {item_id[:8]}; a steward can "
            f"veto it with `peer approve {item_id[:8]} --deny`"
        )
    return proposal


def _find_own_vote(peer: LocalPeer, proposal: ProposalStatus, yes: bool) -> str | None:
    """Return the id of the peer's earlier vote, or raise `SomaError` if that was the opposite."""
    for item_id, was_yes in [(proposal.id, 1), *peer.home[VoteStore].list_ballots(proposal.hash)]:
        if peer.home.messages.get(item_id).is_local:
            if was_yes != yes:
                raise SomaError(
                    f"{peer.name} has already voted {'yes' if was_yes else 'no'} on proposal "
                    f"{proposal.id[:8]}; votes are final, so make a new proposal instead"
                )
            return item_id
    return None


def _store_own_items(peer: LocalPeer, item_ids: Sequence[str]) -> None:
    """Count the peer's new proposal or vote, unless it awaits a steward's approval."""
    for message in map(peer.home.messages.get, item_ids):
        item = load_stored_item(message.data, understood=True)
        if message.state != "held":
            peer.home[VoteStore].add(item)
