"""`peer member list`: list the other members and their liveness."""

from __future__ import annotations

from collections.abc import Iterator

from peer.home.local_peer import LocalPeer
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import build_neighbour_rows
from peer.interfaces.operation import Result, operation
from peer.interfaces.views.models import Neighbour
from peer.interfaces.views.network import list_members
from peer.interfaces.views.status import describe_invitations, list_neighbours
from peer.trust.governance.authorization import get_authorization


@operation(
    "member list",
    callers=("agent",),
    is_query=True,
    examples=["peer member list", "peer member list --as core --json"],
)
def show_members(peer: LocalPeer) -> Result[list[Neighbour]]:
    """List the other members and whether they are alive.

    The states are those of your last tick, and open invitations follow them.

    Note: A peer that misses its announced heartbeat becomes late, then suspect, then dead. `peer
    member reputation` explains the reputation column.
    """
    neighbours = list_neighbours(peer)
    stewards = [name for name in get_authorization(peer).mailboxes if name != peer.name]
    rows, notes, tables = list_members(peer)
    lines = [*_format_peers(neighbours)] if neighbours or not (notes or stewards) else []
    if stewards:
        lines.append(f"you can also message {', '.join(stewards)}, who can admit members")
    return Result(neighbours, [*lines, *describe_invitations(peer), *notes, *tables], json=rows)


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
