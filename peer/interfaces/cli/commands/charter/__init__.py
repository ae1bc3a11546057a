"""Set the goals, values and policies for agents. Together they form a charter."""

from peer.interfaces.cli.groups import PackageGroup, PeerGroup

group = PackageGroup(
    __name__,
    __doc__,
    examples=[
        'peer charter goal add clean-stock "Know what we have."',
        "peer charter show --toml > charter.toml",
        "peer charter sign charter.toml",
    ],
    default="show",
)
group.add_command(
    PeerGroup(
        "goal",
        help="Add and retire goals.\n\nAgents name the goals that their work serves.",
        examples=['peer charter goal add clean-stock "Know what we have."', "peer charter show"],
    )
)
group.add_command(
    PeerGroup(
        "value",
        help="Add and retire values.\n\nEvery agent gets them as limits that no request overrides.",
        examples=['peer charter value add consent "Never buy addresses."', "peer charter show"],
    )
)
