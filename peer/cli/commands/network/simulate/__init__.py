"""Simulate faults, or measure how fast insights spread.

Without a subcommand, `peer network simulate run` is assumed.
"""

import click

from peer.cli.commands import network
from peer.cli.groups import PackageGroup


class _SimulateGroup(PackageGroup):
    """A group that passes its arguments to `run` unless they name a subcommand."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, inserting `run` if they name no subcommand."""
        if args[:1] not in (["-h"], ["--help"]) and set(args).isdisjoint(self.list_commands(ctx)):
            args = ["run", *args]
        return super().parse_args(ctx, args)


group = _SimulateGroup(
    __name__,
    __doc__,
    examples=[
        "peer network simulate",
        "peer network simulate flaky-drive --seed 7",
        "peer network simulate hierarchy",
    ],
)
network.group.add_command(group)
