"""Keep the user's decisions of version 0.6 in effect, and the open approvals listed.

An ID is now the first half of the former one, and most digests include a salt. An open approval
only needs its subject, by which the next tick replaces it.
"""

from __future__ import annotations

from collections.abc import Mapping

from peer.agents.connections.store import CALL
from peer.agents.definition.config import load_agent_config
from peer.agents.peers import iter_hosted_agents
from peer.agents.routines.store import RoutineStore
from peer.agents.workspace.store import PROPOSAL
from peer.home.agent_facts import RightKind
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import (
    ID_CHARS,
    REMOTE_KIND,
    hash_content,
    load_salt,
    request_rule_update,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.senders import SENDER_KIND
from soma_protocol.records import replace

_OLD_ID_CHARS = 16


def convert_sender_decisions(agent: LocalPeer, old_rights: set[str]) -> None:
    """Restate the rights that an agent's accepted senders cover. Requires a transaction.

    Args:
        agent: The agent or a copy, with its new configuration.
        old_rights: The phrases of version 0.6 for all rights that it has.
    """
    store = agent.home[ApprovalStore]
    phrases = [right.describe() for right in load_agent_config(agent.home).list_rights()]
    for row in store.select(kind=SENDER_KIND):
        store.delete(id=row.id, kind=SENDER_KIND)
        rights = row.details["rights"]
        # Fewer rights count now, which must not revive an approval that new ones had ended.
        if row.state == "denied" or old_rights <= {*rights} or RightKind.NO_SANDBOX.value in rights:
            details = row.details | {"rights": [*dict.fromkeys([*rights, *phrases])]}
            store.save(replace(row, id=row.id[:ID_CHARS], details=details))


def convert_host_approvals(host: LocalPeer) -> None:
    """Convert the approvals of a machine whose agents are converted. This can be repeated."""
    routines: dict[str, tuple[list[object], str]] = {
        f"{agent.name}/{routine.name}": ([routine.every, routine.added_at], load_salt(agent))
        for agent in iter_hosted_agents(host)
        for routine in agent.home[RoutineStore].list_all()
        if routine.set_by == "agent" and routine.every
    }
    store = host.home[ApprovalStore]
    with host.home.transaction():
        for row in store.select(decider="user"):
            if len(row.id) != _OLD_ID_CHARS:
                continue
            store.delete(id=row.id, kind=row.kind)
            if row.kind != REMOTE_KIND:  # Its machine sends it again once that is upgraded.
                store.save(_convert_approval(host, row, routines))
        request_rule_update(host)


def _convert_approval(
    host: LocalPeer, row: Approval, routines: Mapping[str, tuple[list[object], str]]
) -> Approval:
    row = replace(row, id=row.id[:ID_CHARS])
    if row.kind == CALL:
        agent, _, call_id = row.subject.partition("/")
        return replace(row, subject=f"{agent}/{call_id[ID_CHARS:]}")
    if row.kind in (SENDER_KIND, PROPOSAL):
        return row
    # Of an extension's approvals, those can be derived again that cover only their text.
    old: object = None
    if row.kind == "routine" and row.subject in routines:
        old, salt = routines[row.subject]
        new = [*old, salt]
    else:
        new = [None, load_salt(host)]
    if hash_content(row.kind, row.subject, row.text, old)[1] != row.digest:
        return row
    id, digest = hash_content(row.kind, row.subject, row.text, new)
    return replace(row, id=id, digest=digest)
