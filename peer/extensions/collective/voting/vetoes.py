"""Let a steward veto a proposal with `peer steward deny`."""

from __future__ import annotations

from peer.extensions.collective.voting.proposals import find_proposal
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.stewards.decisions import DecisionSubject
from soma_protocol.errors import NotFoundError, UsageError


def find_vetoable_proposal(peer: LocalPeer, prefix: str) -> DecisionSubject | None:
    """Return the proposal whose id starts with `prefix`, or None if no proposal matches."""
    try:
        proposal = find_proposal(peer, prefix)
    except (NotFoundError, UsageError):
        return None
    return DecisionSubject(
        proposal.id,
        proposal.hash,
        proposal.scope,
        (proposal.description,),
        proposal.quoted,
        approval_error=(
            "proposals are decided by the peers' votes; a steward can only veto one with `peer "
            "steward deny`"
        ),
    )
