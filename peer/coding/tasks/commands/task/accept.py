"""`peer task accept`: accept results, or start the tasks of a drafted plan."""

from __future__ import annotations

import click

from peer.coding.tasks.cli.plans import accept_shown_plan
from peer.coding.tasks.commands.task import group
from peer.coding.tasks.formatting.findings import format_accept_command, format_findings
from peer.coding.tasks.formatting.tasks import describe_task_state
from peer.coding.tasks.operations.task import accept_results, format_change, get_task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.syncing import refuse_other_machines
from peer.coding.tasks.wire.tasks import PLAN
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import allow_secret_option
from peer.interfaces.formatting import output


@group.command(
    "accept", examples=["peer task accept k3vab2c7", "peer task accept k3va --path .envrc"]
)
@click.argument("ids", nargs=-1, required=True, metavar="ID...")
@click.option("--path", "paths", multiple=True, metavar="PATH", help="Also accept this file")
@allow_secret_option
def command(invocation: Invocation, ids: tuple[str, ...], paths: tuple[str, ...]) -> None:
    """Accept results or a plan after your review.

    A file that runs by itself, or that a diff cannot show, needs --path. A pattern such as 'dist/*'
    also covers later results.

    Note: A result needs acceptance if it waits for review, or if its evidence is not "checked".
    `peer approve --all` lists the patterns. Accepting a drafted plan submits its tasks. If you have
    not seen its current text, it is shown first.
    """
    peer = invocation.open_context()
    prefixes = [prefix.lower() for prefix in ids]
    refuse_other_machines(peer, prefixes)
    if len(ids) == 1 and not paths and peer.home[TaskStore].get(prefixes[0]).method == PLAN:
        accept_shown_plan(invocation, peer, prefixes[0])
        return
    findings = accept_results(peer, prefixes, paths)
    tasks = [get_task(peer, prefix) for prefix in prefixes]
    lines = [format_change(task, describe_task_state(task)) for task in tasks]
    lines += [*format_findings(findings), *format_accept_command(findings)]
    document = tasks[0].to_json() if len(tasks) == 1 else {}
    output.print_committed(
        invocation, document | {"tasks": tasks, "findings": findings}, lambda: lines
    )
