"""`peer message save ID`: save a message's attachments as files."""

from __future__ import annotations

import click

from peer.cli.arguments import id_argument
from peer.cli.commands.message import group
from peer.cli.invocation import Invocation
from peer.formatting import output
from peer.storage.paths import expand_user_path


@group.command(
    "save",
    examples=[
        "peer message save k3vab2c7",
        "peer message save k3va --to ~/Downloads",
        "peer message save k3va --name report.pdf",
    ],
)
@id_argument
@click.option(
    "--to",
    "folder",
    metavar="DIR",
    type=expand_user_path,
    default=".",
    help="Target folder  [default: the current folder]",
)
@click.option("--name", metavar="N", help="Only the attachment of this name")
def command(invocation: Invocation, id: str, folder: str, name: str | None) -> None:
    """Save the attachments of a message and print their paths.

    Existing files are never overwritten; a number is added to the name instead.
    """
    peer = invocation.open_peer()
    saved = peer.save(id, folder, name=name)
    value = {"id": peer.message(id).id, "saved": saved}
    output.print_committed(
        invocation,
        value,
        lambda: [
            f"{output.sanitize_line(file.path)}  {output.format_size(file.size)}" for file in saved
        ],
    )
