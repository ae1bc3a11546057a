"""`peer status metrics`: print Prometheus metrics."""

from __future__ import annotations

from peer.cli.commands.status import group
from peer.cli.invocation import Invocation
from peer.formatting import output
from peer.health.metrics import PREFIX, collect_metrics, format_metrics


@group.command("metrics", examples=["peer status metrics", "peer status metrics --as core --json"])
def command(invocation: Invocation) -> None:
    """Print a peer's metrics in the Prometheus text format.

    If the setting `metrics.textfile` is set, every tick also writes them to a file for
    node-exporter.
    """
    peer = invocation.open_context()
    families = collect_metrics(peer)
    value = [
        {"name": PREFIX + family.name, "type": family.kind, "labels": dict(labels), "value": number}
        for family in families
        for labels, number in family.samples
    ]
    output.print_result(
        invocation, value, lambda: map(output.Verbatim, format_metrics(peer, families).splitlines())
    )
