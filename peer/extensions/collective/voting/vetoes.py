"""Let a steward veto a proposal with `peer approve ID --deny`."""

from __future__ import annotations

from collections.abc import Iterator

from peer.extensions.collective.voting.proposals import list_proposals
from peer.trust.approvals.kinds import ApprovalKind
from peer.trust.approvals.store import Approval

_OBSTACLE = "the peers' votes decide a proposal; a steward can only veto it, with --deny"


class ProposalVetoes(ApprovalKind):
    """The proposals, which a steward can veto."""

    def list_vetoable(self) -> Iterator[Approval]:
        """Yield the stored proposals. A veto applies to the whole cluster."""
        cluster = self.peer.identity.cluster
        for proposal in list_proposals(self.peer, include_closed=True):
            yield Approval(
                proposal.id,
                "proposal",
                proposal.id,
                proposal.hash,
                summary=f"{proposal.sender} proposes a value for {proposal.key}",
                text=f"{proposal.key} = {proposal.value}",
                decider="steward",
                details={"scope": cluster},
                sender=cluster,
                obstacle=_OBSTACLE,
            )
