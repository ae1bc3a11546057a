"""The Python API of votes and regions: `Votes(peer).propose("pace", "slow")`."""

from __future__ import annotations

from peer.extensions.collective.regions.report import (
    ClusterReport,
    read_cluster_report,
)
from peer.extensions.collective.voting.proposals import (
    ProposalStatus,
    is_shown_to_agents,
    list_agreed_values,
    list_proposals,
)
from peer.extensions.collective.voting.publishing import (
    cast_vote,
    publish_proposal,
    validate_proposal,
)
from peer.interfaces.api.peer import Peer
from peer.kernel.mail.send import Sent


class Votes:
    """Proposes values, votes on them and lists the results, on behalf of a peer."""

    def __init__(self, peer: Peer) -> None:
        """Wrap an open peer."""
        self.peer = peer

    def propose(self, key: str, value: str, *, reason: str = "") -> Sent:
        """Propose a value for the team to vote on. If this peer is a voter, it thereby votes yes.

        Args:
            key: One word for the subject. A later decision on it replaces this one.
            value: The proposed value.
            reason: The justification shown to voters.

        Raises:
            UsageError: The key names the goals or values, or there are too few voters.
            SomaError: The same proposal is open, agreed or recently vetoed.
        """
        return publish_proposal(self.peer.local, *validate_proposal(key, value, reason))

    def vote(self, id: str, yes: bool) -> Sent:
        """Cast a public, irrevocable vote on a proposal. Repeating the same vote is idempotent.

        Raises:
            NotFoundError: The id is unknown.
            SomaError: The vote has ended, or this peer has cast a conflicting ballot.
            HumanNeededError: This peer is not one of the voters.
        """
        return cast_vote(self.peer.local, id, yes)

    def proposals(self, *, everything: bool = False) -> list[ProposalStatus]:
        """Return the open, agreed and recent proposals, or all of them if `everything` is set."""
        return [
            proposal
            for proposal in list_proposals(self.peer.local, include_closed=everything)
            if not self.peer.local.caller.is_agent
            or proposal.state == "agreed"
            or is_shown_to_agents(self.peer.local, proposal)
        ]

    def agreed(self) -> dict[str, str]:
        """Return the values that have been agreed by vote, by key."""
        return {row["key"]: row["value"] for row in list_agreed_values(self.peer.local)}


class Regions:
    """Reports on the clusters that a peer can reach over links."""

    def __init__(self, peer: Peer) -> None:
        """Wrap an open peer."""
        self.peer = peer

    def clusters(self, *, offline: bool = False) -> ClusterReport:
        """Return every reachable cluster with its health, critical alerts and spending.

        The report also says which clusters have confirmed each halt. The latest summaries are read
        first. If that fails, `peer.warning` is set and those that were read earlier are used.

        Args:
            offline: Do not read the shared folder.
        """
        report, self.peer.warning = read_cluster_report(self.peer.local, offline=offline)
        return report
