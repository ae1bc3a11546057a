"""Leave a goal out of a heartbeat's review while a teammate works on it (ASSIGN-6)."""

from __future__ import annotations

from contextlib import ExitStack, suppress

from peer.agents.lead.choice import list_goal_agents
from peer.agents.lead.review import list_idle_goals, list_served_goals
from peer.agents.peers import open_host
from peer.agents.teammates.records import read_agent
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import HomeError


def list_unserved_goals(agent: LocalPeer) -> list[str]:
    """Return the ids of an agent's idle goals on which no live teammate works, on any machine."""
    ids = list_idle_goals(agent)
    names = {name for goal_id in ids for name in list_goal_agents(agent, goal_id)} - {agent.name}
    if not names:
        return ids
    served: set[str] = set()
    with ExitStack() as stack:
        host = agent
        with suppress(HomeError):
            host = stack.enter_context(open_host(agent))
        for name in names - host.home.problems.get_subjects("dead_peer"):
            served |= read_agent(host, name, list_served_goals) or set()
    return [goal_id for goal_id in ids if goal_id not in served]
