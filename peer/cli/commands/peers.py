"""`peer peers`: who is alive."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.commands.status import neighbour_cells
from peer.cli.options import common
from peer.cli.where import Where

if TYPE_CHECKING:
    from peer.api.states import Neighbour


@click.command(epilog=output.examples("peer peers", "peer peers --as core --json"))
@common
def command(where: Where) -> None:
    """List the other members, and how they seemed at your last tick.

    A peer that stays silent longer than it announced is first late, then suspect, then dead.
    Reputation is how far you rely on it (`peer reputation`).
    """
    from peer.governance.in_force import authorization

    peer = where.peer()
    others = peer.peers()
    stewards = [one for one in authorization(peer.running).mailboxes if one != peer.name]
    also = [f"stewards, to whom you can write, too: {', '.join(stewards)}"] if stewards else []
    output.answer(where, others, lambda: [*_lines(others), *also])


def _lines(others: list[Neighbour]) -> Iterator[str]:
    if not others:
        yield "No other members yet; a steward lets one in with `peer invite NAME`"
        return
    header = ("NAME", "STATE", "LAST SEEN", "DOING", "REPUTATION", "MENTORING")
    more = [(f"{one.reputation:.2f}", one.mentoring or "") for one in others]
    cells = [(*one, *two) for one, two in zip(neighbour_cells(others), more, strict=True)]
    yield from output.table(header, cells)
