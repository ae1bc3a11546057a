"""Find the goals that an agent's heartbeat reviews (ASSIGN-6)."""

from __future__ import annotations

from peer.agents.definition.config import load_agent_config
from peer.agents.lead.choice import find_goal_agent, list_goal_agents
from peer.agents.turns.states import load_state
from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization


def list_idle_goals(agent: LocalPeer) -> list[str]:
    """Return the ids of the goals that are an agent's task, and for which it has no open request.

    Such a request stays open while one of its steps runs anywhere.
    """
    goals = get_authorization(agent).policy.goals
    is_lead = load_agent_config(agent.home).lead
    ids = [
        goal.id
        for goal in goals
        if is_lead or len(list_goal_agents(agent, goal.id)) == 1  # This opens no other database.
        if find_goal_agent(agent, goal.id) == agent.name
    ]
    active = list_served_goals(agent) if ids else set()
    return [goal_id for goal_id in ids if goal_id not in active]


def list_served_goals(agent: LocalPeer) -> set[str]:
    """Return the ids of the goals for which an agent, or its copy, has an open request."""
    store = agent.home[TurnStore]
    return {
        request.goal
        for request in store.list_open_requests(-1)
        if request.goal and load_state(agent, request.id) != "failed"
    }
