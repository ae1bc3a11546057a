"""Start the approved MCP servers of an attempt before its agent, and end them afterwards.

A repository's program runs in a sandbox of its own, in the task's checkout, even if the task runs
without one. The owner's program runs unconfined, in an empty directory that no agent can write.
Both are children of `peer.extensions.engines.gateway.gateway`, whose socket no sandbox can see.

A task's log and reason go to other peers, so only a local problem quotes an owner's server.
"""

from __future__ import annotations

import glob
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from fnmatch import filter as filter_names
from functools import partial
from typing import Any

from peer.extensions.engines.gateway.gateway_process import ApprovedServer, GatewayProcess
from peer.extensions.tasks.dispatch.assign import sync_tasks
from peer.extensions.tasks.lifecycle.outcome import AttemptOutcome
from peer.extensions.tasks.lifecycle.updates import report_to_coordinator
from peer.extensions.tasks.repository.network_access import resume_tasks
from peer.extensions.tasks.repository.repositories import has_saved_changes
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.storage.sync import TaskSyncStore
from peer.extensions.tasks.submission.tool_notes import NO_TOOLS, build_server_lack
from peer.extensions.tasks.tool_servers import approvals
from peer.extensions.tasks.tool_servers.approvals import ToolRequest
from peer.extensions.tasks.worker.attempt import Attempt
from peer.kernel.base.caller import require_user
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.text import one_line
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError, UsageError

Json = dict[str, Any]
_RETRY_MS = 15 * 60_000
_MAX_ERROR_CHARS = 300
_MAX_REASON_CHARS = 100


class ServerStartError(SomaError):
    """A server that the owner wants to approve does not work."""


def check_approvals(
    peer: LocalPeer, task: Task, requests: Sequence[ToolRequest]
) -> AttemptOutcome | None:
    """Return an outcome that postpones a task unless all of its servers are approved."""
    if (blocker := approvals.find_tool_blocker(peer, requests)) is None:
        return None
    reason, code = blocker
    if task.options.squad and not task.options.on:
        code = "tools_missing"  # Declining it again and again must not fail the task.
    return AttemptOutcome(
        error=reason, reason_code=code, retry_at_ms=peer.clock.wall_ms() + HOUR_MS
    )


@contextmanager
def open_tool_servers(attempt: Attempt, *, has_tools: bool) -> Iterator[str | AttemptOutcome]:
    """Run a task's servers during the `with` block.

    Args:
        attempt: The attempt, whose checkout has been set up.
        has_tools: Whether its engine can use MCP tools.

    Yields:
        The gateway's address, "" if there are no servers, or an outcome if no agent may start.

    Raises:
        OSError: The gateway cannot be started.
    """
    peer = attempt.peer
    requests = approvals.list_task_requests(peer, attempt.task)
    if not (requests and has_tools):
        attempt.lacks += [build_server_lack(request.server, NO_TOOLS) for request in requests]
        if requests:
            _confirm_start(peer, attempt.task)
        yield ""
        return
    if outcome := check_approvals(peer, attempt.task, requests):
        yield outcome
        return
    with ExitStack() as stack:
        open_sandbox = partial(attempt.open_sandbox, is_required=True)
        gateway = GatewayProcess(peer, stack, attempt.name, open_sandbox)
        servers = [
            ApprovedServer(request.server, request.definition, request.tools)
            for request in requests
            if request.definition
        ]
        outcome = gateway.start(servers, attempt.check_interrupt)
        pauses = [
            _record_start(attempt, request, gateway.reports[request.server])
            for request in (() if outcome else requests)
        ]
        if not (outcome := next(filter(None, pauses), outcome)):
            _confirm_start(peer, attempt.task)
        yield outcome or gateway.address


def _confirm_start(peer: LocalPeer, task: Task) -> None:
    """Tell the submitter, who may be waiting to leave, that no server holds up a task."""
    with peer.home.transaction():
        if not task.is_coordinated_here:
            report_to_coordinator(peer, task, "start")
        elif peer.home[TaskStore].get_by_row_id(task.row_id).reason_code == "start_unconfirmed":
            peer.home[TaskStore].update(task.row_id, reason_code="")
            peer.home[TaskSyncStore].raise_revision(task.row_id)
    sync_tasks(peer, [task])


def _record_start(attempt: Attempt, request: ToolRequest, report: Json) -> AttemptOutcome | None:
    """Log a server's start. If it has failed, tell the owner and return the task's pause."""
    peer = attempt.peer
    key = request.approval.subject
    assert request.definition is not None
    if not (error := one_line(report["error"], _MAX_ERROR_CHARS)):
        tools = one_line(", ".join(report["tools"]), _MAX_ERROR_CHARS)
        attempt.write_log(f"--- MCP server {request.server}: {tools}")
        with peer.home.transaction(durable=False):
            peer.home.problems.resolve("tool_server", peer.clock.wall_ms(), key)
        return None
    failure = f"the MCP server {request.server} cannot start"
    task = peer.home[TaskStore].get_by_row_id(attempt.task.row_id)
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    if request.definition.is_sandboxed:
        attempt.write_log(f"--- {failure}: {error}")
        if has_saved_changes(peer, queue, task):  # Only the agent can undo its own damage.
            attempt.remarks.append(f"Check whether your changes are the reason why {failure}.")
            attempt.lacks.append(build_server_lack(request.server, "it no longer starts"))
            return None
    now_ms = peer.clock.wall_ms()
    repair = "repair it"
    if request.definition.is_from_repository:
        repair = "commit a fix and run `peer task rebase`"
    remedy = f"{repair}; `peer approve {request.approval.id}` retries it now"
    with peer.home.transaction():
        peer.home.problems.open_or_update(
            "tool_server", "critical", f"{failure}: {error}", remedy, now_ms, key
        )
    is_private = task.options.is_remote or task.is_foreign or task.is_replica
    if is_private and not request.definition.is_sandboxed:
        error = "`peer status` there shows why"
    if len(error) > _MAX_REASON_CHARS:  # The remedy must fit, and a cause comes last.
        error = f"…{error[-_MAX_REASON_CHARS:]}"
    return AttemptOutcome(
        error=f"{failure} on {peer.name} ({error}); {remedy}",
        reason_code="tools_missing",
        retry_at_ms=now_ms + _RETRY_MS,
    )


def approve_server(peer: LocalPeer, request: ToolRequest, patterns: Sequence[str]) -> None:
    """Approve a defined server, and resume the tasks that wait for it.

    A server outside the sandbox is tried first, and only the tools that it has now are approved.

    Args:
        peer: The local peer.
        request: The request.
        patterns: The tools to allow. The default is those of the last approval, or else all.

    Raises:
        HumanNeededError: An agent made the call.
        ServerStartError: The server does not start.
        UsageError: A pattern matches no tool.
    """
    require_user(peer.caller, "approve MCP servers")
    assert request.definition is not None
    tools = patterns or approvals.list_approved_tools(peer, request.approval.subject) or ["*"]
    if not request.definition.is_sandboxed:
        with ExitStack() as stack:
            gateway = GatewayProcess(peer, stack, peer.entropy.random_bytes(8).hex())
            gateway.start([ApprovedServer(request.server, request.definition, tools)], lambda: None)
        report = gateway.reports[request.server]
        if error := one_line(report["error"], _MAX_ERROR_CHARS):
            raise ServerStartError(
                f"the MCP server {request.server} cannot start: {error}",
                f"check it in {request.definition.source}, and use absolute paths there; then run"
                " `peer approve`",
            )
        for pattern in patterns:
            if not filter_names(report["tools"], pattern):
                raise UsageError(f"{request.server} has no tool {pattern}; correct --tool")
        tools = list(map(glob.escape, report["tools"]))
    with peer.home.transaction():
        approvals.store_tools(peer, request.approval, tools)
        resume_tasks(peer)
