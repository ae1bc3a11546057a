"""Describe each direction of a home's links together with the agents that it affects."""

from __future__ import annotations

from contextlib import closing

from peer.agents.status import list_agents
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import open_peer
from peer.home.storage.paths import list_identities
from peer.home.text import Row
from peer.knowledge.gossip.status import LinkStatus, list_link_statuses
from peer.service.tick.receiving import fetch_presence
from soma_protocol.records import replace


def list_links_with_agents(home: str) -> list[LinkStatus]:
    """Return the directions of a home's links, each with the agents of its destination.

    The agents of a cluster in which the home has only a bridge are left out.
    """
    ends = list_link_statuses(home)
    agents: dict[str, dict[str, Row]] = {end.cluster: {} for end in ends}
    for folder, identity in list_identities(home, "peers", errors=[]):
        if identity.cluster in agents and not (identity.for_link or find_host_folder(folder)):
            peer = open_peer(folder, identity)
            with closing(peer.home):
                fetch_presence(peer)
                for agent in list_agents(peer, of_all_users=True):
                    if agent.is_local or agent.name not in agents[identity.cluster]:
                        agents[identity.cluster][agent.name] = {
                            "name": agent.name,
                            "machine": agent.machine,
                            "is_local": agent.is_local,
                            "exports_insights": agent.exports_insights,
                            "reads_linked_insights": agent.reads_linked_insights,
                        }
    return [replace(end, agents=tuple(agents[end.cluster].values())) for end in ends]
