"""The group `peer charter vote`."""

from peer.interfaces.cli.commands.charter import group
from peer.interfaces.cli.groups import PeerGroup

command = PeerGroup(
    "vote",
    help="Propose a value, list the proposals, and vote.",
    examples=["peer charter vote propose pace slow", "peer charter vote cast k3vab2c7 yes"],
)
group.add_command(command)
