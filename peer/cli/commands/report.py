"""`peer report`: what happened while nobody looked."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

import click

from peer.cli import output
from peer.cli.options import common, hinted
from peer.cli.where import Where


@click.command(epilog=output.examples("peer report", 'peer report --every "0 7 * * *"'))
@click.option(
    "--hours", type=click.IntRange(1, 8_760), default=24, metavar="N",
    help="How far it looks back  [default: 24]",
)  # fmt: skip
@click.option("--every", default="", metavar="CRON", help="Make one at these times, by itself")
@common
def command(where: Where, hours: float, every: str) -> None:
    """Tell what was done, what it cost, and what needs you.

    A steward hears of the tasks of every peer in this home. With --every it comes by itself: to the
    address in the setting report.url, as JSON with the member `text`, and to telegram.chat.
    """
    from peer.api.report import report
    from peer.storage.task_options import Options

    peer = where.peer()
    if not every:
        found = report(peer.running, hours)
        output.answer(where, found, lambda: _folded(found.lines()))
        return
    text, options = f"the last {hours} hours", Options(every=every, labels=("report",))
    task = peer.do(text, method="report", options=options, key=f"report {hours} {every}")
    if task.state == "cancelled":
        task = peer.retry_task(task.id)
    at, settings = (task.begins or "")[:16].replace("T", " "), peer.running.settings
    said = [f"the next report is made at {at} UTC", f"to end that: `peer task stop {task.id[:8]}`"]
    if not settings.report.url and not settings.telegram.chat:
        said.append("it is sent nowhere before `peer config set report.url URL`")
    output.done(where, task, lambda: said)


def _folded(lines: Iterable[str]) -> Iterator[str]:
    """Each within the screen, below its beginning; a margin stands before every row."""
    from peer.cli.shown import fold, fold_advice

    for line in map(output.harmless, lines):
        mark = found[0] if (found := re.match(r" +\S ", line)) else ""
        text, room = line[len(mark) :], (output.screen() or 80) - len(mark)
        if "|" in mark:
            yield from (mark + row for row in fold(text, room))
            continue
        first, *rest = fold_advice(hinted(text), room)
        yield mark + first
        yield from (" " * len(mark) + row for row in rest)
