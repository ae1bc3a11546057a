"""`peer task list`, with the options that only a terminal has."""

from __future__ import annotations

import sys
from typing import Any

import click

from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.operations.task import list_tasks
from peer.extensions.tasks.progress.freshness import format_lag
from peer.extensions.tasks.views.tasks import count_displayed_states
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.operation_commands import build_command, print_operation_result
from peer.kernel.platform.terminal import is_terminal
from soma_protocol.errors import UsageError


@click.option("--count", is_flag=True, help="Show only the number of tasks in each state")
@click.option("--watch", is_flag=True, help="Show a live table until Ctrl-C")
def _list(invocation: Invocation, *, count: bool, watch: bool, **arguments: Any) -> None:
    if watch and (count or invocation.json or not is_terminal(sys.stdout)):
        raise UsageError("--watch needs a terminal, and excludes --count and --json; remove it")
    peer = invocation.open_peer(defer_key=True).local
    result: Any = list_tasks.run(peer, arguments)
    label = arguments["label"] or ""
    if watch:
        from peer.extensions.tasks.cli.task_watch import TaskWatch, draw_table

        everything, limit = bool(arguments["everything"]), arguments["limit"] or 20
        draw_table(TaskWatch(peer, everything=everything, label=label, limit=limit))
        return
    if count:
        counts = count_displayed_states(peer, label)
        lines = [f"{number:>7}  {state}" for state, number in sorted(counts.items())]
        result = result._replace(value=counts, lines=lines or ["no tasks"])
    notices = [line for warning in result.warnings for line in format_lag(warning)]
    if invocation.json:
        result = result._replace(warnings=notices)
    else:
        result = result._replace(lines=[*notices, *result.lines], warnings=())
    print_operation_result(invocation, result, is_query=True)


group.add_command(build_command(list_tasks, _list))
