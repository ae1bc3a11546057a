"""`peer member repair`: recover a peer whose home was damaged or restored."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click

from peer.agents.repair import PeerRepair, repair_peer
from peer.agents.status import suggest_recovery
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.storage.paths import is_git_url
from peer.home.text import Row, format_count
from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.membership.repair import repair_remote
from soma_protocol.errors import ShareError, UsageError

_RESTORED = "the git remote was restored; peers add any missing files at their next tick"


@group.command(
    "repair",
    short_help="Recover a peer whose home was damaged or restored.",
    examples=["peer member repair", "peer member repair --remote"],
)
@click.option("--remote", is_flag=True, help="Only restore the git remote's ref, not the home")
def command(invocation: Invocation, remote: bool) -> None:
    """Recover a peer after its home was damaged, lost or put back by another program.

    Its agents' changing calls for earlier work then need your approval, because they may already
    have been made.

    Note: A peer cannot always detect that it was put back. `peer restore` repairs it by itself.
    Unconfirmed messages are sent again, items that other peers still have are received again, and
    nothing is processed twice. A damaged database is kept, and its readable rows are recovered. A
    git remote's deleted or unusable ref is restored too.
    """
    if remote:
        with invocation.open_peer() as peer:
            is_restored = repair_remote(peer.local)
        summary = _RESTORED if is_restored else "the git remote needs no repair"
        output.print_committed(invocation, {"remote_restored": is_restored}, lambda: [summary])
        return
    folder, identity = invocation.identity()
    repairs = repair_peer(folder, identity, SystemClock(), SystemEntropy())
    value = _describe_repair(repairs[0]) | {"agents": list(map(_describe_repair, repairs[1:]))}
    if is_git_url(identity.share):
        value["remote_restored"] = _try_repairing_remote(invocation)
    output.print_committed(invocation, value, lambda: _format_repairs(repairs))
    for name in (repair.name for repair in repairs if not repair.is_complete):
        output.print_warning(
            f"{name} takes no turns, because it has lost its definition; {suggest_recovery(name)}"
        )


def _describe_repair(repair: PeerRepair) -> Row:
    fields = ("epoch", "requeued", "salvaged", "archived_database")
    return {"peer": repair.name} | {name: getattr(repair.result, name, None) for name in fields}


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


def _format_repairs(repairs: Sequence[PeerRepair]) -> Iterator[str]:
    """Yield each peer's new epoch and the amount of data that was recovered."""
    for repair in repairs:
        if (result := repair.result) is None:
            continue
        yield (
            f"{output.bold(repair.name)} was repaired; its database has the new ID "
            f"{result.epoch[: output.ID_CHARS]}"
        )
        if result.salvaged is not None:
            yield f"  {format_count(result.salvaged, 'row')} recovered from the damaged database"
        if (path := result.archived_database) is not None:
            yield f"  the damaged database is kept as {output.sanitize_line(path)}"
        yield f"  {format_count(result.requeued, 'message')} queued again"
        if repair.is_agent:
            yield "  its changing calls for earlier work now need your approval"
    yield f"next: peer tick --as {repairs[0].name}"
