"""List, invite and remove members, and move or recover a local peer."""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(__name__, __doc__, examples=["peer member list", "peer member invite core"])
