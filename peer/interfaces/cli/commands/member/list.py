"""`peer member list`: list the other members and their liveness."""

from __future__ import annotations

from collections.abc import Iterator

from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import build_neighbour_rows
from peer.interfaces.views.models import Neighbour
from peer.interfaces.views.network import list_members
from peer.interfaces.views.status import describe_invitations
from peer.trust.governance.authorization import get_authorization


@group.command(
    "list",
    short_help="List the other members and whether they are alive.",
    examples=["peer member list", "peer member list --as core --json"],
)
def command(invocation: Invocation) -> None:
    """List the other members, their state and their activity as of your last tick.

    A peer that misses its announced heartbeat becomes late, then suspect, then dead. `peer
    member reputation` explains the reputation column.
    """
    peer = invocation.open_peer()
    neighbours = peer.peers()
    stewards = [name for name in get_authorization(peer.local).mailboxes if name != peer.name]
    steward_lines = [f"stewards, whom you can message: {', '.join(stewards)}"] if stewards else []
    rows, notes, tables = list_members(peer.local)
    output.print_result(
        invocation,
        rows,
        lambda: [
            *(_format_peers(neighbours) if neighbours or not (notes or stewards) else ()),
            *steward_lines,
            *describe_invitations(peer.local),
            *notes,
            *tables,
        ],
    )


def _format_peers(neighbours: list[Neighbour]) -> Iterator[str]:
    """Yield a table of the other members."""
    if not neighbours:
        yield "No other members yet; add one with `peer member invite NAME`"
        return
    header = ("NAME", "STATE", "LAST SEEN", "DOING", "REPUTATION")
    extra_cells = [(f"{neighbour.reputation:.2f}",) for neighbour in neighbours]
    cells = [
        (*row, *extra)
        for row, extra in zip(build_neighbour_rows(neighbours), extra_cells, strict=True)
    ]
    yield from output.format_table(header, cells)
