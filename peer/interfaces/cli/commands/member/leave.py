"""`peer member leave`: leave the network."""

from __future__ import annotations

from peer.interfaces.cli.commands.member import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.extension_points import list_hooks
from peer.kernel.platform.shell import quote_argument
from peer.service.hooks import ServiceHooks
from peer.service.scheduling.install import (
    format_removal_reminder,
)
from peer.trust.membership.join import leave_network, require_no_agents


@group.command("leave", short_help="Leave the network.", examples=["peer member leave --as core"])
def command(invocation: Invocation) -> None:
    """Leave the network and notify the other peers, so that they do not report you as dead.

    Unfinished work goes back to the other machines, with what was done so far.
    This home keeps all its data; run `peer join` to return. It can read publications until a
    steward runs `peer member revoke`.
    """
    folder, identity = invocation.identity()
    require_no_agents(folder, identity.name)
    peer = invocation.open_context()
    extensions = list_hooks(ServiceHooks)
    for hooks in extensions:
        hooks.hand_back_work(peer)
    seq = leave_network(peer)
    warnings = [text for hooks in extensions for text in hooks.list_departure_warnings(peer)]
    value = {"peer": peer.name, "seq": seq, "state": "left", "warnings": warnings}
    rejoin_command = f"peer join {quote_argument(peer.identity.share)} --name {peer.name}"
    output.print_committed(
        invocation,
        value,
        lambda: [
            f"{output.bold(peer.name)} has left the network",
            "its key can read publications until a steward runs `peer member revoke`",
            *map(output.sanitize_line, warnings),
            *format_removal_reminder(invocation.home, folder, identity),
            f"to rejoin: {rejoin_command}",
        ],
    )
