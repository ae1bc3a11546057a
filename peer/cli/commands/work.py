"""`peer work`: run pending tasks."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.context import open_peer
from peer.core.text import format_count
from peer.formatting import output
from peer.tasks.environment import apply_user_path
from peer.worker.loop import run_worker
from peer.worker.methods import make_task_runner


@click.command(epilog=output.format_examples("peer work", "peer work --as core"))
@click.option("--attached", default="", hidden=True)
@common_options
def command(invocation: Invocation, attached: str) -> None:
    """Run pending tasks until none is left.

    You rarely need this command: `peer do` and every tick start a worker automatically.
    It also stays to keep the machine awake while tasks are delayed or on other peers.
    """
    peer = open_peer(*invocation.identity())
    apply_user_path(peer)
    task_count = run_worker(peer, make_task_runner, attached)
    output.print_result(
        invocation, {"done": task_count}, lambda: [f"ran {format_count(task_count, 'task')}"]
    )
