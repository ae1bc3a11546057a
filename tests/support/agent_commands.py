"""List the commands that an agent may run."""

from __future__ import annotations

import click

from peer.interfaces.cli import cli


def list_agent_commands(group: click.Group = cli, prefix: str = "") -> set[str]:
    """Return the words of each command below a group that has `agent` among its callers."""
    context = click.Context(group)
    allowed = set[str]()
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            allowed |= list_agent_commands(command, f"{prefix}{name} ")
        elif "agent" in getattr(command, "callers", ()):
            allowed.add(prefix + name)
    return allowed
