"""Start the approved MCP servers of an attempt before its agent, and end them afterwards.

A repository's program runs in a sandbox of its own, in the task's checkout, even if the task runs
without one. The owner's program runs unconfined, in an empty directory that no agent can write.
Both are children of `peer.integrations.mcp.gateway`, whose socket no sandbox can see.

A task's log and reason go to other peers, so only a local problem quotes an owner's server.
"""

from __future__ import annotations

import glob
import json
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from fnmatch import filter as filter_names
from typing import Any

from peer.catalog import list_programs
from peer.core.caller import require_user
from peer.core.local_peer import LocalPeer
from peer.core.task_environment import TASK_VARIABLE, TOOL_PROCESS_SUFFIX
from peer.core.text import one_line
from peer.core.version import python_command
from peer.platform.programs import resolve_command, restrict_search_path
from peer.platform.temporary import open_temporary_directory
from peer.platform.unix_sockets import open_private_address
from peer.sandbox.environment import PROXY_VARIABLES, allowed_environment
from peer.sandbox.launch import Launch, launch_in_sandbox
from peer.sandbox.probe import SANDBOX_REMEDY, find_sandbox_problem
from peer.storage.tasks.rows import Task
from peer.tasks.dispatch.assign import sync_tasks
from peer.tasks.lifecycle.outcome import AttemptOutcome
from peer.tasks.lifecycle.updates import report_to_coordinator
from peer.tasks.submission.tool_notes import NO_TOOLS, build_server_lack
from peer.tasks.tool_servers import approvals
from peer.tasks.tool_servers.approvals import ToolRequest
from peer.tasks.tool_servers.definitions import ServerDefinition
from peer.tasks.workspace.network_access import resume_tasks
from peer.tasks.workspace.runner import start_process
from peer.tasks.workspace.setup import has_saved_changes
from peer.worker.attempt import POLL_INTERVAL_S, Attempt
from soma_protocol import HOUR_MS
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace

Json = dict[str, Any]
START_TIMEOUT_S = 180  # The command may first download the server, as `npx` does.
CALL_TIMEOUT_S = 120
_RETRY_MS = 15 * 60_000
_MAX_ERROR_CHARS = 300
_MAX_REASON_CHARS = 100
# The owner's programs find their settings, keychain and package indexes through these.
_OWNER_VARIABLES = (
    "XDG_*",
    "DBUS_SESSION_BUS_ADDRESS",
    "DOCKER_HOST",
    "*_INDEX_URL",
    "UV_DEFAULT_INDEX",
    "NPM_CONFIG_REGISTRY",
    "npm_config_registry",
)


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
        gateway = _GatewayProcess(peer, stack, attempt)
        outcome = gateway.start(requests, attempt.check_interrupt)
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
        elif peer.home.tasks.get_by_row_id(task.row_id).reason_code == "start_unconfirmed":
            peer.home.tasks.update(task.row_id, reason_code="")
            peer.home.task_sync.raise_revision(task.row_id)
    sync_tasks(peer, [task])


def _record_start(attempt: Attempt, request: ToolRequest, report: Json) -> AttemptOutcome | None:
    """Log a server's start. If it has failed, tell the owner and return the task's pause."""
    peer = attempt.peer
    assert request.definition is not None
    if not (error := one_line(report["error"], _MAX_ERROR_CHARS)):
        tools = one_line(", ".join(report["tools"]), _MAX_ERROR_CHARS)
        attempt.write_log(f"--- MCP server {request.server}: {tools}")
        with peer.home.transaction(durable=False):
            approvals.resolve_problems(peer, request.key)
        return None
    failure = f"the MCP server {request.server} cannot start"
    task = peer.home.tasks.get_by_row_id(attempt.task.row_id)
    queue = peer.home.merge_queues.get(task.code.queue)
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
    remedy = f"{repair}; `peer task allow {request.id}` retries it now"
    with peer.home.transaction():
        peer.home.problems.open_or_update(
            "tool_server", "critical", f"{failure}: {error}", remedy, now_ms, request.key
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


def decide_tool_request(
    peer: LocalPeer, request: ToolRequest, patterns: Sequence[str], *, is_approved: bool
) -> ToolRequest:
    """Approve or revoke a server, resume the tasks that wait for it, and return the request.

    A server outside the sandbox is tried first, and only the tools that it has now are approved.

    Args:
        peer: The local peer.
        request: The request.
        patterns: The tools to allow. The default is those of the last approval, or else all.
        is_approved: False to revoke the approval.

    Raises:
        HumanNeededError: An agent made the call.
        ServerStartError: The server does not start.
        UsageError: A pattern matches no tool.
    """
    require_user(peer.caller, "approve MCP servers")
    tools = patterns or approvals.list_approved_tools(peer, request.key) or ["*"]
    if is_approved and request.definition and not request.definition.is_sandboxed:
        with ExitStack() as stack:
            gateway = _GatewayProcess(peer, stack, None)
            gateway.start([replace(request, tools=tools)], lambda: None)
        report = gateway.reports[request.server]
        if error := one_line(report["error"], _MAX_ERROR_CHARS):
            raise ServerStartError(
                f"the MCP server {request.server} cannot start: {error}",
                f"check it in {request.source}, and use absolute paths there; then run"
                " `peer task allow`",
            )
        for pattern in patterns:
            if not filter_names(report["tools"], pattern):
                raise UsageError(f"{request.server} has no tool {pattern}; correct --tool")
        tools = list(map(glob.escape, report["tools"]))
    with peer.home.transaction():
        request = approvals.store_approval(peer, request, tools if is_approved else ())
        resume_tasks(peer, approvals.list_requesting_tasks(peer))
    return request


class _GatewayProcess:
    """A gateway and its servers, which end when the given stack is closed.

    Attributes:
        address: The address of its socket.
        reports: The `tools` and the `error` of each server, by its name.
    """

    def __init__(self, peer: LocalPeer, stack: ExitStack, attempt: Attempt | None) -> None:
        self.address = stack.enter_context(open_private_address())
        self.reports: dict[str, Json] = {}
        self._peer = peer
        self._stack = stack
        self._attempt = attempt
        # The attempt's own ID would have these processes killed after each turn.
        owner = attempt.name if attempt else peer.entropy.random_bytes(8).hex()
        self._name = owner + TOOL_PROCESS_SUFFIX
        self._environment = allowed_environment(
            os.environ, [*_OWNER_VARIABLES, *peer.settings.work.env.split()]
        )
        self._secrets: list[str] = []

    def start(
        self, requests: Sequence[ToolRequest], check_interrupt: Callable[[], AttemptOutcome | None]
    ) -> AttemptOutcome | None:
        """Start the servers and fill `reports`, unless `check_interrupt` returns an outcome."""
        servers = []
        for request in requests:
            self.reports[request.server] = {"error": "the connection to it was lost"}
            try:
                servers.append(self._build_job(request))
            except (UsageError, OSError) as error:
                self.reports[request.server] = {"error": str(error)}
        command = python_command("peer.integrations.mcp.gateway")
        launch = Launch(command, self._create_directory(), self._environment)
        process = start_process(self._peer, launch, self._name, None, lambda line: None)
        self._stack.callback(process.stop)
        self._stack.callback(process.write, "", last=True)
        job = {"address": self.address, "servers": servers, "secrets": self._secrets}
        process.write(f"{json.dumps(job)}\n")
        for line in process.read_lines(POLL_INTERVAL_S):
            if line and line.startswith("{"):
                self.reports |= json.loads(line)
                return None
            if outcome := check_interrupt():
                return outcome
        self.address = ""
        return None

    def _build_job(self, request: ToolRequest) -> Json:
        definition = request.definition
        assert definition is not None
        if definition.is_sandboxed:
            launch = self._launch_in_sandbox(definition)
        else:
            environment: Mapping[str, str] = {} if definition.is_from_repository else os.environ
            self._secrets += definition.list_referenced_secrets(environment)
            definition = definition.expand(environment)
            variables = restrict_search_path({**self._environment, **definition.variables})
            self._secrets += replace(definition, variables=variables).list_secrets()
            command = definition.command
            launch = Launch(
                resolve_command(command, variables.get("PATH")) if command else (),
                definition.directory or self._create_directory(),
                variables,
            )
        return {
            "name": request.server,
            "command": launch.command,
            "directory": launch.directory,
            "environment": restrict_search_path({**launch.environment, TASK_VARIABLE: self._name}),
            "url": definition.url,
            "headers": definition.headers,
            "uses_sse": definition.uses_sse,
            "approved": request.tools,
            "included": definition.included_tools,
            "excluded": definition.excluded_tools,
            "start_timeout_s": START_TIMEOUT_S,
            "call_timeout_s": CALL_TIMEOUT_S,
        }

    def _launch_in_sandbox(self, definition: ServerDefinition) -> Launch:
        assert self._attempt is not None
        if find_sandbox_problem(self._peer):
            raise UsageError(f"a repository's server needs the sandbox; {SANDBOX_REMEDY}")
        sandbox = self._stack.enter_context(self._attempt.open_sandbox(is_required=True))
        assert sandbox is not None
        # A proxy's address may include a password, which no command in the sandbox can see.
        visible = {
            name: value
            for name, value in sandbox.environment.items()
            if name not in PROXY_VARIABLES
        }
        roots = [program.project_variable for program in list_programs()]
        definition = definition.expand(visible | dict.fromkeys(["PWD", *roots], sandbox.directory))
        # In the environment of `srt`, a variable such as PATH would run code outside.
        variables = [f"{name}={value}" for name, value in definition.variables.items()]
        return launch_in_sandbox(sandbox, ["/usr/bin/env", *variables, *definition.command], {})

    def _create_directory(self) -> str:
        # Programs such as `npx` also search the parents, and any user can write /tmp.
        return self._stack.enter_context(open_temporary_directory("tools-", self._peer.folder))
