"""`peer demo`: watch five peers work."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output
from soma_protocol.errors import UsageError


@click.command(
    epilog=output.format_examples(
        "peer demo", "peer demo /tmp/try-it", "peer demo --clusters 3 --nats"
    )
)
@click.argument("dir", required=False)
@click.option(
    "--clusters",
    type=click.Choice(["1", "3"]),
    default="1",
    metavar="N",
    help="1: five peers in one folder; 3: three teams that help each other  [1]",
)
@click.option("--nats", is_flag=True, help="The three teams meet on a NATS server, not in folders")
@common_options
def command(invocation: Invocation, dir: str | None, clusters: str, nats: bool) -> None:
    """Let five peers work for a while in a new folder DIR, and show what happens.

    Without DIR a temporary folder is used, and kept for you to look at. Your own home is not
    touched.
    """
    from peer.cli.arguments import parse_directory

    folder = None if dir is None else parse_directory(dir)
    say = output.print_note if invocation.json else click.echo
    if clusters == "3":
        from peer.demo import clusters as teams

        code = teams.run_cluster_demo(folder, say, nats=nats)
    elif nats:
        raise UsageError("--nats belongs to --clusters 3")
    else:
        from peer.demo import run

        code = run.run_demo(folder, say)
    if invocation.json:
        output.print_json({"ok": code == 0})
    raise click.exceptions.Exit(code)
