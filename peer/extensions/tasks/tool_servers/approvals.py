"""Decide which MCP servers a task gets on this machine.

These are the trust rules, in order:

1. A task gets only the servers that `tools` names in the submitter's commit.
2. The owner's definition of a name overrides the repository's.
3. The owner approves each server for one repository, submitter and coordinator, and separately for
   the tasks that agents create there (the key, see `offers`).
4. The request's digest covers that key and the definition, so any change needs a new approval.
   It is salted, because other peers see it and could otherwise test guesses of a password.
5. The approval lists the tools that an agent may call.

Nothing here runs git or a server, so ticks may call it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from peer.extensions.tasks.state_keys import TOOL_SALT
from peer.extensions.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.tool_servers import offers
from peer.extensions.tasks.wire.tasks import ReasonCode
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.repository import find_repository
from peer.kernel.base.text import one_line
from peer.service.environment import load_account
from peer.trust.approvals.kinds import (
    build_request,
    require_approval,
    store_decision,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from soma_protocol.records import field_names, replace

if TYPE_CHECKING:
    from peer.extensions.engines.connect.server_definitions import ServerDefinition

_SALT_BYTES = 16
_DEFINITION_HINT = "add it to an agent program's user settings, then run `peer approve`"


class ToolRequest(NamedTuple):
    """The request of one repository's tasks for one MCP server, which may be undefined."""

    approval: Approval
    definition: ServerDefinition | None

    @property
    def server(self) -> str:
        """The server's name."""
        return offers.get_server_name(self.approval.subject)

    @property
    def tools(self) -> Sequence[str]:
        """The approved tools' names or patterns; empty until it is approved."""
        return list(self.approval.details.get("tools", ()))


def describe_repository(queue: MergeQueue) -> str:
    """Name a repository with its submitter and coordinator, without quoting them."""
    name = one_line(queue.path, 200) or f"a repository of {queue.submitter}"
    is_moved = queue.coordinator not in ("", queue.submitter)
    return f"{name} (coordinated by {queue.coordinator})" if is_moved else name


def list_task_requests(peer: LocalPeer, task: Task) -> list[ToolRequest]:
    """Return a request for each server of a task, with its current definition and approval."""
    if not (keys := offers.list_needed_keys(peer, task)):
        return []
    from peer.extensions.engines.connect import (
        server_definitions,  # Deferred: ticks load this module.
    )

    queue = peer.home[MergeQueueStore].get(task.code.queue)
    account = load_account(peer, task.origin.account).variables
    worktree = find_repository(queue.path) if queue.path and not queue.submitter else None
    owned = server_definitions.read_owner_definitions(account, worktree.root if worktree else "")
    entries = offers.decode_repository_entries(queue.state.config)
    tasks = "tasks that agents create" if offers.is_from_agent(peer, task) else "tasks"
    summary = f"{tasks} in {describe_repository(queue)} need an MCP server"
    requests = []
    for key in keys:
        name = offers.get_server_name(key)
        definition = owned.get(name) or server_definitions.parse_definition(
            entries.get(name), server_definitions.REPOSITORY_FILE
        )
        requests.append(ToolRequest(_build_approval(peer, key, summary, definition), definition))
    return requests


def _build_approval(
    peer: LocalPeer, key: str, summary: str, definition: ServerDefinition | None
) -> Approval:
    text = f"{offers.get_server_name(key)}, which {_describe_rights(definition)}"
    if definition is None:
        return replace(build_request(peer, "server", key, summary, text), obstacle=_DEFINITION_HINT)
    text += f": {definition.describe()}\ndefined in {definition.source}"
    values = [getattr(definition, name) for name in field_names(type(definition))]
    request = build_request(peer, "server", key, summary, text, content=[_load_salt(peer), values])
    notes = [
        f"scheduled work lacks your shell's ${name}; put its value into that file"
        for name in definition.list_required_variables()
        if name not in ("HOME", "PATH", "USER") and not definition.is_from_repository
    ]
    if tools := request.details.get("tools"):
        notes.append(f"tools: {', '.join(tools)}")
    return replace(request, notes=tuple(notes))


def _describe_rights(definition: ServerDefinition | None) -> str:
    if definition is None:
        return "is not defined"
    if definition.is_sandboxed:
        return "runs in the sandbox"
    if definition.is_from_repository:
        return "is reached from this machine, without your credentials"
    return "works outside the sandbox, with your credentials"


def find_tool_blocker(
    peer: LocalPeer, requests: Sequence[ToolRequest]
) -> tuple[str, ReasonCode] | None:
    """Return why a task with these requests must wait, or None. Also ask the owner to act."""
    pending = [request for request in requests if not require_approval(peer, request.approval)]
    if not pending:
        return None
    request = min(pending, key=lambda request: bool(request.definition))
    remedy = request.approval.obstacle or f"to approve it, run `peer approve {request.approval.id}`"
    return (
        f"waiting for the MCP server {request.server}, which"
        f" {_describe_rights(request.definition)}; {remedy} on {peer.name}",
        "access_needed" if request.definition else "tools_missing",
    )


def list_tool_requests(peer: LocalPeer) -> list[ToolRequest]:
    """Return the requests of the unfinished tasks that may run here."""
    tasks = [task for task in list_requesting_tasks(peer) if _may_run_here(peer, task)]
    requests = [request for task in tasks for request in list_task_requests(peer, task)]
    return list({request.approval.id: request for request in requests}.values())


def _may_run_here(peer: LocalPeer, task: Task) -> bool:
    return not task.options.on or peer.full_address(task.options.on) == peer.address


def list_requesting_tasks(peer: LocalPeer) -> list[Task]:
    """Return the unfinished tasks whose repositories request servers."""
    queues = [queue for queue in peer.home[MergeQueueStore].list_all() if queue.state.config.tools]
    tasks = [task for queue in queues for task in peer.home[TaskStore].list_by_queue(queue.id)]
    return [task for task in tasks if not task.is_finished]


def store_tools(peer: LocalPeer, approval: Approval, tools: Sequence[str]) -> None:
    """Approve some of a server's tools, or deny the server if there are none.

    Raises:
        HumanNeededError: An agent made the call.
    """
    state = "approved" if tools else "denied"
    with peer.home.db.atomic(durable=True):
        store_decision(peer, replace(approval, state=state, details={"tools": list(tools)}))
        peer.home.problems.resolve("tool_server", peer.clock.wall_ms(), approval.subject)


def list_approved_tools(peer: LocalPeer, key: str) -> Sequence[str]:
    """Return the tools of an approval, even if the server's definition has changed since."""
    approvals = peer.home[ApprovalStore].select(kind="server", subject=key, state="approved")
    return [tool for approval in approvals for tool in approval.details["tools"]]


def _load_salt(peer: LocalPeer) -> str:
    if salt := peer.home.state.get(TOOL_SALT):
        return salt
    with peer.home.db.atomic():
        salt = peer.home.state.get(TOOL_SALT) or peer.entropy.random_bytes(_SALT_BYTES).hex()
        peer.home.state.put(TOOL_SALT, salt)
    return salt
