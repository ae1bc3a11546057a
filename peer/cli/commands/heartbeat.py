"""`peer heartbeat`: the sign of life of a member, and when the next one is due."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where
from peer.core.rows import minute


@click.command(epilog=output.examples("peer heartbeat", "peer heartbeat librarian --json"))
@click.argument("name", required=False)
@common
def command(where: Where, name: str | None) -> None:
    """Show the heartbeat of NAME, or yours: what every tick leaves for the others to see.

    It is read from the shared folder now; where that is impossible, this shows what your last tick
    saw.
    """
    from peer.health.heartbeats import heartbeat

    found = heartbeat(where.running(), name)
    if found["fault"]:
        output.aside(f"peer: {output.line(found['fault'])}")
    output.answer(where, found, lambda: _lines(found))


def _lines(found: dict[str, Any]) -> Iterator[str]:
    name, due = output.bold(found["name"]), coming(found["next_tick"], found["next_tick_s"])
    if found["seq"] is None:
        yield f"{name}  has never synced, as far as this home knows"
        yield f"  next tick  {due}"
        return
    state = f", seems {found['state']}" if "state" in found else ""
    yield f"{name}  tick {found['seq']}: {output.line(found['lifecycle'])}{state}"
    yield f"  last tick  {shown(found['last_tick'])}, {output.age(found['last_tick_s'])}"
    yield f"  next tick  {due}"
    yield f"  epoch      {found['epoch']}"
    if found["source"] == "remembered":
        yield "  (as your last tick saw it; the shared folder has none to believe now)"
        return
    if found["halted"]:
        yield "  halted     by a steward"
    feed = found["feed"]
    yield f"  feed       {'page ' + str(feed['seq']) if feed else 'nothing published yet'}"
    yield f"  mail for   {output.line(' '.join(found['mail'])) or 'nobody to fetch here'}"
    heads = ", ".join(f"{_kind(head)} {head['number']}" for head in found["heads"])
    yield f"  knows      {output.line(heads) or 'no documents of stewards'}"
    yield f"  software   {output.line(found['software'])}"


def _kind(head: dict[str, Any]) -> str:
    """`roster` of `soma/roster/1`."""
    return str(head["of"]).removeprefix("soma/").partition("/")[0]


def coming(at: str | None, seconds: int | None) -> str:
    """When the next tick is due, and in how many seconds that is, as a person says it."""
    if seconds is None:
        return "not announced yet"
    if seconds < 0:
        return f"was due {shown(at)}, {output.age(-seconds)}"
    return f"by {shown(at)}, in {output.span(seconds)}"


def shown(at: str | None) -> str:
    """An instant of JSON, to the minute."""
    return "never" if at is None else f"{minute(at)} UTC"
