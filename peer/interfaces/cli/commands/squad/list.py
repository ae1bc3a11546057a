"""`peer squad list`: list the squads."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from peer.interfaces.cli.commands.squad import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.networks import load_network_summary
from peer.interfaces.formatting import output


@group.command("list", callers=["agent"], examples=["peer squad list", "peer squad list --json"])
def list_squads(invocation: Invocation) -> None:
    """List the squads with their members and coordinators."""
    squads = load_network_summary(invocation)["squads"]
    output.print_result(invocation, squads, lambda: _format_squads(squads))


def _format_squads(squads: dict[str, dict[str, Any]]) -> Iterator[str]:
    if not squads:
        yield "No squads; create one with `peer squad add SQUAD NAME`"
    for squad, details in squads.items():
        labels = [
            f"{name} (coordinator)" if name == details["coordinator"] else name
            for name in details["members"]
        ]
        yield f"{output.bold(squad)}  {', '.join(labels)}"
