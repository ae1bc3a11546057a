"""Tell the user which agent gets a goal."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing, suppress

from peer.agents.lead.choice import NAMING_ADVICE, find_goal_agent, list_goal_agents
from peer.agents.status import list_agents
from peer.home.agent_facts import find_host_folder
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import list_identities
from peer.membership.stewards.signing import SigningSession
from peer.service.tick.receiving import fetch_presence
from peer.trust.governance.refresh import read_local_documents
from soma_protocol.errors import SomaError


def describe_goal_routing(signing: SigningSession, ids: Sequence[str]) -> dict[str, str]:
    """Say which agent gets each goal that was just signed, as the steward's machine sees it."""
    steward = signing.identity
    machines = [
        (folder, identity)
        for folder, identity in list_identities(signing.home, "peers", errors=[])
        if (identity.network, identity.cluster) == (steward.network, steward.cluster)
        if not (identity.for_link or find_host_folder(folder))
    ]
    for folder, identity in sorted(machines, key=lambda entry: entry[1].name != steward.name):
        with suppress(SomaError):
            host = open_peer(folder, identity, clock=signing.clock)
            with closing(host.home):
                read_local_documents(host)
                fetch_presence(host)
                return {goal_id: _describe_recipient(host, goal_id) for goal_id in ids}
    return dict.fromkeys(
        ids, f"it wakes the lead or the only agent; without either, {NAMING_ADVICE}"
    )


def _describe_recipient(host: LocalPeer, goal_id: str) -> str:
    if not list_goal_agents(host, goal_id):
        return "it applies to none of your agents"
    name = find_goal_agent(host, goal_id)
    if not name:
        return f"it wakes nobody until there is a lead; {NAMING_ADVICE}"
    for agent in list_agents(host, of_all_users=True, names=[name]):
        if agent.state in ("paused", "halted", "offline", "damaged"):
            return f"it waits for {name}, which is {agent.state}: {agent.reason}"
    return f"it goes to {name}"
