"""`peer task list`: list unfinished, failed and unmerged tasks."""

from __future__ import annotations

import sys
from collections.abc import Iterator

import click

from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.commands.task import group
from peer.extensions.tasks.formatting.tasks import (
    format_obstacles,
    format_task_table,
    format_weak_evidence,
)
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.views.models import TaskSummary
from peer.extensions.tasks.views.results import list_open_results
from peer.extensions.tasks.views.tasks import HIDDEN_STATES
from peer.interfaces.cli.arguments import number_option
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.messages import format_quoted_text
from peer.kernel.base.text import one_line
from peer.kernel.base.validation import parse_label
from peer.kernel.platform.terminal import is_terminal
from soma_protocol.errors import UsageError

_MAX_QUESTION_CHARS = 300


@group.command(
    "list",
    examples=[
        "peer task list",
        "peer task list --watch",
        "peer task list --all --label docs",
        "peer task list --count --as core --json",
    ],
)
@click.option("--all", "include_all", is_flag=True, help="Include finished and cancelled tasks")
@click.option("--label", default="", metavar="L", help="Only tasks with this label")
@click.option("--count", is_flag=True, help="Show only the number of tasks in each state")
@number_option("--limit", 1, 100_000, default=20, help="Maximum number of tasks")
@click.option("--watch", is_flag=True, help="Show a live table until Ctrl-C")
def command(
    invocation: Invocation, *, include_all: bool, label: str, count: bool, limit: int, watch: bool
) -> None:
    """List unfinished, failed and unmerged tasks, newest first.

    A failed task stays in the list until you retry it or dismiss it with `peer task cancel`.
    """
    if watch and count:
        raise UsageError("--watch and --count cannot be combined; use only one")
    if watch and (invocation.json or not is_terminal(sys.stdout)):
        raise UsageError("--watch needs a terminal and has no JSON output; remove it")
    peer = invocation.open_peer(defer_key=True)
    if watch:
        from peer.extensions.tasks.cli.task_watch import TaskWatch, draw_table

        draw_table(TaskWatch(peer, everything=include_all, label=label, limit=limit))
        return
    Tasks(peer).sync_tasks()
    output.print_warning(peer.warning)
    counts = peer.home[TaskStore].count_by_state(parse_label(label))
    if count:
        count_lines = [f"{number:>7}  {state}" for state, number in sorted(counts.items())]
        output.print_result(invocation, counts, lambda: count_lines or ["no tasks"])
        return
    Tasks(peer).refresh_results()
    tasks = Tasks(peer).tasks(everything=include_all, label=label, limit=limit)
    total = sum(
        number for state, number in counts.items() if include_all or state not in HIDDEN_STATES
    )
    if not include_all:
        total += len(list_open_results(peer.local, label))
    output.print_result(
        invocation, tasks, lambda: _format_tasks(tasks, total, include_finished=include_all)
    )


def _format_tasks(tasks: list[TaskSummary], total: int, *, include_finished: bool) -> Iterator[str]:
    """Yield the task table, the reason for each waiting task, questions and hints."""
    if not tasks:
        yield "No tasks; `peer do TEXT` adds one" if include_finished else "No unfinished tasks"
        return
    yield from format_task_table(tasks)
    yield from format_obstacles(tasks)
    yield from format_weak_evidence(tasks)
    for task in tasks:
        is_explained = task.state == "waiting" or task.pending_action not in (None, "merged")
        if task.question is not None and task.is_own and not is_explained:
            short_id = task.id[: output.ID_CHARS]
            yield f"{short_id} has a question; answer with `peer task answer {short_id} TEXT`"
            yield from format_quoted_text(one_line(task.question, _MAX_QUESTION_CHARS))
    for task in tasks:
        if (request := task.pull_request) and request.url and request.state == "open":
            yield f"{task.id[: output.ID_CHARS]} is in {output.sanitize_line(request.url)}"
    if any(task.handoff == "open" for task in tasks):
        yield "take a handoff's work back with `peer handoff back`"
    unmerged = [task for task in tasks if task.is_unmerged and task.is_own]
    if any(not (task.pull_request or task.handoff) for task in unmerged):
        yield "review with `peer task diff`, then run `peer task merge`"
    if any(task.needs_acceptance and not task.is_unmerged for task in tasks):
        yield "read a result with `peer task show ID`, then run `peer task accept ID`"
    if total > len(tasks):
        yield f"and {total - len(tasks)} more; --limit shows them"
