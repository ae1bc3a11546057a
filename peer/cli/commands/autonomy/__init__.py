"""Let a peer answer questions, pursue goals and vote on its own, within a daily budget."""

from peer.cli.groups import PackageGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=["peer autonomy on --budget 5", "peer autonomy show", "peer autonomy off"],
    main_module="switch",
)
