"""`peer squad`: which members do each other's tasks."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.signing import open_signing, passphrase_option
from peer.formatting import output


@click.group(
    invoke_without_command=True,
    epilog=output.format_examples("peer squad add dev core scout", "peer squad list"),
)
@common_options
def command(invocation: Invocation) -> None:
    """Say which members do each other's tasks.

    `peer do --squad dev TEXT` gives a task to whoever of the squad dev is free. Agents of its
    members work for each other without a steward's yes for each task.
    """
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.invoke(list_)


@command.command(epilog=output.format_examples("peer squad add dev core scout"))
@click.argument("squad")
@click.argument("names", nargs=-1, required=True)
@passphrase_option
@common_options
def add(
    invocation: Invocation, squad: str, names: tuple[str, ...], passphrase_file: str | None
) -> None:
    """Let members join SQUAD, as a steward. The first one makes it."""
    _change_members(invocation, squad, names, passphrase_file, joins=True)


@command.command(epilog=output.format_examples("peer squad remove dev scout"))
@click.argument("squad")
@click.argument("names", nargs=-1, required=True)
@passphrase_option
@common_options
def remove(
    invocation: Invocation, squad: str, names: tuple[str, ...], passphrase_file: str | None
) -> None:
    """Let members leave SQUAD, as a steward. What they do for it already goes on."""
    _change_members(invocation, squad, names, passphrase_file, joins=False)


def _change_members(
    invocation: Invocation,
    squad: str,
    names: tuple[str, ...],
    passphrase_file: str | None,
    *,
    joins: bool,
) -> None:
    from peer.stewards.admission import update_squad

    signing = open_signing(invocation, passphrase_file)
    changed, _ = signing.retry_on_conflict(lambda: update_squad(signing, squad, names, add=joins))
    value = {"squad": squad, "changed": changed}
    said = f"{', '.join(changed) or 'nobody new'} {'joined' if joins else 'left'} {squad}"
    output.print_committed(invocation, value, lambda: [f"{said}; peers see it at their next tick"])


@command.command("list", epilog=output.format_examples("peer squad list", "peer squad list --json"))
@common_options
def list_(invocation: Invocation) -> None:
    """List the squads, and who is in them."""
    from peer.cli.commands.network import load_network_summary

    found = load_network_summary(invocation)
    squads = dict[str, list[str]]()
    for member in (*found["members"], *found["mailboxes"]):
        for squad in member["squads"]:
            squads.setdefault(squad, []).append(member["name"])
    output.print_result(invocation, squads, lambda: _format_squads(squads))


def _format_squads(squads: dict[str, list[str]]) -> Iterator[str]:
    if not squads:
        yield "No squads; a steward makes one with `peer squad add SQUAD NAME`"
    for squad, names in sorted(squads.items()):
        yield f"{output.bold(squad)}  {', '.join(sorted(names))}"
