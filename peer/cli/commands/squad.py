"""`peer squad`: manage the groups of members that run each other's tasks."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.cli.invocation import Invocation
from peer.cli.networks import load_network_summary
from peer.cli.options import common_options
from peer.cli.signing import open_signing, passphrase_option
from peer.formatting import output
from peer.stewards.admission import update_squad


@click.group(
    invoke_without_command=True,
    epilog=output.format_examples("peer squad add dev core scout", "peer squad list"),
)
@common_options
def command(invocation: Invocation) -> None:
    """Manage squads, whose members run each other's tasks.

    `peer do --squad dev TEXT` assigns a task to a free member of the squad dev. Tasks within a
    squad do not need a steward's approval.
    """
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.invoke(list_squads)


@command.command("add", epilog=output.format_examples("peer squad add dev core scout"))
@click.argument("squad")
@click.argument("names", nargs=-1, required=True)
@passphrase_option
@common_options
def add_members(
    invocation: Invocation, squad: str, names: tuple[str, ...], passphrase_file: str | None
) -> None:
    """Add members to SQUAD as a steward, creating the squad if needed."""
    _change_members(invocation, squad, names, passphrase_file, joins=True)


@command.command("remove", epilog=output.format_examples("peer squad remove dev scout"))
@click.argument("squad")
@click.argument("names", nargs=-1, required=True)
@passphrase_option
@common_options
def remove_members(
    invocation: Invocation, squad: str, names: tuple[str, ...], passphrase_file: str | None
) -> None:
    """Remove members from SQUAD as a steward. Their running tasks continue."""
    _change_members(invocation, squad, names, passphrase_file, joins=False)


def _change_members(
    invocation: Invocation,
    squad: str,
    names: tuple[str, ...],
    passphrase_file: str | None,
    *,
    joins: bool,
) -> None:
    """Sign a roster that adds members to a squad or removes them."""
    signing = open_signing(invocation, passphrase_file)
    changed, _ = signing.retry_on_conflict(lambda: update_squad(signing, squad, names, add=joins))
    value = {"squad": squad, "changed": changed}
    summary = f"the squad {squad} is unchanged"
    if changed:
        verb = "joined" if joins else "left"
        summary = f"{', '.join(changed)} {verb} {squad}; peers see it at their next tick"
    output.print_committed(invocation, value, lambda: [summary])


@command.command("list", epilog=output.format_examples("peer squad list", "peer squad list --json"))
@common_options
def list_squads(invocation: Invocation) -> None:
    """List the squads and their members."""
    network = load_network_summary(invocation)
    squads = dict[str, list[str]]()
    for member in (*network["members"], *network["mailboxes"]):
        for squad in member["squads"]:
            squads.setdefault(squad, []).append(member["name"])
    output.print_result(invocation, squads, lambda: _format_squads(squads))


def _format_squads(squads: dict[str, list[str]]) -> Iterator[str]:
    if not squads:
        yield "No squads; a steward can create one with `peer squad add SQUAD NAME`"
    for squad, names in sorted(squads.items()):
        yield f"{output.bold(squad)}  {', '.join(sorted(names))}"
