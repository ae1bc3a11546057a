"""`peer demo`: show a team of agents at work."""

from __future__ import annotations

import click

from peer.interfaces.cli.arguments import parse_directory
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.demo.run import run_demo
from peer.interfaces.formatting import output


@click.command(cls=PeerCommand, callers=("agent",), examples=["peer demo", "peer demo /tmp/try-it"])
@click.argument("dir", required=False)
def command(invocation: Invocation, dir: str | None) -> None:
    """Watch five agents on two machines work together through a folder.

    They answer each other, lose a machine, catch a liar in a linked cluster, obey a halt and hold a
    payment. The agents are scripts, so no account is needed. The files are deleted afterwards,
    unless you name a new folder DIR for them. Your own home and schedules are not changed.
    """
    folder = None if dir is None else parse_directory(dir)
    details = run_demo(folder, output.print_note if invocation.json else click.echo)
    if invocation.json:
        output.print_json({"ok": True, **details})
