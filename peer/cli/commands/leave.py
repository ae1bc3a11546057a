"""`peer leave`: say goodbye."""

from __future__ import annotations

from shlex import quote

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(epilog=output.format_examples("peer leave --as core"))
@common_options
def command(invocation: Invocation) -> None:
    """Leave the network, and tell the others, so that nobody takes you for dead.

    This home keeps everything; `peer join` brings you back.
    """
    from peer.cli.commands import schedule
    from peer.membership.join import leave_network

    folder, identity = invocation.identity()
    peer = invocation.open_context()
    seq = leave_network(peer)
    value = {"peer": peer.name, "seq": seq, "state": "left"}
    back = f"peer join {quote(peer.identity.share)} --name {peer.name}"
    output.print_committed(
        invocation,
        value,
        lambda: [
            f"{output.bold(peer.name)} has left the network",
            *schedule.format_removal_reminder(invocation, folder, identity),
            f"to come back: {back}",
        ],
    )
