"""`peer metrics`: numbers for Prometheus."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(epilog=output.format_examples("peer metrics", "peer metrics --as core --json"))
@common_options
def command(invocation: Invocation) -> None:
    """Print the metrics of a peer in the text format of Prometheus.

    With the setting `metrics.textfile` every tick writes them to a file for node-exporter.
    """
    from peer.health.metrics import PREFIX, collect_metrics, format_metrics

    peer = invocation.open_context()
    found = collect_metrics(peer)
    value = [
        {"name": PREFIX + family.name, "type": family.kind, "labels": dict(labels), "value": number}
        for family in found
        for labels, number in family.samples
    ]
    output.print_result(
        invocation, value, lambda: map(output.Verbatim, format_metrics(peer, found).splitlines())
    )
