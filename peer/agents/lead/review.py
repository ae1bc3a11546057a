"""Find the goals that an agent's heartbeat reviews (ASSIGN-6)."""

from __future__ import annotations

from contextlib import suppress

from peer.agents.definition.config import load_agent_config
from peer.agents.lead.choice import find_goal_agent, list_goal_agents
from peer.agents.peers import open_host
from peer.agents.requests.board import load_board
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HomeError


def list_idle_goals(agent: LocalPeer) -> list[str]:
    """Return the ids of the goals that are an agent's task, and on which no request is working."""
    goals = get_authorization(agent).policy.goals
    is_lead = load_agent_config(agent.home).lead
    ids = [
        goal.id
        for goal in goals
        if is_lead or len(list_goal_agents(agent, goal.id)) == 1  # This opens no other database.
        if find_goal_agent(agent, goal.id) == agent.name
    ]
    if not ids:
        return []
    requests = load_board(agent).requests
    with suppress(HomeError), open_host(agent) as host:  # It also sees the teammates' requests.
        requests += load_board(host).requests
    active = {each.goal for each in requests if each.state != "failed" and not each.is_cancelling}
    return [goal_id for goal_id in ids if goal_id not in active]
