"""`peer repair`: recover a peer whose home was damaged or restored."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.clock import SystemClock, SystemEntropy
from peer.core.text import format_count
from peer.formatting import output
from peer.membership.repair import RepairResult, repair_home


@click.command(epilog=output.format_examples("peer repair --as core"))
@common_options
def command(invocation: Invocation) -> None:
    """Recover a peer after its home was damaged, lost or restored from a backup.

    Always run this after restoring a backup, because a peer cannot always detect that. Unconfirmed
    messages are sent again, items that other peers still have are received again, and nothing is
    processed twice. A damaged database is kept, and its readable rows are recovered.
    """
    folder, identity = invocation.identity()
    result = repair_home(folder, identity, SystemClock(), SystemEntropy())
    value = {
        "peer": identity.name,
        "epoch": result.epoch,
        "requeued": result.requeued,
        "salvaged": result.salvaged,
        "archived_database": result.archived_database,
    }
    output.print_committed(invocation, value, lambda: _format_repair(result, identity.name))


def _format_repair(result: RepairResult, name: str) -> Iterator[str]:
    """Yield the new epoch and the amount of data that was recovered."""
    yield (
        f"{output.bold(name)} was repaired; its database has the new ID (epoch) "
        f"{result.epoch[: output.ID_CHARS]}"
    )
    if result.salvaged is not None:
        yield f"  {format_count(result.salvaged, 'row')} recovered from the damaged database"
    if result.archived_database is not None:
        yield f"  the damaged database is kept as {output.sanitize_line(result.archived_database)}"
    yield f"  {format_count(result.requeued, 'message')} queued again"
    yield f"next: peer tick --as {name}"
