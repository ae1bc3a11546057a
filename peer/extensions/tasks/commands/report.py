"""`peer status report`: summarize recent tasks, costs and open issues."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from peer.extensions.sessions.runtime.exchange import fetch_spending
from peer.extensions.tasks.api import Tasks
from peer.extensions.tasks.views.report import build_report
from peer.interfaces.cli.arguments import number_option
from peer.interfaces.cli.commands.status import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import wrap_line
from peer.trust.governance.refresh import read_local_documents


@group.command(
    "report",
    short_help="Summarize recent tasks, costs and open issues.",
    examples=["peer status report", "peer status report --hours 48"],
)
@number_option("--hours", 1, 8_760, default=24, help="Number of hours to cover")
def command(invocation: Invocation, hours: int) -> None:
    """Report questions, failures, the tasks that can be merged, and their cost.

    A steward's report covers every peer in this home.
    """
    peer = invocation.open_peer()
    Tasks(peer).sync_tasks()
    output.print_warning(peer.warning)
    Tasks(peer).refresh_results()
    read_local_documents(peer.local)
    fetch_spending(peer.local)
    report = build_report(peer.local, hours, with_changes=True)
    output.print_result(invocation, report, lambda: _wrap_quoted_lines(report.lines()))


def _wrap_quoted_lines(lines: Iterable[str]) -> Iterator[str]:
    """Sanitize report lines and wrap the quoted ones, repeating the margin on each row."""
    columns = output.get_terminal_width()
    for line in map(output.sanitize_text, lines):
        if margin := re.match(r" +\| ", line):
            rows = wrap_line(line[margin.end() :], columns and columns - margin.end())
            yield from (margin[0] + row for row in rows)
        else:
            yield line
