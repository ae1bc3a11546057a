"""`peer report`: what happened while nobody looked."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

import click

from peer.cli import output
from peer.cli.commands.attention import for_steward
from peer.cli.options import common
from peer.cli.where import Where
from peer.core.rows import minute
from protocol.records import replace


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
        more = for_steward(where, [one["key"] for one in found.needs])
        found = replace(found, needs=(*(one.as_json() for one in more), *found.needs))
        output.answer(where, found, lambda: _folded(found.lines()))
        return
    text, options = f"the last {hours} hours", Options(every=every, labels=("report",))
    task = peer.do(text, method="report", options=options, key=f"report {hours} {every}")
    if task.state == "cancelled":
        task = peer.retry_task(task.id)
    at, settings = minute(task.begins or ""), peer.running.settings
    said = [f"the next report is made at {at} UTC", f"to end that: `peer task stop {task.id[:8]}`"]
    if not settings.report.url and not settings.telegram.chat:
        said.append("it is sent nowhere before `peer config set report.url URL`")
    output.done(where, task, lambda: said)


def _folded(lines: Iterable[str]) -> Iterator[str]:
    """What others wrote within the screen: a margin stands before every row."""
    from peer.cli.shown import fold

    columns = output.screen()
    for line in map(output.harmless, lines):
        if margin := re.match(r" +\| ", line):
            rows = fold(line[margin.end() :], columns and columns - margin.end())
            yield from (margin[0] + row for row in rows)
        else:
            yield line
