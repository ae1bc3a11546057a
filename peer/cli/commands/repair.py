"""`peer repair`: start afresh after a damaged or restored home."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.membership.repair import RepairResult


@click.command(epilog=output.format_examples("peer repair --as core"))
@common_options
def command(invocation: Invocation) -> None:
    """Let a peer start again after its home was damaged, lost or restored from a backup.

    Always run it after restoring a backup: a peer cannot always notice that itself. Messages that
    were not received are sent again, what others still have comes again, and nothing is processed
    twice. A damaged database is kept, and what can be read of it is saved.
    """
    from peer.core.clock import SystemClock, SystemEntropy
    from peer.membership.repair import repair_home

    folder, identity = invocation.identity()
    done = repair_home(folder, identity, SystemClock(), SystemEntropy())
    value = {
        "peer": identity.name,
        "epoch": done.epoch,
        "queued_again": done.queued_again,
        "salvaged": done.salvaged,
        "set_aside": done.set_aside,
    }
    output.print_committed(invocation, value, lambda: _format_repair(done, identity.name))


def _format_repair(result: RepairResult, name: str) -> Iterator[str]:
    yield f"{output.bold(name)} starts again, in epoch {result.epoch[: output.ID_CHARS]}"
    if result.salvaged is not None:
        yield f"  {output.format_count(result.salvaged, 'row')} saved from the damaged database"
    if result.set_aside is not None:
        yield f"  which is kept as {output.sanitize_line(result.set_aside)}"
    yield f"  {output.format_count(result.queued_again, 'message')} queued again"
    yield f"next: peer tick --as {name}"
