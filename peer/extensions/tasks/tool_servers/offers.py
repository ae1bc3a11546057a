"""Match the MCP servers that a task needs with the approvals that members advertise.

An approval has a key, `NAME:HASH`, which any holder of the task can compute. The hash covers the
repository, its submitter and coordinator, the repository's own definition, and whether an agent
created the task. It omits the owner's definition, so a heartbeat can list it.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from typing import Any

from peer.extensions.tasks.lifecycle.leases import get_advertised_capacity
from peer.extensions.tasks.lifecycle.methods import uses_agent
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.wire.task_records import RepositoryConfig
from peer.kernel.base.local_peer import LocalPeer
from peer.trust.approvals.store import ApprovalStore
from peer.trust.policy import Action
from soma_protocol import canonical

NO_SERVERS_IN_POOLS = "pool workers run no MCP servers"  # No owner can approve one (POOL-53).
POOL_REMEDY = "submit the task to a permanent member with --on NAME"
_HASH_CHARS = 16
_MAX_DEPTH = 8


def list_needed_keys(peer: LocalPeer, task: Task, *, as_agent: bool = False) -> list[str]:
    """Return the keys of the approvals that a task needs. Planning and reviews need none.

    With `as_agent`, they are those that it would need if an agent had created it.
    """
    queue = peer.home[MergeQueueStore].find(task.code.queue)
    if queue is None or not queue.state.config.tools:
        return []
    if task.origin.forbids(
        Action.USE_PRIVATE_FILES
    ):  # A server may act with its owner's credentials (FORGE-52).
        return []
    if task.is_auxiliary or not uses_agent(peer, task.method):
        return []
    origin = (
        queue.coordinator or peer.address,
        queue.submitter or peer.address,
        queue.state.repository,
        as_agent or is_from_agent(peer, task),
    )
    entries = decode_repository_entries(queue.state.config)
    return [
        f"{name}:{hash_values(*origin, entries.get(name))}"
        for name in dict.fromkeys(queue.state.config.tools)
    ]


def is_from_agent(peer: LocalPeer, task: Task) -> bool:
    """Return whether an agent created a task. A subtask has the rights of its parent."""
    return all(
        other.origin.by_agent
        for other in peer.home[TaskStore].list_ancestry(task)
        if other.code.queue == task.code.queue
    )


def decode_repository_entries(config: RepositoryConfig) -> dict[str, Any]:
    """Return the unvalidated entries of `.mcp.json` that came with a queue, by name."""
    try:
        entries = json.loads(config.tool_definitions or "{}")
    except (ValueError, RecursionError):
        return {}
    return entries if isinstance(entries, dict) and _is_within_depth(entries, _MAX_DEPTH) else {}


def _is_within_depth(value: object, depth: int) -> bool:
    if not isinstance(value, dict | list):
        return True
    children = value.values() if isinstance(value, dict) else value
    return depth > 0 and all(_is_within_depth(child, depth - 1) for child in children)


def hash_values(*values: object) -> str:
    """Return a short hash of JSON values."""
    encoded = json.dumps(values, sort_keys=True, separators=(",", ":")).encode()
    return canonical.encode_base32(hashlib.sha256(encoded).digest())[:_HASH_CHARS]


def get_server_name(key: str) -> str:
    """Return the name of the server in an approval's key."""
    return key.partition(":")[0]


def list_offered_keys(peer: LocalPeer, member: str) -> Sequence[str]:
    """Return the keys of a member's approved servers, except those known not to work."""
    if member != peer.name:
        return get_advertised_capacity(peer.home.neighbours.all().get(member)).tools or ()
    store = peer.home[ApprovalStore]
    unusable = {request.subject for request in store.list_open("user")}  # They have changed.
    unusable |= peer.home.problems.get_subjects("tool_server")
    keys = {approval.subject for approval in store.select(kind="server", state="approved")}
    return sorted(keys - unusable)


def select_equipped_members(peer: LocalPeer, task: Task, members: Sequence[str]) -> list[str]:
    """Return those members that have all of a task's servers."""
    keys = set(list_needed_keys(peer, task))
    return [name for name in members if not keys or keys <= set(list_offered_keys(peer, name))]
