"""Let a steward veto a proposal with `peer steward deny`."""

from __future__ import annotations

from peer.extensions.collective.voting.proposals import find_proposal
from peer.extensions.collective.voting.store import VoteStore
from peer.trust.governance.decision_subjects import DecisionSubject, DecisionSubjects
from soma_protocol.errors import NotFoundError, UsageError


class ProposalSubjects(DecisionSubjects):
    """The proposals, which a steward can veto."""

    noun = "proposal"

    def list_hashes(self) -> list[str]:
        """Return the hashes of the stored proposals."""
        return [proposal.hash for proposal in self.peer.home[VoteStore].list_proposals()]

    def find(self, prefix: str) -> DecisionSubject | None:
        """Return the proposal whose id starts with `prefix`, or None if no proposal matches."""
        try:
            proposal = find_proposal(self.peer, prefix)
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
