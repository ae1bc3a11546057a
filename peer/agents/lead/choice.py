"""Find a user's lead, and the one agent that is responsible for a goal (ASSIGN-6).

Only an agent's definition, which its owner confirms, makes it a lead. A heartbeat announces that,
but counts only among the agents of one user, so no other user's agent can take that user's goals.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from peer.agents.definition.config import load_agent_config
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.trust.governance.authorization import get_authorization, get_policy_for
from peer.trust.governance.home_peers import open_home_peer
from peer.trust.members import has_left
from peer.trust.policy import Action, build_classifier
from soma_protocol.governance.documents import STEWARD_ROLE, Goal, Member

NAMING_ADVICE = "name one with `peer agent add NAME --lead`"


def list_leads(peer: LocalPeer) -> list[str]:
    """Return the sorted names of the local user's agents that have `lead`. The first one counts."""
    has_same_user = build_classifier(peer).has_same_user
    names = [agent.name for agent in _list_agents(peer) if has_same_user(agent.name)]
    return [name for name in names if _is_lead(peer, name)]


def find_goal_agent(peer: LocalPeer, goal_id: str, *, needs_lead: bool = False) -> str:
    """Return the name of the lead among a goal's agents, or else of the only one, or else ""."""
    names = list_goal_agents(peer, goal_id)
    if len(names) == 1 and not needs_lead:
        return names[0]
    return next((name for name in names if _is_lead(peer, name)), "")


def list_goal_agents(peer: LocalPeer, goal_id: str) -> list[str]:
    """Return the sorted names of the agents that a goal is meant for, if they are trusted.

    Those are the agents of one user to which it applies: if possible, a steward who has a lead.
    """
    classifier = build_classifier(peer)
    agents = [
        agent
        for agent in _list_agents(peer)
        if any(each.id == goal_id for each in _list_goals(peer, agent.name))
    ]
    users = {agent.name: classifier.list_users(agent.name) for agent in agents}
    stewards = {
        user
        for member in _list_members(peer)
        if STEWARD_ROLE in member.roles
        for user in classifier.list_users(member.name)
    }
    names = [name for name in users if stewards.intersection(users[name])] or [*users]
    names = [name for name in names if classifier.allows(Action.WAKE, name)]
    all_users = {user for name in names for user in users[name]}
    candidates = all_users & stewards or all_users
    if len(candidates) > 1:
        led = {user for name in names if _is_lead(peer, name) for user in users[name]}
        candidates = candidates & led or candidates
    first = min(candidates, default="")
    return [name for name in names if first in users[name]]


def _list_goals(peer: LocalPeer, name: str) -> Sequence[Goal]:
    return get_policy_for(peer, peer.full_address(name)).goals


def _list_members(peer: LocalPeer) -> list[Member]:
    roster = get_authorization(peer).roster
    return [member for member in (roster.members if roster else ()) if member.active]


def _list_agents(peer: LocalPeer) -> list[Member]:
    agents = [member for member in _list_members(peer) if member.host]
    present = [agent for agent in agents if not has_left(peer, peer.full_address(agent.name))]
    return sorted(present, key=lambda agent: agent.name)


def _is_lead(peer: LocalPeer, name: str) -> bool:
    """Read the definition of an agent in this home, since its heartbeat may be a tick behind."""
    with open_home_peer(peer, peer.full_address(name)) as agent:
        if agent is not None and is_agent_home(agent.home):
            return load_agent_config(agent.home).lead
    row = peer.home.neighbours.all().get(name)
    return bool(row and row.agent and json.loads(row.agent).get("lead"))
