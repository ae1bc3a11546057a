"""`peer squad`: manage the groups of members that run each other's tasks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import click

from peer.interfaces.cli.commands.squad import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.networks import load_network_summary
from peer.interfaces.cli.signing import open_signing, passphrase_option
from peer.interfaces.formatting import output
from peer.trust.stewards.squads import (
    describe_unsuitable_coordinator,
    load_draft_roster,
    set_coordinator,
    update_squad,
)


@group.command(
    "add",
    short_help="As a steward, add members to a new or existing squad.",
    examples=["peer squad add dev core scout"],
)
@click.argument("squad")
@click.argument("names", nargs=-1, required=True)
@passphrase_option
def add_members(
    invocation: Invocation, squad: str, names: tuple[str, ...], passphrase_file: str | None
) -> None:
    """Add members to SQUAD as a steward, creating the squad if needed."""
    _change_members(invocation, squad, names, passphrase_file, joins=True)


@group.command("remove", examples=["peer squad remove dev scout"])
@click.argument("squad")
@click.argument("names", nargs=-1, required=True)
@passphrase_option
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
    coordinator = load_draft_roster(signing).get_squad_coordinator(squad)
    changed, _ = signing.retry_on_conflict(lambda: update_squad(signing, squad, names, add=joins))
    value = {"squad": squad, "changed": changed}
    summary = f"the squad {squad} is unchanged"
    if changed:
        verb = "joined" if joins else "left"
        summary = f"{', '.join(changed)} {verb} {squad}; peers see it at their next tick"
    lines = [summary]
    if joins and coordinator is None:
        lines.append(
            f"to let tasks for {squad} continue while you are offline, name a member that stays "
            f"on: `peer squad coordinator {squad} NAME`"
        )
    output.print_committed(invocation, value, lambda: lines)
    if not joins and coordinator in changed:
        output.print_note(
            f"peer: {squad} has no coordinator now; name one with `peer squad coordinator {squad} "
            "NAME`"
        )


@group.command("coordinator", examples=["peer squad coordinator dev scout"])
@click.argument("squad")
@click.argument("name")
@passphrase_option
def name_coordinator(
    invocation: Invocation, squad: str, name: str, passphrase_file: str | None
) -> None:
    """Make the member NAME the coordinator of SQUAD, as a steward.

    The coordinator assigns, checks, retries and merges the squad's tasks, so choose a machine that
    stays on. Tasks that were already submitted keep their coordinator until they are moved.
    """
    signing = open_signing(invocation, passphrase_file)
    previous = load_draft_roster(signing).get_squad_coordinator(squad)
    changed, _ = signing.retry_on_conflict(lambda: set_coordinator(signing, squad, name))
    warning = describe_unsuitable_coordinator(signing, name)
    value = {"squad": squad, "coordinator": name, "changed": changed, "warning": warning}
    lines = [f"{name} coordinates new tasks for {squad}; peers see it at their next tick"]
    if previous == name:
        lines = [f"{name} is already the coordinator of {squad}"]
    elif previous is not None:
        lines.append(f"existing tasks stay with {previous} until their submitters move them")
    output.print_committed(invocation, value, lambda: lines)
    if warning is not None:
        # The remedy is for another machine, so no local options are added to it.
        output.print_line(f"peer: {warning}", err=True)


@group.command("list", examples=["peer squad list", "peer squad list --json"])
def list_squads(invocation: Invocation) -> None:
    """List the squads with their members and coordinators."""
    squads = load_network_summary(invocation)["squads"]
    output.print_result(invocation, squads, lambda: _format_squads(squads))


def _format_squads(squads: dict[str, dict[str, Any]]) -> Iterator[str]:
    if not squads:
        yield "No squads; a steward can create one with `peer squad add SQUAD NAME`"
    for squad, details in squads.items():
        labels = [
            f"{name} (coordinator)" if name == details["coordinator"] else name
            for name in details["members"]
        ]
        yield f"{output.bold(squad)}  {', '.join(labels)}"
