"""Manage the stewards: the people whose keys sign for a network."""

from peer.interfaces.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        "peer steward create DIR --name ann",
        "peer steward rotate --new-key",
    ],
    main_module="keys",
)
