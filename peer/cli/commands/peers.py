"""`peer peers`: list the other members and their liveness."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from peer.formatting.status import build_neighbour_rows
from peer.governance.authorization import get_authorization
from peer.views.models import Neighbour


@click.command(epilog=output.format_examples("peer peers", "peer peers --as core --json"))
@common_options
def command(invocation: Invocation) -> None:
    """List the other members and their state as of your last tick.

    A peer that misses its announced heartbeat becomes late, then suspect, then dead. `peer
    reputation` explains the reputation column.
    """
    peer = invocation.open_peer()
    neighbours = peer.peers()
    stewards = [name for name in get_authorization(peer.context).mailboxes if name != peer.name]
    steward_lines = (
        [f"you can also message the stewards: {', '.join(stewards)}"] if stewards else []
    )
    output.print_result(
        invocation, neighbours, lambda: [*_format_peers(neighbours), *steward_lines]
    )


def _format_peers(neighbours: list[Neighbour]) -> Iterator[str]:
    """Yield a table of the other members."""
    if not neighbours:
        yield "No other members yet; a steward can add one with `peer invite NAME`"
        return
    header = ("NAME", "STATE", "LAST SEEN", "DOING", "REPUTATION", "MENTORING")
    extra_cells = [
        (f"{neighbour.reputation:.2f}", neighbour.mentoring or "") for neighbour in neighbours
    ]
    cells = [
        (*row, *extra)
        for row, extra in zip(build_neighbour_rows(neighbours), extra_cells, strict=True)
    ]
    yield from output.format_table(header, cells)
