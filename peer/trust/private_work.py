"""Decide whether an agent's work is private, so that its insights are restricted (READER-6).

Private data can pass through any teammate. An agent therefore has *private input* if any agent of
its owner has a connection or a folder, or has had private input and written to it. An item tells
that by its `private_data`, because it can overtake its author's heartbeat or outlast its author.

A turn makes the answer permanent, because the agent's notes keep what it has read.
"""

from __future__ import annotations

from peer.home.agent_facts import Guard, is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.outlets import UNANNOUNCED
from peer.trust.policy import Classifier, build_classifier, load_rights
from soma_protocol.messages import Restriction

# Inside a text, the quotes would be escaped.
_MARK = b'"private_data":'


def has_private_input(peer: LocalPeer) -> bool:
    """Return whether the local peer is an agent that may know its owner's private data."""
    home = peer.home
    if not is_agent_home(home):
        return False
    if home.state.has(state_keys.HAS_PRIVATE_INPUT) or load_rights(home, Guard.PRIVATE_DATA):
        return True
    classifier = build_classifier(peer)
    holdings = classifier.senders.outlet.private_data.values()
    return any(each != UNANNOUNCED for each in holdings) or _has_marked_item(peer, classifier)


def _has_marked_item(peer: LocalPeer, classifier: Classifier) -> bool:
    """Return whether a present or former teammate with private input has written to an agent."""
    users = {*classifier.list_users(peer.name)}
    teammates = [
        peer.full_address(member.name)
        for member in (classifier.roster.members if classifier.roster else ())
        if member.host and member.name != peer.name
        if classifier.has_same_user(member.name) or users & {*classifier.list_users(member.name)}
    ]
    return any(
        peer.home.db.read_one(
            "SELECT 1 FROM node WHERE author = ?1 AND audience <> 'all' AND instr(data, ?2)"
            " UNION ALL SELECT 1 FROM turn_cause CROSS JOIN item ON item.id = subject"
            " WHERE turn_cause.state NOT IN ('handled', 'dropped') AND author = ?1"
            " AND instr(data, ?2) UNION ALL SELECT 1 FROM turn_cause CROSS JOIN item"
            " ON thread = subject AND thread <> id"
            " WHERE turn_cause.state NOT IN ('handled', 'dropped') AND instr(data, ?2)"
            " AND json_extract(CAST(data AS TEXT), '$.body.source.author') = ?1 LIMIT 1",
            address,
            _MARK,
        )
        for address in teammates
    )


def record_private_input(agent: LocalPeer) -> None:
    """Remember that a beginning turn has private input, if it has. Requires a transaction."""
    if not agent.home.state.has(state_keys.HAS_PRIVATE_INPUT) and has_private_input(agent):
        agent.home.state.put(state_keys.HAS_PRIVATE_INPUT, 1)


def restrict_to_owner(agent: LocalPeer, repository: str | None = None) -> Restriction:
    """Return the restriction of an agent's private item.

    It names the user, who outlasts the agent and its machine, unless several users share that.
    """
    user, *others = build_classifier(agent).list_users(agent.name)
    owner = agent.address if others else agent.full_address(user)
    return Restriction(owner=owner, repository=repository)
