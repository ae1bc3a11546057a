"""`peer export`: put a peer into a file, to move it to another machine."""

from __future__ import annotations

from shlex import quote

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from peer.storage.paths import expand_user_path


@click.command(epilog=output.format_examples("peer export core.peer --as core"))
@click.argument("file", type=expand_user_path)
@common_options
def command(invocation: Invocation, file: str) -> None:
    """Put a peer into FILE, with its key and all that it knows, and stop it here.

    Protect FILE like a key: whoever has it is this peer. Import it on one machine, then delete it.
    If you lose it, export again; to stay here after all, run `peer repair`.
    """
    from peer.cli.commands import schedule
    from peer.core.clock import SystemClock
    from peer.membership.export import export_peer

    folder, identity = invocation.identity()
    export_peer(folder, identity, file, SystemClock())
    lines = [
        f"{output.bold(identity.name)} is in {output.sanitize_line(file)}, and stopped here",
        f"next, on the other machine: peer import {quote(file)} --network DIR",
    ]
    output.print_committed(
        invocation,
        {"peer": identity.name, "file": file},
        lambda: [*lines, *schedule.format_removal_reminder(invocation, folder, identity)],
    )
