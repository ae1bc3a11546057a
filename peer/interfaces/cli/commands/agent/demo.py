"""`peer agent demo`: show a team of agents at work."""

from __future__ import annotations

import click

from peer.interfaces.cli.arguments import parse_directory
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output


@group.command(
    "demo",
    short_help="Watch a scripted team work in a new folder.",
    callers=("agent",),
    examples=["peer agent demo", "peer agent demo /tmp/try-it"],
)
@click.argument("dir", required=False)
def command(invocation: Invocation, dir: str | None) -> None:
    """Show a team of agents and a linked cluster at work, in the new folder DIR.

    The agents are scripts, so no account is needed. Without DIR, a temporary folder is used and
    kept for you to inspect. Your own home and schedules are not changed.
    """
    from peer.interfaces.demo.run import run_demo

    folder = None if dir is None else parse_directory(dir)
    details = run_demo(folder, output.print_note if invocation.json else click.echo)
    if invocation.json:
        output.print_json({"ok": True, **details})
