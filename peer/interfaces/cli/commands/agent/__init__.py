"""Add agents that read their inbox and act, and see what they do."""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        'peer agent add research ~/agents/research --role "Tracks prices"',
        "peer agent list",
        "peer agent show research",
        "peer agent log research",
    ],
)
