"""`peer tasks`: what is to be done, and what failed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.views.models import Task

_HIDDEN_STATES = ("done", "cancelled")


@click.command(
    epilog=output.format_examples(
        "peer tasks", "peer tasks --all --label docs", "peer tasks --count --as core --json"
    )
)
@click.option("--all", "everything", is_flag=True, help="Also what is done or was stopped")
@click.option("--label", default="", metavar="L", help="Only those with this label")
@click.option("--count", is_flag=True, help="Only how many are in each state")
@click.option(
    "--limit",
    type=click.IntRange(1, 100_000),
    default=20,
    metavar="N",
    help="How many to list  [default: 20]",
)
@common_options
def command(invocation: Invocation, everything: bool, label: str, count: bool, limit: int) -> None:
    """List tasks that are to be done, and those that failed, the newest first.

    What failed stays here until it is tried again, or put away with `peer task stop`.
    """
    from peer.formatting.tasks import format_state_name

    peer = invocation.open_peer()
    counts = peer.home.tasks.count_by_state(label)
    if count:
        said = [
            f"{number:>7}  {format_state_name(state)}" for state, number in sorted(counts.items())
        ]
        output.print_result(invocation, counts, lambda: said or ["no tasks"])
        return
    found = peer.tasks(everything=everything, label=label, limit=limit)
    total = sum(
        number for state, number in counts.items() if everything or state not in _HIDDEN_STATES
    )
    output.print_result(
        invocation, found, lambda: _format_tasks(found, total, include_finished=everything)
    )


def _format_tasks(tasks: list[Task], total: int, *, include_finished: bool) -> Iterator[str]:
    from peer.formatting.tasks import describe_task_state, format_task_table

    if not tasks:
        yield "No tasks; `peer do TEXT` adds one" if include_finished else "Nothing is to be done"
        return
    yield from format_task_table(tasks)
    for task in tasks:
        if task.state == "waiting":
            yield f"{task.id[: output.ID_CHARS]}: {describe_task_state(task)}"
    if any(one.who == "nobody" for one in tasks):
        yield "what nobody does is yours with `peer task take ID`"
    if total > len(tasks):
        yield f"and {total - len(tasks)} more; --limit shows them"
