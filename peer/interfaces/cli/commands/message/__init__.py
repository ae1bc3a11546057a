"""Read, answer, find and trace messages.

`peer send` writes a new message, and `peer inbox` lists the unread ones.
"""

from peer.interfaces.cli.groups import PackageGroup, PeerGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        "peer message show k3vab2c7",
        'peer message reply k3vab2c7 "agreed"',
        "peer message trace",
    ],
)
group.add_command(
    PeerGroup(
        "quarantine",
        help="Inspect rejected files and messages.",
        examples=["peer message quarantine list"],
    )
)
