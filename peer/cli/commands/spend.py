"""`peer spend`: show the token usage and cost of tasks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.cli.arguments import parse_age_ms
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.clock import SystemClock
from peer.core.labels import DIMENSIONS
from peer.formatting import output
from peer.storage import open_home_in
from peer.storage.tasks import SessionUsage
from peer.tasks.budgets import format_dollars
from peer.views.usage import summarize_usage

Json = dict[str, Any]


@click.command(
    epilog=output.format_examples(
        "peer spend", "peer spend --by label --since 30d", "peer spend --by department"
    )
)
@click.option(
    "--by",
    type=click.Choice(["model", "label", *DIMENSIONS, "peer"]),
    default="model",
    help="Grouping; `peer` covers every peer of this home  [default: model]",
)
@click.option("--since", default="7d", metavar="TIME", help="Period to cover  [default: 7d]")
@common_options
def command(invocation: Invocation, by: str, since: str) -> None:
    """Show the tokens and money that agents spent on tasks.

    The cost is the engine's own per-token estimate, even if a subscription covers it. If the engine
    of an autonomous task reports none, it is estimated from the tokens and the duration.
    """
    since_ms = SystemClock().wall_ms() - parse_age_ms(since)
    value = summarize_usage(_load_usage(invocation, since_ms, all_peers=by == "peer"), by)
    output.print_result(invocation, value, lambda: _format_usage(value, by, since))


def _load_usage(
    invocation: Invocation, since_ms: int, *, all_peers: bool
) -> Iterator[tuple[str, SessionUsage]]:
    """Yield each agent session's usage together with the name of its peer."""
    if not all_peers:
        peer = invocation.open_peer()
        yield from ((peer.name, usage) for usage in peer.home.tasks.list_usage(since_ms))
        return
    any_peer = Invocation(
        home=invocation.home, network=invocation.network, name=None, json=invocation.json
    )
    for folder, identity in any_peer.identities([]):
        home = open_home_in(folder)
        yield from ((identity.address, usage) for usage in home.tasks.list_usage(since_ms))
        home.close()


def _format_usage(summary: Json, by: str, since: str) -> list[str]:
    """Format the usage as a table with a total."""
    if not summary["by"]:
        return [f"no agent ran a task in the last {since}"]
    rows = [(group[by], group["tokens"], group["cost"]) for group in summary["by"]]
    if by == "model":  # A remote peer reports its usage but not its model.
        rows = [
            (f"unknown, run by {name}" if "@" in name.split(" ")[0] else name, tokens, cost)
            for name, tokens, cost in rows
        ]
    if len(rows) > 1:
        rows.append(("total", summary["tokens"], summary["cost"]))
    cells = [
        (name, f"{tokens:,}", format_dollars(round(cost * 1_000_000)))
        for name, tokens, cost in rows
    ]
    return output.format_table((by.upper(), "TOKENS", "COST"), cells)
