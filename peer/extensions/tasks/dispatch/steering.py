"""Keep a connected agent from using the rights of its user's task by instructing that task."""

from __future__ import annotations

from peer.extensions.tasks.policy import confinement
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.tool_servers import approvals, offers
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.governance.squads import list_squad_members
from soma_protocol.errors import HumanNeededError


def check_agent_may_steer(peer: LocalPeer, task: Task) -> None:
    """Raise HumanNeededError if a task runs unconfined, or has MCP servers that agents lack."""
    if confinement.runs_unconfined(peer, task):
        raise HumanNeededError(
            f"task {task.id[:8]} runs without a sandbox, so only its user may instruct it"
        )
    keys = offers.list_needed_keys(peer, task)
    agent_keys = offers.list_needed_keys(peer, task, as_agent=True)
    for key, agent_key in zip(keys, agent_keys, strict=True):
        if key != agent_key and not _is_approved_alike(peer, task, key, agent_key):
            raise HumanNeededError(
                f"task {task.id[:8]} uses the MCP server {offers.get_server_name(key)} with tools "
                "that are not approved for agents' tasks; ask your user to instruct it"
            )


def _is_approved_alike(peer: LocalPeer, task: Task, key: str, agent_key: str) -> bool:
    """Return whether each possible worker gives a server to agents' tasks too."""
    names = [peer.short_name(task.options.on or peer.address)]
    if task.options.squad and not task.options.on:
        names = [*list_squad_members(peer, task.options.squad)] or names
    names = offers.select_equipped_members(peer, task, names) or names
    if peer.name in names:  # A heartbeat does not list the approved tools.
        allowed = set(approvals.list_approved_tools(peer, agent_key))
        if "*" not in allowed and not allowed.issuperset(approvals.list_approved_tools(peer, key)):
            return False
    return all(agent_key in offers.list_offered_keys(peer, name) for name in names)
