"""`peer audit`: the history of what stewards signed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.clock import SystemClock
from peer.core.shared_folder import open_share
from peer.core.text import format_minute
from peer.formatting import output

if TYPE_CHECKING:
    from peer.stewards.audit import AuditHistory


@click.command(
    epilog=output.format_examples("peer audit", "peer audit --details", "peer audit --json")
)
@click.option("--details", is_flag=True, help="Everything that each document says")
@common_options
def command(invocation: Invocation, details: bool) -> None:
    """List everything that stewards ever signed, and verify each document.

    It reads the shared folder; this home helps to say what an approval was about, and what is
    missing there. It exits with 1 if a signature is wrong, or a document is missing. Times are
    those of the signers' clocks.
    """
    from peer.stewards.audit import open_network_homes, read_history, read_steward_archives

    _, _, identity = invocation.find_network_identity()
    clock = SystemClock()
    share = open_share(identity.share, identity.name)
    with open_network_homes(invocation.home, identity.network) as homes:
        signed = read_steward_archives(invocation.home, identity.network)
        found = read_history(share, identity.network, clock.wall_ms(), homes, signed)
    value = {"history": found.rows, "problems": found.problems}
    output.print_result(invocation, value, lambda: _format_history(found, details))
    if found.problems:
        raise click.exceptions.Exit(1)


def _format_history(history: AuditHistory, details: bool) -> Iterator[str]:
    for row in history.rows:
        state = row["state"]
        shown = output.dim(state) if state != "void" else output.style_error(state)
        by = ", ".join(row["signed_by"])
        at = format_minute(row["at"])
        signed = output.dim(f"{by}, {row['hash'][:8]}")
        yield f"{at}  {output.sanitize_line(row['says'])}  {shown}  {signed}"
        if details:
            yield from (f"    {output.sanitize_line(text)}" for text in row["details"])
    yield from (
        output.style_error(f"! {output.sanitize_line(problem)}") for problem in history.problems
    )
    count = output.format_count(len(history.rows), "document")
    wrong = len(history.problems)
    yield f"{count} verified, {output.format_count(wrong, 'problem') if wrong else 'no problems'}"
