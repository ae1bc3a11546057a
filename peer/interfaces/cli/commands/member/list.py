"""`peer member list`: list the other members and their liveness."""

from __future__ import annotations

from collections.abc import Iterator

from peer.extensions.pools.views import list_pools
from peer.extensions.tasks.dispatch.team_work import list_active_work
from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import build_neighbour_rows, format_pools
from peer.interfaces.views.models import Neighbour
from peer.interfaces.views.network import build_peer_rows
from peer.interfaces.views.status import describe_invitations
from peer.kernel.base.text import Row, one_line
from peer.knowledge.insights.team_work import AnnouncedWork
from peer.trust.governance.authorization import get_authorization

_TITLE_CHARS = 55


@group.command(
    "list",
    short_help="List the other members and whether they are alive.",
    examples=["peer member list", "peer member list --as core --json"],
)
def command(invocation: Invocation) -> None:
    """List the other members, their state, engines and announced work as of your last tick.

    A peer that misses its announced heartbeat becomes late, then suspect, then dead. `peer
    member reputation` explains the reputation column.
    """
    peer = invocation.open_peer()
    neighbours = peer.peers()
    stewards = [name for name in get_authorization(peer.local).mailboxes if name != peer.name]
    steward_lines = [f"stewards, whom you can message: {', '.join(stewards)}"] if stewards else []
    work = list_active_work(peer.local)
    rows = build_peer_rows(peer.local, neighbours, work)
    pools = list_pools(peer.local)
    output.print_result(
        invocation,
        rows,
        lambda: [
            *(_format_peers(neighbours) if neighbours or not (pools or stewards) else ()),
            *steward_lines,
            *describe_invitations(peer.local),
            *format_pools(pools, "pool "),
            *_format_engines(rows),
            *_format_work(work),
        ],
    )


def _format_engines(rows: list[Row]) -> Iterator[str]:
    """Yield a table of the engines that the other members offer, most preferred first."""
    if cells := [(row["name"], ", ".join(row["engines"])) for row in rows if row["engines"]]:
        yield ""
        yield from output.format_table(("NAME", "ENGINES"), cells)


def _format_work(work: list[AnnouncedWork]) -> Iterator[str]:
    """Yield a table of the work that the other members have announced."""
    if work:
        cells = [
            (entry.peer, entry.state, output.sanitize_line(one_line(entry.text, _TITLE_CHARS)))
            for entry in work
        ]
        yield ""
        yield from output.format_table(("NAME", "STATE", "WORK"), cells)


def _format_peers(neighbours: list[Neighbour]) -> Iterator[str]:
    """Yield a table of the other members."""
    if not neighbours:
        yield "No other members yet; a steward can add one with `peer member invite NAME`"
        return
    header = ("NAME", "STATE", "LAST SEEN", "DOING", "REPUTATION")
    extra_cells = [(f"{neighbour.reputation:.2f}",) for neighbour in neighbours]
    cells = [
        (*row, *extra)
        for row, extra in zip(build_neighbour_rows(neighbours), extra_cells, strict=True)
    ]
    yield from output.format_table(header, cells)
