"""Let the simulated owner approve an agent's outlets, which no definition can do in advance."""

from __future__ import annotations

from peer.agents.definition.config import load_agent_config
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import build_approval, store_decision
from peer.trust.outlets import OUTLET_KIND
from peer.trust.policy import build_classifier
from soma_protocol.records import replace


def approve_outlets(agent: LocalPeer) -> bool:
    """Let a sandboxed agent hear teammates whose data it could leak. Return whether that is new."""
    if not load_agent_config(agent.home).has_sandbox:
        return False
    outlet = build_classifier(agent).senders.outlet
    if not outlet.needs_approval:
        return False
    scope = outlet.describe_scope()
    approval = build_approval(agent, OUTLET_KIND, agent.name, "", "", content=scope, details=scope)
    with agent.home.transaction():
        store_decision(agent, replace(approval, state="approved"))
        agent.home[TurnStore].set_review_due(is_due=True)
    return True
