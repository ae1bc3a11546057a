"""`peer member leave`: leave the network."""

from __future__ import annotations

from peer.cli.commands.member import group
from peer.cli.invocation import Invocation
from peer.daemon.hand_back import hand_back_work
from peer.formatting import output
from peer.membership.join import leave_network
from peer.platform.shell import quote_argument
from peer.scheduling.install import (
    format_removal_reminder,
)


@group.command("leave", short_help="Leave the network.", examples=["peer member leave --as core"])
def command(invocation: Invocation) -> None:
    """Leave the network and notify the other peers, so that they do not report you as dead.

    Unfinished tasks go back to the other machines, with the work that was done so far.
    This home keeps all its data; run `peer join` to return.
    """
    folder, identity = invocation.identity()
    peer = invocation.open_context()
    hand_back_work(peer)
    seq = leave_network(peer)
    value = {"peer": peer.name, "seq": seq, "state": "left"}
    rejoin_command = f"peer join {quote_argument(peer.identity.share)} --name {peer.name}"
    output.print_committed(
        invocation,
        value,
        lambda: [
            f"{output.bold(peer.name)} has left the network",
            *format_removal_reminder(invocation.home, folder, identity),
            f"to rejoin: {rejoin_command}",
        ],
    )
