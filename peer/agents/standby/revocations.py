"""Revoke a rule again on an agent's new host, if the former one has missed that (STANDBY-11).

A decision goes to a machine, and not to the agent. The machine that has sent it therefore keeps it
until it can see whether the agent has brought the rule to its new host.
"""

from __future__ import annotations

from peer.agents.connections.rules import build_rule_approval
from peer.agents.definition.config import load_agent_config
from peer.agents.peers import iter_hosted_agents
from peer.agents.replication.copies import find_copy, view_copy
from peer.bus.mail.approvals import build_decision, decide_shown_approval, list_stranded_revocations
from peer.home.caller import get_agent_name
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import REMOTE_KIND
from peer.trust.approvals.store import ApprovalStore
from peer.trust.governance.authorization import get_authorization


def repeat_revocations(host: LocalPeer) -> bool:
    """Pass a machine's stranded revocations on, and return False if any of them has to wait."""
    revocations = list_stranded_revocations(host)
    for rule in () if get_agent_name(host.caller) else revocations:  # Only the user can decide.
        name = rule.details["agent"]
        if (rule_ids := _find_rule_ids(host, name)) is None:
            continue
        if rule.id in rule_ids:
            machine = get_authorization(host).get_host(name)
            decide_shown_approval(host, machine, build_decision(rule, approve=False), lambda: None)
        with host.home.transaction():
            host.home[ApprovalStore].delete(kind=REMOTE_KIND, subject=rule.subject)
    return not (revocations and list_stranded_revocations(host))


def _find_rule_ids(host: LocalPeer, name: str) -> set[str] | None:
    """Return the IDs of an agent's rules on its present host, or None until it runs there."""
    member = get_authorization(host).find_member(name)
    if member is None or not member.host:
        return set()
    for agent in iter_hosted_agents(host):
        if agent.name == name and member.get_key_state(agent.identity.key) == "active":
            return _list_rule_ids(host, agent)
    copy = find_copy(host, name)
    if copy is None or member.get_key_state(copy.key) != "active":
        return None if member.active or copy else set()
    with view_copy(host, copy) as agent:
        return _list_rule_ids(host, agent)


def _list_rule_ids(host: LocalPeer, agent: LocalPeer) -> set[str]:
    return {
        build_rule_approval(host, agent, connection, rule).id
        for connection in load_agent_config(agent.home).connections
        for rule in connection.allow
    }
