"""`peer message show ID`: show one message in full."""

from __future__ import annotations

from peer.cli.arguments import id_argument
from peer.cli.commands.message import group
from peer.cli.invocation import Invocation
from peer.formatting import output
from peer.formatting.messages import format_message


@group.command("show", examples=["peer message show k3vab2c7", "peer message show k3va --json"])
@id_argument
def command(invocation: Invocation, id: str) -> None:
    """Show one message in full and mark it as read.

    ID may be any unambiguous prefix of the message's ID.
    """
    peer = invocation.open_inbox()
    message = peer.message(id)
    output.print_result(invocation, message, lambda: format_message(message))
    output.ensure_output_written()
    peer.mark_read([message])
