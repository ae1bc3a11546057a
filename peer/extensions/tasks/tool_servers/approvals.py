"""Decide which MCP servers a task gets on this machine.

These are the trust rules, in order:

1. A task gets only the servers that `tools` names in the submitter's commit.
2. The owner's definition of a name overrides the repository's.
3. The owner approves each server for one repository, submitter and coordinator, and separately for
   the tasks that agents create there (the key, see `offers`).
4. The request's ID is a hash of that key and the definition, so any change needs a new approval.
   It is salted, because other peers see it and could otherwise test guesses of a password.
5. The approval lists the tools that an agent may call.

Nothing here runs git or a server, so ticks may call it.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING

from peer.extensions.tasks.state_keys import TOOL_APPROVAL, TOOL_SALT
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.tool_servers import offers
from peer.extensions.tasks.wire.tasks import ReasonCode
from peer.kernel.base.caller import require_user
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.repository import find_repository
from peer.kernel.base.text import one_line
from peer.service.environment import load_account
from soma_protocol.records import field_names, record, replace

if TYPE_CHECKING:
    from peer.extensions.engines.connect.server_definitions import ServerDefinition

_SALT_BYTES = 16


@record(kw_only=True)
class ToolRequest:
    """The request of one repository's tasks for one MCP server.

    Attributes:
        id: The argument of `peer task allow`.
        key: The key of its approval.
        origin: A description of the tasks.
        target: The server's command or address, without secrets.
        source: The file that defines it.
        rights: A description of its confinement.
        tools: The approved tools' names or patterns; empty until it is approved.
        definition: The definition, or None if there is none or no unfinished task needs it.
    """

    id: str
    key: str
    origin: str
    target: str = ""
    source: str = ""
    rights: str = ""
    tools: Sequence[str] = ()
    definition: ServerDefinition | None = None

    @property
    def server(self) -> str:
        """The server's name."""
        return offers.get_server_name(self.key)

    @property
    def is_approved(self) -> bool:
        """Whether the owner has approved it."""
        return bool(self.tools)

    def describe(self) -> list[str]:
        """Return the untrusted lines that the owner should read before approving it."""
        lines = [f"MCP server {self.server} {self.rights}", f"{self.source}: {self.target}"]
        if self.tools:
            lines.append(f"tools: {', '.join(self.tools)}")
        if self.definition and not self.definition.is_from_repository:
            lines += [
                f"scheduled work lacks your shell's ${name}; put its value into that file"
                for name in self.definition.list_required_variables()
                if name not in ("HOME", "PATH", "USER")
            ]
        return lines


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
    origin = "tasks that agents create" if offers.is_from_agent(peer, task) else "tasks"
    project = f"{queue.submitter}'s repository {one_line(queue.state.project or '', 60)}"
    origin += f" in {one_line(project if queue.submitter else queue.path, 200)}"
    if queue.coordinator not in ("", queue.submitter):
        origin += f" (coordinated by {queue.coordinator})"
    requests = []
    for key in keys:
        name = offers.get_server_name(key)
        definition = owned.get(name) or server_definitions.parse_definition(
            entries.get(name), server_definitions.REPOSITORY_FILE
        )
        request = ToolRequest(id="", key=key, origin=origin)
        requests.append(_add_definition(peer, request, definition) if definition else request)
    return requests


def _add_definition(
    peer: LocalPeer, request: ToolRequest, definition: ServerDefinition
) -> ToolRequest:
    values = [getattr(definition, name) for name in field_names(type(definition))]
    request_id = offers.hash_values(_load_salt(peer), request.key, values)
    approval = _load_approval(peer, request.key)
    if definition.is_sandboxed:
        rights = "runs in the sandbox"
    elif definition.is_from_repository:
        rights = "is reached from this machine, without your credentials"
    else:
        rights = "works outside the sandbox, with your credentials"
    return replace(
        request,
        id=request_id,
        target=definition.describe(),
        source=definition.source,
        rights=rights,
        tools=approval.tools if approval and approval.id == request_id else (),
        definition=definition,
    )


def find_tool_blocker(
    peer: LocalPeer, requests: Sequence[ToolRequest]
) -> tuple[str, ReasonCode] | None:
    """Return why a task with these requests must wait, or None. Also ask the owner to act."""
    pending = [request for request in requests if not request.is_approved]
    for request in pending:
        text = f"{request.origin} wait for the MCP server {request.server}"
        if request.definition:
            text += f" ({one_line(request.target, 200)}), which {request.rights}"
        with peer.home.db.atomic():
            now_ms = peer.clock.wall_ms()
            peer.home.problems.open_or_update(
                "tool_approval", "critical", text, _describe_remedy(request), now_ms, request.key
            )
    if not pending:
        return None
    request = min(pending, key=lambda request: bool(request.definition))
    state = request.rights or "is not defined"
    return (
        f"waiting for the MCP server {request.server}, which {state};"
        f" {_describe_remedy(request)} on {peer.name}",
        "access_needed" if request.definition else "tools_missing",
    )


def _describe_remedy(request: ToolRequest) -> str:
    if request.definition:
        return f"to approve it, run `peer task allow {request.id}`"
    return "add it to an agent program's user settings, then run `peer task allow`"


def list_tool_requests(peer: LocalPeer) -> list[ToolRequest]:
    """Return the approvals, and the requests of unfinished tasks for servers that are defined."""
    keys = peer.home.state.list_suffixes(TOOL_APPROVAL)
    requests = [approval for key in keys if (approval := _load_approval(peer, key))]
    for task in list_requesting_tasks(peer):
        if _may_run_here(peer, task):
            requests += [request for request in list_task_requests(peer, task) if request.id]
    return list({request.id: request for request in requests}.values())


def _may_run_here(peer: LocalPeer, task: Task) -> bool:
    return not task.options.on or peer.full_address(task.options.on) == peer.address


def list_requesting_tasks(peer: LocalPeer) -> list[Task]:
    """Return the unfinished tasks whose repositories request servers."""
    queues = [queue for queue in peer.home[MergeQueueStore].list_all() if queue.state.config.tools]
    tasks = [task for queue in queues for task in peer.home[TaskStore].list_by_queue(queue.id)]
    return [task for task in tasks if not task.is_finished]


def store_approval(peer: LocalPeer, request: ToolRequest, tools: Sequence[str]) -> ToolRequest:
    """Approve some of a server's tools, or revoke it if there are none. Call in a transaction.

    Raises:
        HumanNeededError: An agent made the call.
    """
    require_user(peer.caller, "approve MCP servers")
    approval = replace(request, tools=tools, definition=None)
    key = TOOL_APPROVAL[request.key]
    if tools:
        values = {name: getattr(approval, name) for name in field_names(ToolRequest)}
        peer.home.state.put(key, json.dumps(values))
    else:
        peer.home.state.delete(key)
    resolve_problems(peer, request.key)
    return replace(request, tools=tools)


def list_approved_tools(peer: LocalPeer, key: str) -> Sequence[str]:
    """Return the tools of an approval, even if the server's definition has changed since."""
    approval = _load_approval(peer, key)
    return approval.tools if approval else ()


def resolve_problems(peer: LocalPeer, key: str) -> None:
    """Stop asking the owner to approve or repair a server. Call inside a transaction."""
    peer.home.problems.resolve("tool_approval", peer.clock.wall_ms(), key)
    peer.home.problems.resolve("tool_server", peer.clock.wall_ms(), key)


def list_obsolete_keys(peer: LocalPeer) -> list[str]:
    """Return the keys of open problems that no task waits for any more, and update the others."""
    unapproved = set(peer.home.problems.get_subjects("tool_approval"))
    broken = set(peer.home.problems.get_subjects("tool_server"))
    for task in list_requesting_tasks(peer) if unapproved or broken else ():
        keys = offers.list_needed_keys(peer, task)
        broken.difference_update(keys)
        if unapproved.intersection(keys):
            requests = list_task_requests(peer, task)
            find_tool_blocker(peer, requests)
            unapproved -= {request.key for request in requests if not request.is_approved}
    return sorted(unapproved | broken)


def _load_approval(peer: LocalPeer, key: str) -> ToolRequest | None:
    stored = peer.home.state.get(TOOL_APPROVAL[key])
    return ToolRequest(**json.loads(stored)) if stored else None


def _load_salt(peer: LocalPeer) -> str:
    with peer.home.db.atomic():
        if not (salt := peer.home.state.get(TOOL_SALT)):
            salt = peer.entropy.random_bytes(_SALT_BYTES).hex()
            peer.home.state.put(TOOL_SALT, salt)
    return salt
