"""Show a peer's health, pending work and costs.

Without a subcommand, show the peer's state on one screen.
"""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=["peer status", "peer status attention"],
    default="show",
)
