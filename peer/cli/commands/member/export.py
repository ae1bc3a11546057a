"""`peer member export` and `import`: move a peer to another machine in a file."""

from __future__ import annotations

import click

from peer.cli.arguments import parse_path
from peer.cli.commands.member import group
from peer.cli.invocation import Invocation
from peer.core.clock import SystemClock
from peer.formatting import output
from peer.membership.export import export_peer, import_peer
from peer.membership.join import require_no_agents
from peer.platform.shell import quote_argument
from peer.scheduling.install import (
    format_removal_reminder,
)


@group.command(
    "export",
    short_help="Export a peer to a file, to move it to another machine.",
    examples=["peer member export core.peer --as core"],
)
@click.argument("file", type=parse_path)
def export_member(invocation: Invocation, file: str) -> None:
    """Export a peer with its key and all its data to FILE, and stop it on this machine.

    Protect FILE like a key: anyone who has it can act as this peer. Import it on one machine, then
    delete it. If you lose it, export again. To keep the peer here after all, run `peer member
    repair`.
    """
    folder, identity = invocation.identity()
    require_no_agents(folder, identity.name, "be exported")
    export_peer(folder, identity, file, SystemClock())
    lines = [
        (
            f"{output.bold(identity.name)} was exported to {output.sanitize_line(file)} and is "
            "stopped here"
        ),
        f"next, on the other machine: peer member import {quote_argument(file)} --network DIR",
    ]
    output.print_committed(
        invocation,
        {"peer": identity.name, "file": file},
        lambda: [*lines, *format_removal_reminder(invocation.home, folder, identity)],
    )


@group.command(
    "import",
    short_help="Import an exported peer on this machine.",
    examples=["peer member import core.peer --network /mnt/team"],
)
@click.argument("file", type=parse_path)
def import_member(invocation: Invocation, file: str) -> None:
    """Import the peer in FILE; --network gives the shared folder's path on this machine."""
    _, identity = import_peer(invocation.home, file, invocation.network)
    lines = [
        (
            f"{output.bold(identity.name)} was imported and uses "
            f"{output.sanitize_line(identity.share)}"
        ),
        f"delete {output.sanitize_line(file)} now, because it contains the peer's key",
        f"next: peer tick --as {identity.name}",
    ]
    value = {"peer": identity.name, "share": identity.share}
    output.print_committed(invocation, value, lambda: lines)
