"""`peer peers`: who is alive."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.commands.status import build_neighbour_rows
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.views.models import Neighbour


@click.command(epilog=output.format_examples("peer peers", "peer peers --as core --json"))
@common_options
def command(invocation: Invocation) -> None:
    """List the other members, and how they seemed at your last tick.

    A peer that stays silent longer than it announced is first late, then suspect, then dead.
    Reputation is how far you rely on it (`peer reputation`).
    """
    from peer.governance.authorization import get_authorization

    peer = invocation.open_peer()
    others = peer.peers()
    stewards = [one for one in get_authorization(peer.context).mailboxes if one != peer.name]
    also = [f"stewards, to whom you can write, too: {', '.join(stewards)}"] if stewards else []
    output.print_result(invocation, others, lambda: [*_format_peers(others), *also])


def _format_peers(neighbours: list[Neighbour]) -> Iterator[str]:
    if not neighbours:
        yield "No other members yet; a steward lets one in with `peer invite NAME`"
        return
    header = ("NAME", "STATE", "LAST SEEN", "DOING", "REPUTATION", "MENTORING")
    more = [(f"{one.reputation:.2f}", one.mentoring or "") for one in neighbours]
    cells = [(*one, *two) for one, two in zip(build_neighbour_rows(neighbours), more, strict=True)]
    yield from output.format_table(header, cells)
