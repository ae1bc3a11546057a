"""`peer status report`: summarize recent tasks, costs and open issues."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Annotated

from peer.interfaces.formatting import output
from peer.interfaces.formatting.terminal import wrap_line
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param

if TYPE_CHECKING:
    from peer.coding.tasks.views.report import WorkReport
    from peer.home.local_peer import LocalPeer


@operation(
    "status report",
    callers=("agent", "chat"),
    is_query=True,
    examples=["peer status report", "peer status report --hours 48"],
)
def report_work(
    peer: LocalPeer, *, hours: Annotated[int, Param(bounds=(1, 8_760))] = 24
) -> Result[WorkReport]:
    """Summarize recent tasks, costs and open issues.

    Note: The report begins with questions and failures, and lists the tasks that can be merged. If
    it is not up to date, its first line says so.

    Args:
        hours: Number of hours to cover.
    """
    # `peer status` may load this module.
    from peer.coding.code.results import refresh_results
    from peer.coding.tasks.syncing import sync_tasks
    from peer.coding.tasks.views.report import build_report
    from peer.trust.governance.refresh import read_local_documents

    warning = sync_tasks(peer)
    refresh_results(peer)
    read_local_documents(peer)
    report = build_report(peer, hours, with_changes=True, sync_warning=warning)
    return Result(report, _wrap_quoted_lines(report.lines()))


def _wrap_quoted_lines(lines: Iterable[str]) -> Iterator[str]:
    """Sanitize report lines and wrap the quoted ones, repeating the margin on each row."""
    columns = output.get_terminal_width()
    for line in map(output.sanitize_text, lines):
        if margin := re.match(r" +\| ", line):
            rows = wrap_line(line[margin.end() :], columns and columns - margin.end())
            yield from (margin[0] + row for row in rows)
        else:
            yield line
