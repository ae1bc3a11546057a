"""`peer status spend`: show the token usage and cost of all members' agents."""

from __future__ import annotations

import click

from peer.interfaces.cli.arguments import parse_age_ms
from peer.interfaces.cli.commands.status import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.spending import format_spending
from peer.interfaces.views.spending import GROUPINGS
from peer.kernel.delivery.spending import REPORTED_DAYS
from soma_protocol import DAY_MS


@group.command(
    "spend",
    short_help="Show the team's token usage and cost.",
    examples=[
        "peer status spend",
        "peer status spend --by peer",
        "peer status spend --by project --since 30d",
    ],
)
@click.option("--by", type=click.Choice(GROUPINGS), default="model", help="[default: model]")
@click.option("--since", default="7d", metavar="TIME", help="Period to cover  [default: 7d]")
def command(invocation: Invocation, by: str, since: str) -> None:
    """Show the tokens and money that the agents of all members spent on tasks and turns.

    A task counts for the peer that ran it, and a turn for its agent; see --by peer. The cost is the
    engine's own per-token estimate, even if a subscription covers it. If the engine of a turn, or
    of a task with a daily budget, reports none, it is estimated from the tokens and the duration.
    """
    days = parse_age_ms(since) / DAY_MS
    peer = invocation.open_peer()
    summary = peer.spending(by, days=days)
    output.print_warning(peer.warning)
    if days > REPORTED_DAYS and len(summary["members"]) > 1:
        output.print_note(f"peer: other members report only their last {REPORTED_DAYS} days")
    output.print_result(invocation, summary, lambda: format_spending(summary, by, since))
