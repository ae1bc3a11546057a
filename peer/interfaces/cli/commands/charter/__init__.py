"""Show, compare and sign charters, which set goals, values and rules for agents."""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        "peer charter show --toml > charter.toml",
        "peer charter diff charter.toml",
        "peer charter sign charter.toml",
    ],
)
