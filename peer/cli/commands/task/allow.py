"""`peer task allow`: approve the hosts and ports that a repository requests."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.cli.commands.task import group
from peer.cli.invocation import Invocation
from peer.formatting import output
from peer.tasks.dispatch.launcher import start_worker
from peer.tasks.workspace.network_access import AccessRequest, decide_access, list_access_requests
from soma_protocol.errors import UsageError


@group.command(
    "allow",
    examples=[
        "peer task allow",
        "peer task allow k3vab2c7q7rmz2ab",
        "peer task allow k3vab2c7q7rmz2ab --revoke",
    ],
)
@click.argument("request_id", metavar="[REQUEST]", required=False)
@click.option("--revoke", is_flag=True, help="Withdraw the approval")
def allow_access(invocation: Invocation, request_id: str | None, revoke: bool) -> None:
    """Approve the hosts and ports in a repository's .peer.toml.

    Without REQUEST, list the requests. An approval lets the setup, checks and agents of that
    repository reach them from this machine. A request that grows needs a new approval.
    """
    peer = invocation.open_context()
    if request_id is None:
        if revoke:
            raise UsageError("--revoke needs a request's ID; `peer task allow` lists them")
        requests = list_access_requests(peer)
        output.print_result(
            invocation, list(map(_to_json, requests)), lambda: _format_requests(requests)
        )
        return
    request = decide_access(peer, request_id, is_approved=not revoke)
    start_worker(peer)
    output.print_committed(invocation, _to_json(request), lambda: _format_request(request))


def _to_json(request: AccessRequest) -> dict[str, object]:
    return {
        "id": request.id,
        "origin": request.origin,
        "hosts": list(request.hosts),
        "ports": list(request.ports),
        "approved": request.is_approved,
    }


def _format_requests(requests: list[AccessRequest]) -> Iterator[str]:
    if not requests:
        yield "No repository requests hosts or ports"
    for request in requests:
        yield from _format_request(request)
        if not request.is_approved:
            yield output.dim(f"    peer task allow {request.id}")


def _format_request(request: AccessRequest) -> Iterator[str]:
    state = "approved" if request.is_approved else output.bold("not approved")
    yield f"{output.bold(request.id)}  {state}  {output.sanitize_line(request.origin)}"
    yield f"    {request.describe_targets()}"
