"""Let a steward veto a proposal with `peer steward deny`."""

from __future__ import annotations

from peer.extensions.collective.voting.electorate import get_regional_keys
from peer.extensions.collective.voting.proposals import load_proposal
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
            proposal = load_proposal(self.peer, prefix)
        except (NotFoundError, UsageError):
            return None
        voters = "region" if proposal.key in get_regional_keys(self.peer) else "team"
        return DecisionSubject(
            proposal.id,
            proposal.hash,
            self.peer.identity.cluster,
            (f"{proposal.author} proposes a value for {proposal.key} to its {voters}",),
            (f"{proposal.key} = {proposal.value}",),
            approval_error=(
                "proposals are decided by the peers' votes; a steward can only veto one with `peer "
                "steward deny`"
            ),
        )
