"""`peer member import`: restore an exported peer on this machine."""

from __future__ import annotations

import click

from peer.cli.commands.member import group
from peer.cli.invocation import Invocation
from peer.formatting import output
from peer.membership.export import import_peer
from peer.storage.paths import expand_user_path


@group.command(
    "import",
    short_help="Import an exported peer on this machine.",
    examples=["peer member import core.peer --network /mnt/team"],
)
@click.argument("file", type=expand_user_path)
def command(invocation: Invocation, file: str) -> None:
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
