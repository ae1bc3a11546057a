"""`peer work`: do the tasks that wait."""

from __future__ import annotations

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output


@click.command(epilog=output.format_examples("peer work", "peer work --as core"))
@common_options
def command(invocation: Invocation) -> None:
    """Do tasks until none is left.

    Nobody has to type this: `peer do` and every tick start a worker by themselves.
    """
    from peer.core.context import open_peer
    from peer.tasks.launcher import apply_user_path
    from peer.worker.loop import run_worker
    from peer.worker.methods import make_task_runner

    peer = open_peer(*invocation.identity())
    apply_user_path(peer)
    done = run_worker(peer, make_task_runner)
    output.print_result(invocation, {"done": done}, lambda: [output.format_count(done, "task")])
