"""`peer demo`: run a demonstration network."""

from __future__ import annotations

import click

from peer.cli.arguments import parse_directory
from peer.cli.invocation import Invocation
from peer.cli.options import PeerCommand
from peer.demo import clusters as cluster_demo
from peer.demo.run import run_demo
from peer.formatting import output
from peer.simulation.week.demo import run_week_demo
from soma_protocol.errors import UsageError


@click.command(
    cls=PeerCommand,
    examples=[
        "peer demo",
        "peer demo /tmp/try-it",
        "peer demo --week",
        "peer demo --clusters 3 --nats",
    ],
)
@click.argument("dir", required=False)
@click.option(
    "--clusters",
    type=click.Choice(["1", "3"]),
    default="1",
    metavar="N",
    help="1 for one team, 3 for three linked teams  [default: 1]",
)
@click.option(
    "--nats", is_flag=True, help="Connect the three teams through NATS instead of folders"
)
@click.option("--week", is_flag=True, help="Let five agents pursue a goal for a week")
@click.option("--seed", type=int, metavar="N", help="Vary the project of --week  [default: 1]")
def command(
    invocation: Invocation,
    dir: str | None,
    *,
    clusters: str,
    nats: bool,
    week: bool,
    seed: int | None,
) -> None:
    """Show sessions that talk, shared memory and a night of work, in the new folder DIR.

    Scripts play the agents, so no account is needed. Without DIR, a temporary folder is used and
    kept for you to inspect. Your own home is not changed.
    """
    folder = None if dir is None else parse_directory(dir)
    print_line = output.print_note if invocation.json else click.echo
    details: dict[str, object] = {}
    if seed is not None and not week:
        raise UsageError("--seed requires --week")
    if week and (clusters == "3" or nats):
        raise UsageError("--week runs in one folder; remove --clusters and --nats")
    if week:
        score = run_week_demo(folder, 1 if seed is None else seed, print_line)
        targets = score.check_targets()
        details = {"targets": targets, **score.to_json()}
        code = 0 if all(targets.values()) else 1
    elif clusters == "3":
        code = cluster_demo.run_cluster_demo(folder, print_line, nats=nats)
    elif nats:
        raise UsageError("--nats requires --clusters 3")
    else:
        details = run_demo(folder, print_line)
        code = 0
    if invocation.json:
        output.print_json({"ok": code == 0, **details})
    raise click.exceptions.Exit(code)
