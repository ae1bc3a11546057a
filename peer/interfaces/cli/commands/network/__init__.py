"""Create, move or show a network, and link its clusters."""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=["peer network show", "peer network move /mnt/team"],
    main_module="folder",
)
