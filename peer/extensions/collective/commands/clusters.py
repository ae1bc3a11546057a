"""`peer network clusters`: show every reachable cluster, from its bridge's signed summary."""

from __future__ import annotations

from peer.extensions.collective.api import Regions
from peer.extensions.collective.regions.formatting import format_cluster_report
from peer.interfaces.cli.commands.network import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output


@group.command(
    "clusters",
    short_help="Show the health, alerts and spending of linked clusters.",
    examples=["peer network clusters", "peer network clusters --json"],
)
def command(invocation: Invocation) -> None:
    """Show the health, critical alerts and spending of every reachable cluster.

    The figures come from a summary that a bridge of each cluster signs. A summary is stale if its
    renewal is overdue, missing if none has arrived, and unverified if it was rejected. After `peer
    halt` or `peer resume`, the clusters that have confirmed the order are listed too.
    """
    peer = invocation.open_peer()
    report = Regions(peer).clusters()
    output.print_warning(peer.warning)
    output.print_result(invocation, report, lambda: format_cluster_report(report.to_json()))
