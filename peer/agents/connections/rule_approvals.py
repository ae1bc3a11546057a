"""List each rule of a host's agents as an approval that is given, so that denying revokes it."""

from __future__ import annotations

from collections.abc import Iterator

from peer.agents.connections.rules import build_rule_approval, describe_usage
from peer.agents.definition.config import Connection, Rule, load_agent_config
from peer.agents.definition.editing import set_rule
from peer.agents.peers import iter_hosted_agents
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import ApprovalKind
from peer.trust.approvals.store import Approval
from soma_protocol.errors import UsageError
from soma_protocol.records import replace


class RuleApprovals(ApprovalKind):
    """The entries of `allow` in the connections of a peer's agents."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield an approved entry for each rule, with its use as a note."""
        for agent, connection, rule, approval in self._list_subjects():
            yield replace(approval, notes=(describe_usage(agent, connection, rule),))

    def decide(self, approval: Approval) -> None:
        """Revoke a rule if it is denied. Approving it again changes nothing."""
        for agent, connection, rule, current in self._list_subjects():
            if current.id != approval.id:
                continue
            if approval.state == "denied":
                warning = set_rule(agent.home, connection.name, rule, is_present=False)
                self.warnings += filter(None, ["the rule is revoked", warning])
            return
        raise UsageError("this rule does not exist any more", "see `peer approve --all`")

    def _list_subjects(self) -> Iterator[tuple[LocalPeer, Connection, str | Rule, Approval]]:
        for agent in iter_hosted_agents(self.peer):
            for connection in load_agent_config(agent.home).connections:
                for rule in connection.allow:
                    approval = build_rule_approval(self.peer, agent, connection, rule)
                    yield agent, connection, rule, approval
