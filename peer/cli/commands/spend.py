"""`peer spend`: what agents used up, in tokens and money."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.typed import ago_ms
from peer.cli.where import Where, now

if TYPE_CHECKING:
    from peer.storage.tasks import Bill

Json = dict[str, Any]


@click.command(epilog=output.examples("peer spend", "peer spend --by label --since 30d"))
@click.option(
    "--by", type=click.Choice(["model", "label", "peer"]), default="model",
    help="What to add up by; `peer`: all of this home  [default: model]",
)  # fmt: skip
@click.option("--since", default="7d", metavar="TIME", help="How far back  [default: 7d]")
@common
def command(where: Where, by: str, since: str) -> None:
    """Show what agents used up for tasks.

    Money is what the engine says it would cost by the token; a subscription covers it.
    """
    since_ms = now() - ago_ms(since)
    tokens, micros = Counter[str](), Counter[str]()
    total_tokens = total_micros = 0
    for name, bill in _bills(where, since_ms, everybody=by == "peer"):
        model = f"{bill.engine} {bill.model}".rstrip()
        keys = {"model": (model,), "peer": (name,), "label": bill.labels or ("(none)",)}[by]
        for key in keys:
            tokens[key] += bill.tokens
            micros[key] += bill.micros
        total_tokens, total_micros = total_tokens + bill.tokens, total_micros + bill.micros
    value = {
        "by": [
            {by: key, "tokens": tokens[key], "cost": micros[key] / 1_000_000}
            for key in sorted(tokens, key=lambda one: (-micros[one], -tokens[one], one))
        ],
        "tokens": total_tokens, "cost": total_micros / 1_000_000,
    }  # fmt: skip
    output.answer(where, value, lambda: _lines(value, by, since))


def _bills(where: Where, since_ms: int, *, everybody: bool) -> Iterator[tuple[str, Bill]]:
    """Whose agent each was, and what it used up."""
    from peer.storage import home_in

    if not everybody:
        peer = where.peer()
        yield from ((peer.name, bill) for bill in peer.home.tasks.bills(since_ms))
        return
    everywhere = Where(home=where.home, network=where.network, name=None, json=where.json)
    for folder, identity in everywhere.identities([]):
        home = home_in(folder)
        yield from ((identity.address, bill) for bill in home.tasks.bills(since_ms))
        home.close()


def _lines(value: Json, by: str, since: str) -> list[str]:
    from peer.tasks.spending import dollars

    if not value["by"]:
        return [f"no agent did a task in the last {since}"]
    rows = [(one[by], one["tokens"], one["cost"]) for one in value["by"]]
    if by == "model":  # another peer tells what it used up, and not with what
        rows = [
            (f"unknown, done by {name}" if "@" in name.split(" ")[0] else name, used, cost)
            for name, used, cost in rows
        ]
    if len(rows) > 1:
        rows.append(("in all", value["tokens"], value["cost"]))
    cells = [(name, f"{used:,}", dollars(round(cost * 1_000_000))) for name, used, cost in rows]
    return output.table((by.upper(), "TOKENS", "COST"), cells)
