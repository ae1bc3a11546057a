"""`peer task allow`: approve the hosts, ports and MCP servers that a repository requests."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.dispatch.launcher import start_worker
from peer.extensions.tasks.repository.network_access import (
    AccessRequest,
    decide_access,
    list_access_requests,
)
from peer.extensions.tasks.tool_servers.approvals import ToolRequest, list_tool_requests
from peer.extensions.tasks.worker.tool_servers import decide_tool_request
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from soma_protocol.errors import UsageError

_Request = AccessRequest | ToolRequest


@group.command(
    "allow",
    examples=[
        "peer task allow",
        "peer task allow k3vab2c7q7rmz2ab",
        "peer task allow k3vab2c7q7rmz2ab --tool search --tool get_page",
        "peer task allow k3vab2c7q7rmz2ab --revoke",
    ],
)
@click.argument("request_id", metavar="[REQUEST]", required=False)
@click.option(
    "--tool",
    "tools",
    metavar="NAME",
    multiple=True,
    help="Allow only this tool of an MCP server; * is a wildcard",
)
@click.option("--revoke", is_flag=True, help="Withdraw the approval")
def allow_access(
    invocation: Invocation, request_id: str | None, tools: tuple[str, ...], revoke: bool
) -> None:
    """Approve the hosts, ports and MCP servers in .peer.toml.

    Without REQUEST, list the requests. An approval lets the setup, checks and agents of that
    repository reach them from this machine. A request that grows needs a new approval, and so does
    a server whose definition changes.
    """
    peer = invocation.open_context()
    servers = {request.id: request for request in list_tool_requests(peer)}
    if tools and (revoke or request_id not in servers):
        raise UsageError("--tool is for approving an MCP server; `peer task allow` lists them")
    if request_id is None:
        if revoke:
            raise UsageError("--revoke needs a request's ID; `peer task allow` lists them")
        requests: list[_Request] = [*list_access_requests(peer), *servers.values()]
        output.print_result(
            invocation, list(map(_to_json, requests)), lambda: _format_requests(requests)
        )
        return
    request: _Request
    if request_id in servers:
        request = decide_tool_request(peer, servers[request_id], tools, is_approved=not revoke)
    else:
        request = decide_access(peer, request_id, is_approved=not revoke)
    start_worker(peer)
    output.print_committed(invocation, _to_json(request), lambda: _format_request(request))


def _to_json(request: _Request) -> dict[str, object]:
    common = {"id": request.id, "origin": request.origin, "approved": request.is_approved}
    if isinstance(request, AccessRequest):
        return common | {"hosts": list(request.hosts), "ports": list(request.ports), "server": None}
    return common | {
        "hosts": [],
        "ports": [],
        "server": request.server,
        "target": request.target,
        "source": request.source,
        "tools": list(request.tools),
    }


def _format_requests(requests: list[_Request]) -> Iterator[str]:
    if not requests:
        yield "No hosts, ports or MCP servers to approve"
    for request in requests:
        yield from _format_request(request)
        if not request.is_approved:
            yield output.dim(f"    peer task allow {request.id}")


def _format_request(request: _Request) -> Iterator[str]:
    state = "approved" if request.is_approved else output.bold("not approved")
    yield f"{output.bold(request.id)}  {state}  {output.sanitize_line(request.origin)}"
    if isinstance(request, AccessRequest):
        yield f"    {request.describe_targets()}"
        return
    for line in request.describe():
        yield f"    {output.sanitize_line(line)}"
