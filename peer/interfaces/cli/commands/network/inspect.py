"""`peer network inspect`: print a decrypted file or a directory of the shared folder."""

from __future__ import annotations

import json
import sys
from base64 import b64encode

import click

from peer.interfaces.cli.commands.network import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.views.shared_files import MAX_LISTED_ENTRIES, read_shared_file
from peer.platform.terminal import is_terminal


@group.command(
    "inspect",
    examples=[
        "peer network inspect peers",
        "peer network inspect peers/core/heartbeat.json",
        "peer network inspect peers/core/blobs/HASH > report.pdf",
    ],
)
@click.argument("path", default="")
def inspect_file(invocation: Invocation, path: str) -> None:
    """List or decrypt the files of the shared folder.

    Signatures are not checked.

    Note: PATH is a path within the shared folder, or its path on this machine. You can read the
    files for the whole cluster, and the messages and attachments that you sent or received. A
    directory is listed; the default is the top one.
    """
    content = read_shared_file(invocation.open_context(), path)
    if isinstance(content, list):
        output.print_result(invocation, content, content.copy)
        if len(content) == MAX_LISTED_ENTRIES:
            output.print_note(f"peer: only the first {MAX_LISTED_ENTRIES} entries are listed")
    elif invocation.json:
        output.print_json(
            {"base64": b64encode(content).decode()} if isinstance(content, bytes) else content
        )
    elif isinstance(content, dict):
        click.echo(json.dumps(content, indent=2))
    elif is_terminal(sys.stdout):
        click.echo(output.sanitize_text(content.decode(errors="replace")))
    else:
        click.echo(content, nl=False)
    output.ensure_output_written()
