"""`peer audit`: the history of what stewards signed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where
from peer.core.clock import SystemClock
from peer.core.rows import minute
from peer.core.share import open_share

if TYPE_CHECKING:
    from peer.stewards.audit import History


@click.command(epilog=output.examples("peer audit", "peer audit --details", "peer audit --json"))
@click.option("--details", is_flag=True, help="Everything that each document says")
@common
def command(where: Where, details: bool) -> None:
    """List everything that stewards ever signed, and verify each document.

    It reads the shared folder; this home helps to say what an approval was about, and what is
    missing there. It exits with 1 if a signature is wrong, or a document is missing. Times are
    those of the signers' clocks.
    """
    from peer.stewards.audit import homes_in, read_history, signed_in

    _, _, identity = where.anybody()
    clock = SystemClock()
    share = open_share(identity.share, identity.name)
    with homes_in(where.home, identity.network) as homes:
        signed = signed_in(where.home, identity.network)
        found = read_history(share, identity.network, clock.wall_ms(), homes, signed)
    value = {"history": found.rows, "problems": found.problems}
    output.answer(where, value, lambda: _lines(found, details))
    if found.problems:
        raise click.exceptions.Exit(1)


def _lines(found: History, details: bool) -> Iterator[str]:
    for row in found.rows:
        state = row["state"]
        shown = output.dim(state) if state != "void" else output.bad(state)
        by, at = ", ".join(row["signed_by"]), minute(row["at"])
        signed = output.dim(f"{by}, {row['hash'][:8]}")
        yield f"{at}  {output.line(row['says'])}  {shown}  {signed}"
        if details:
            yield from (f"    {output.line(text)}" for text in row["details"])
    yield from (output.bad(f"! {output.line(problem)}") for problem in found.problems)
    count, wrong = output.counted(len(found.rows), "document"), len(found.problems)
    yield f"{count} verified, {output.counted(wrong, 'problem') if wrong else 'no problems'}"
