"""`peer member repair`: recover a peer whose home was damaged or restored."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage.paths import is_git_url
from peer.home.text import format_count
from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.membership.repair import RepairResult, repair_home, repair_remote
from soma_protocol.errors import ShareError, UsageError

_RESTORED = "the git remote was restored; peers add any missing files at their next tick"


@group.command(
    "repair",
    short_help="Recover a peer whose home was damaged or restored.",
    examples=["peer member repair --as core", "peer member repair --remote"],
)
@click.option("--remote", is_flag=True, help="Only restore the git remote's ref, not the home")
def command(invocation: Invocation, remote: bool) -> None:
    """Recover a peer after its home was damaged, lost or restored from a backup.

    Always run this after restoring a backup, because a peer cannot always detect that. Unconfirmed
    messages are sent again, items that other peers still have are received again, and nothing is
    processed twice. A damaged database is kept, and its readable rows are recovered.

    If the shared folder is a git remote, a ref that was deleted or made unusable is restored too.
    """
    if remote:
        with invocation.open_peer() as peer:
            is_restored = repair_remote(peer.local)
        summary = _RESTORED if is_restored else "the git remote needs no repair"
        output.print_committed(invocation, {"remote_restored": is_restored}, lambda: [summary])
        return
    folder, identity = invocation.identity()
    result = repair_home(folder, identity, SystemClock(), SystemEntropy())
    value = {
        "peer": identity.name,
        "epoch": result.epoch,
        "requeued": result.requeued,
        "salvaged": result.salvaged,
        "archived_database": result.archived_database,
    }
    if is_git_url(identity.share):
        value["remote_restored"] = _try_repairing_remote(invocation)
    output.print_committed(invocation, value, lambda: _format_repair(result, identity.name))


def _try_repairing_remote(invocation: Invocation) -> bool:
    """Restore the git remote if necessary. A failure does not undo the repair of the home."""
    try:
        with invocation.open_peer() as peer:
            is_restored = repair_remote(peer.local)
    except (ShareError, UsageError) as error:
        output.print_note(f"peer: the remote was not repaired: {output.sanitize_line(str(error))}")
        return False
    if is_restored:
        output.print_note(_RESTORED)
    return is_restored


def _format_repair(result: RepairResult, name: str) -> Iterator[str]:
    """Yield the new epoch and the amount of data that was recovered."""
    yield (
        f"{output.bold(name)} was repaired; its database has the new ID "
        f"{result.epoch[: output.ID_CHARS]}"
    )
    if result.salvaged is not None:
        yield f"  {format_count(result.salvaged, 'row')} recovered from the damaged database"
    if result.archived_database is not None:
        yield f"  the damaged database is kept as {output.sanitize_line(result.archived_database)}"
    yield f"  {format_count(result.requeued, 'message')} queued again"
    yield f"next: peer tick --as {name}"
