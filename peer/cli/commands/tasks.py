"""`peer tasks`: what is to be done, and what failed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where

if TYPE_CHECKING:
    from peer.api.states import Task

_OVER = ("done", "cancelled")


@click.command(
    epilog=output.examples(
        "peer tasks", "peer tasks --all --label docs", "peer tasks --count --as core --json"
    )
)
@click.option("--all", "everything", is_flag=True, help="Also what is done or was stopped")
@click.option("--label", default="", metavar="L", help="Only those with this label")
@click.option("--count", is_flag=True, help="Only how many are in each state")
@click.option(
    "--limit", type=click.IntRange(1, 100_000), default=20, metavar="N",
    help="How many to list  [default: 20]",
)  # fmt: skip
@common
def command(where: Where, everything: bool, label: str, count: bool, limit: int) -> None:
    """List tasks that are to be done, and those that failed, the newest first.

    What failed stays here until it is tried again, or put away with `peer task stop`.
    """
    from peer.cli.task_lines import shown_state

    peer = where.peer()
    counts = peer.home.tasks.counts(label)
    if count:
        said = [f"{number:>7}  {shown_state(state)}" for state, number in sorted(counts.items())]
        output.answer(where, counts, lambda: said or ["no tasks"])
        return
    found = peer.tasks(everything=everything, label=label, limit=limit)
    total = sum(number for state, number in counts.items() if everything or state not in _OVER)
    output.answer(where, found, lambda: _lines(found, total, everything=everything))


def _lines(found: list[Task], total: int, *, everything: bool) -> Iterator[str]:
    from peer.cli.task_lines import rows, words

    if not found:
        yield "No tasks; `peer do TEXT` adds one" if everything else "Nothing is to be done"
        return
    yield from rows(found)
    for task in found:
        if task.state == "waiting":
            yield f"{task.id[: output.ID_CHARS]}: {words(task)}"
    if any(one.who == "nobody" for one in found):
        yield "what nobody does is yours with `peer task take ID`"
    if total > len(found):
        yield f"and {total - len(found)} more; --limit shows them"
