"""Create, move or show a network, and link its clusters."""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=["peer network create DIR --cluster lab --steward kay", "peer network show"],
    main_module="folder",
)
