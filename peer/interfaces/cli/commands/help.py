"""`peer help`: explain a command or list all commands."""

from __future__ import annotations

import click

from peer.interfaces.cli import RootGroup
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.formatting import output


@click.command(
    cls=PeerCommand,
    callers=("agent",),
    examples=["peer help --all", "peer help send", "peer help agent add"],
)
@click.argument("names", metavar="[COMMAND]", nargs=-1)
@click.option("--all", "include_all", is_flag=True, help="List all commands")
def command(invocation: Invocation, names: tuple[str, ...], include_all: bool) -> None:
    """Explain COMMAND; without one, show the first steps."""
    context = click.get_current_context().find_root()
    if include_all:
        assert isinstance(context.command, RootGroup)
        formatter = context.make_formatter()
        context.command.format_all_commands(context, formatter)
        text = formatter.getvalue().strip("\n")
    else:
        for number, part in enumerate(names):
            if not isinstance(context.command, click.Group):
                path = " ".join(names[:number])
                raise click.UsageError(f"`peer {path}` has no subcommands", context)
            name, subcommand, _ = context.command.resolve_command(context, [part])
            assert subcommand is not None
            context = click.Context(subcommand, info_name=name, parent=context)
        text = context.get_help()
    output.print_result(invocation, {"help": text}, lambda: [text])
