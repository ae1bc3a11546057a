"""Follow the voting rounds (slots) in which a region decides a key.

Everything is derived from the results that `peer.extensions.collective.voting.reporting` has
recorded and from the stewards' vetoes. A veto voids its round.
"""

from __future__ import annotations

from typing import Literal

from peer.extensions.collective.voting.electorate import get_regional_keys, get_vetoes
from peer.extensions.collective.voting.store import StoredProposal, VoteStore
from peer.extensions.collective.wire.voting import (
    Choice,
    Slot,
    find_effective_decision,
    next_version,
    resolve_decisions,
)
from peer.kernel.base.local_peer import LocalPeer

RoundState = Literal["open", "agreed", "vetoed", "void", "outdated", "early"]


def _get_decided_slots(peer: LocalPeer, key: str) -> dict[Slot, Choice | None]:
    """Return the winning choice of each decided round on a key, or None if the round is void."""
    digest = get_regional_keys(peer)[key].hash
    results = [
        (slot, choice)
        for slot, choice in peer.home[VoteStore].list_results()
        if (slot.key, slot.roster_hash) == (key, digest)
    ]
    return resolve_decisions(results, get_vetoes(peer))


def find_regional_decision(peer: LocalPeer, key: str) -> Choice | None:
    """Return the effective decision on one of `get_regional_keys`, or None."""
    roster = get_regional_keys(peer)[key].roster
    decision = find_effective_decision(_get_decided_slots(peer, key), key, roster)
    return None if decision is None else decision[1]


def get_open_version(peer: LocalPeer, key: str) -> int:
    """Return the number of the open round on one of `get_regional_keys`."""
    electors = get_regional_keys(peer)[key]
    return next_version(
        electors, key, _get_decided_slots(peer, key), _get_vetoed_versions(peer, key)
    )


def _get_vetoed_versions(peer: LocalPeer, key: str) -> frozenset[int]:
    """Return the numbers of a key's voting rounds in which a steward vetoed a proposal."""
    roster = get_regional_keys(peer)[key].roster
    return frozenset(
        proposal.version
        for proposal in peer.home[VoteStore].list_proposals()
        if (proposal.key, proposal.roster) == (key, roster) and proposal.hash in get_vetoes(peer)
    )


def get_round_state(peer: LocalPeer, proposal: StoredProposal) -> RoundState:
    """Return the state of a proposal on one of `get_regional_keys`."""
    key = proposal.key
    electors = get_regional_keys(peer)[key]
    if proposal.hash in get_vetoes(peer):
        return "vetoed"
    if find_regional_decision(peer, key) == proposal.choice:
        return "agreed"
    if electors.roster != proposal.roster:
        return "outdated"
    slot = electors.make_slot(key, proposal.version)
    decided = _get_decided_slots(peer, key)
    if slot in decided:
        return "void" if decided[slot] is None else "outdated"
    if proposal.version in _get_vetoed_versions(peer, key):
        return "void"
    open_version = get_open_version(peer, key)
    if proposal.version == open_version:
        return "open"
    return "early" if proposal.version > open_version else "outdated"
