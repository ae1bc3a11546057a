"""`peer task allow`: the form of `peer approve` for hosts, ports and MCP servers."""

from __future__ import annotations

import click

from peer.extensions.tasks.commands.task import group
from peer.interfaces.cli.commands.approve import print_approvals, run_decision
from peer.interfaces.cli.invocation import Invocation
from peer.trust.approvals.decisions import find_approval, list_approvals
from soma_protocol.errors import UsageError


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
    """Approve the hosts, ports and MCP servers in .peer.toml, as `peer approve` does.

    Without REQUEST, list the requests. An approval lets the setup, checks and agents of that
    repository reach them from this machine. A request that grows needs a new approval, and so does
    a server whose definition changes.
    """
    peer = invocation.open_context()
    if request_id is None:
        if revoke or tools:
            raise UsageError("--tool and --revoke need a request; `peer task allow` lists them")
        requests = [each for each in list_approvals(peer) if each.kind in ("hosts", "server")]
        print_approvals(invocation, requests)
        return
    request = find_approval(peer, request_id)
    if tools and (revoke or request.kind != "server"):
        raise UsageError("--tool is for approving an MCP server; `peer task allow` lists them")
    run_decision(invocation, peer, request, approve=not revoke, parts=tools)
