"""`peer report`: what happened while nobody looked."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

import click

from peer.cli.commands.attention import collect_steward_notices
from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.core.text import format_minute
from peer.formatting import output
from soma_protocol.records import replace


@click.command(epilog=output.format_examples("peer report", 'peer report --every "0 7 * * *"'))
@click.option(
    "--hours",
    type=click.IntRange(1, 8_760),
    default=24,
    metavar="N",
    help="How far it looks back  [default: 24]",
)
@click.option("--every", default="", metavar="CRON", help="Make one at these times, by itself")
@common_options
def command(invocation: Invocation, hours: float, every: str) -> None:
    """Tell what was done, what it cost, and what needs you.

    A steward hears of the tasks of every peer in this home. With --every it comes by itself: to the
    address in the setting report.url, as JSON with the member `text`, and to telegram.chat.
    """
    from peer.storage.task_options import TaskOptions
    from peer.views.report import build_report

    peer = invocation.open_peer()
    if not every:
        found = build_report(peer.context, hours)
        more = collect_steward_notices(invocation, [one["key"] for one in found.needs])
        found = replace(found, needs=(*(one.to_json() for one in more), *found.needs))
        output.print_result(invocation, found, lambda: _wrap_quoted_lines(found.lines()))
        return
    text = f"the last {hours} hours"
    options = TaskOptions(every=every, labels=("report",))
    task = peer.do(text, method="report", options=options, key=f"report {hours} {every}")
    if task.state == "cancelled":
        task = peer.retry_task(task.id)
    at = format_minute(task.begins or "")
    settings = peer.context.settings
    said = [f"the next report is made at {at} UTC", f"to end that: `peer task stop {task.id[:8]}`"]
    if not settings.report.url and not settings.telegram.chat:
        said.append("it is sent nowhere before `peer config set report.url URL`")
    output.print_committed(invocation, task, lambda: said)


def _wrap_quoted_lines(lines: Iterable[str]) -> Iterator[str]:
    """What others wrote within the screen: a margin stands before every row."""
    from peer.formatting.terminal import wrap_line

    columns = output.get_terminal_width()
    for line in map(output.sanitize_text, lines):
        if margin := re.match(r" +\| ", line):
            rows = wrap_line(line[margin.end() :], columns and columns - margin.end())
            yield from (margin[0] + row for row in rows)
        else:
            yield line
