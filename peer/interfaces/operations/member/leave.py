"""`peer member leave`: leave the network."""

from __future__ import annotations

from contextlib import suppress

from peer.agents.standby_record import list_standbys
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, operation
from peer.knowledge.gossip.link_lifecycle import end_folder_link
from peer.membership.join import leave_network, require_no_agents
from peer.platform.shell import quote_argument
from peer.service.hooks import ServiceHooks
from peer.service.scheduling.install import remove_schedule
from peer.trust.governance.home_peers import list_link_folder_peers
from soma_protocol.errors import SomaError, UsageError


@operation("member leave", examples=["peer member leave --as core"])
def leave(peer: LocalPeer) -> Result[Row]:
    """Leave the network.

    This home keeps its data, and can read published items until `peer member revoke`. `peer join`
    returns.

    Note: The other peers are told, so that they do not report you as dead. Unfinished work goes
    back to the other machines, with what was done so far.
    """
    folder = peer.folder
    assert folder is not None
    require_no_agents(folder, peer.name)
    if standbys := list_standbys(peer):
        commands = ", ".join(f"`peer agent remove {standby.name}`" for standby in standbys)
        raise UsageError(f"{peer.name} cannot leave while it is a standby", f"first run {commands}")
    extensions = list_hooks(ServiceHooks)
    for hooks in extensions:
        hooks.prepare_departure(peer)
    links = list_link_folder_peers(peer)
    for link_folder, identity in links:
        end_folder_link(peer, link_folder, identity, is_removed=True)
    seq = leave_network(peer)
    warnings = [text for hooks in extensions for text in hooks.list_departure_warnings(peer)]
    warnings += [f"the link with {identity.partner} has ended" for _, identity in links]
    with suppress(SomaError):  # The job skips a peer that has left.
        remove_schedule(folder)
    value = {"peer": peer.name, "seq": seq, "state": "left", "warnings": warnings}
    rejoin_command = f"peer join {quote_argument(peer.identity.share)} --name {peer.name}"
    return Result(
        value,
        [
            f"{output.bold(peer.name)} has left the network",
            "its key can read published items until a steward runs `peer member revoke`",
            *map(output.sanitize_line, warnings),
            f"to rejoin: {rejoin_command}",
        ],
    )
