"""`peer help`: the help of a command, or a list of all commands."""

from __future__ import annotations

import click

from peer.cli import RootGroup
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(
    epilog=output.format_examples("peer help --all", "peer help send", "peer help vote cast")
)
@click.argument("words", metavar="[COMMAND]", nargs=-1)
@click.option("--all", "everything", is_flag=True, help="List all commands")
@common_options
def command(invocation: Invocation, words: tuple[str, ...], everything: bool) -> None:
    """Explain COMMAND; without one, show the first steps."""
    context = click.get_current_context().find_root()
    if everything:
        assert isinstance(context.command, RootGroup)
        formatter = context.make_formatter()
        context.command.format_all_commands(context, formatter)
        text = formatter.getvalue().strip("\n")
    else:
        for number, word in enumerate(words):
            if not isinstance(context.command, click.Group):
                path = " ".join(words[:number])
                raise click.UsageError(f"`peer {path}` has no commands of its own", context)
            name, found, _ = context.command.resolve_command(context, [word])
            assert found is not None
            context = click.Context(found, info_name=name, parent=context)
        text = context.get_help()
    output.print_result(invocation, {"help": text}, lambda: [text])
