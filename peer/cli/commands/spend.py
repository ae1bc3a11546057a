"""`peer spend`: what agents used up, in tokens and money."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli.arguments import parse_age_ms
from peer.cli.invocation import Invocation, read_wall_clock_ms
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.storage.tasks import SessionUsage

Json = dict[str, Any]


@click.command(epilog=output.format_examples("peer spend", "peer spend --by label --since 30d"))
@click.option(
    "--by",
    type=click.Choice(["model", "label", "peer"]),
    default="model",
    help="What to add up by; `peer`: all of this home  [default: model]",
)
@click.option("--since", default="7d", metavar="TIME", help="How far back  [default: 7d]")
@common_options
def command(invocation: Invocation, by: str, since: str) -> None:
    """Show what agents used up for tasks.

    Money is what the engine says it would cost by the token; a subscription covers it.
    """
    since_ms = read_wall_clock_ms() - parse_age_ms(since)
    tokens = Counter[str]()
    micros = Counter[str]()
    total_tokens = total_micros = 0
    for name, bill in _load_usage(invocation, since_ms, all_peers=by == "peer"):
        model = f"{bill.engine} {bill.model}".rstrip()
        keys = {"model": (model,), "peer": (name,), "label": bill.labels or ("(none)",)}[by]
        for key in keys:
            tokens[key] += bill.tokens
            micros[key] += bill.micro_usd
        total_tokens = total_tokens + bill.tokens
        total_micros = total_micros + bill.micro_usd
    value = {
        "by": [
            {by: key, "tokens": tokens[key], "cost": micros[key] / 1_000_000}
            for key in sorted(tokens, key=lambda one: (-micros[one], -tokens[one], one))
        ],
        "tokens": total_tokens,
        "cost": total_micros / 1_000_000,
    }
    output.print_result(invocation, value, lambda: _format_usage(value, by, since))


def _load_usage(
    invocation: Invocation, since_ms: int, *, all_peers: bool
) -> Iterator[tuple[str, SessionUsage]]:
    """Whose agent each was, and what it used up."""
    from peer.storage import open_home_in

    if not all_peers:
        peer = invocation.open_peer()
        yield from ((peer.name, bill) for bill in peer.home.tasks.list_usage(since_ms))
        return
    everywhere = Invocation(
        home=invocation.home, network=invocation.network, name=None, json=invocation.json
    )
    for folder, identity in everywhere.identities([]):
        home = open_home_in(folder)
        yield from ((identity.address, bill) for bill in home.tasks.list_usage(since_ms))
        home.close()


def _format_usage(summary: Json, by: str, since: str) -> list[str]:
    from peer.tasks.budgets import format_dollars

    if not summary["by"]:
        return [f"no agent did a task in the last {since}"]
    rows = [(one[by], one["tokens"], one["cost"]) for one in summary["by"]]
    if by == "model":  # another peer tells what it used up, and not with what
        rows = [
            (f"unknown, done by {name}" if "@" in name.split(" ")[0] else name, used, cost)
            for name, used, cost in rows
        ]
    if len(rows) > 1:
        rows.append(("in all", summary["tokens"], summary["cost"]))
    cells = [
        (name, f"{used:,}", format_dollars(round(cost * 1_000_000))) for name, used, cost in rows
    ]
    return output.format_table((by.upper(), "TOKENS", "COST"), cells)
