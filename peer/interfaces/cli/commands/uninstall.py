"""`peer uninstall`: reverse `peer setup`."""

from __future__ import annotations

import os

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.prompts import YES_OPTION, confirm_changes, shorten_paths
from peer.interfaces.formatting import output
from peer.interfaces.installation.uninstall import (
    apply_uninstall,
    list_departure_warnings,
    list_purge_warnings,
    plan_uninstall,
)
from soma_protocol.errors import UsageError


@click.command(cls=PeerCommand, examples=["peer uninstall", "peer uninstall --purge --yes"])
@click.option("--purge", is_flag=True, help="Also delete the keys, messages and all other data")
@YES_OPTION
def command(invocation: Invocation, purge: bool, yes: bool) -> None:
    """Remove the service, the schedule and all else that `peer setup` has installed.

    A shared drive or git remote is never changed. Run this before removing the package.

    Note: It shows the changes and asks once. Without --purge your data is kept, and `peer setup`
    resumes with it.
    """
    if invocation.is_name_explicit:
        raise UsageError("this applies to all peers of the home; for one, use `peer member leave`")
    home = os.path.abspath(invocation.home)
    steps = plan_uninstall(home, purge=purge)
    changes = [step.description for step in steps]
    warnings = list(list_purge_warnings(home)) if purge else []
    if steps:
        warnings += list_departure_warnings(home)
        confirm_changes(changes, warnings, yes=yes, default=False)
    errors, todo = apply_uninstall(home, steps)
    lines = [*errors, *(f"to do: {step}" for step in todo)]
    if errors:
        lines.append("next: fix that, and run this command again")
    else:
        lines.insert(0, "the setup is removed" if steps else "nothing is set up here")
        if not purge and os.path.isdir(home):
            lines.append(f"your data is kept in {home}")
            lines.append("`peer setup` resumes with it, and `peer uninstall --purge` deletes it")
        lines.append("to remove the program too: `pipx uninstall soma-network` (or uv, or pip)")
    value = {"changes": changes, "warnings": warnings, "errors": errors, "todo": todo}
    output.print_committed(invocation, value, lambda: map(shorten_paths, lines))
    raise click.exceptions.Exit(1 if errors else 0)
