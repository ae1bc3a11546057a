"""`peer attention`: list a peer's notices."""

from __future__ import annotations

from collections.abc import Iterator

import click

from peer.cli.invocation import Invocation
from peer.cli.notices import (
    add_steward_notices,
    fetch_updates,
)
from peer.cli.options import common_options
from peer.core.notice import Notice
from peer.core.text import format_minute
from peer.formatting import output


@click.command(epilog=output.format_examples("peer attention", "peer attention --as core --json"))
@common_options
def command(invocation: Invocation) -> None:
    """List the issues that need you (!), then informational ones (-), each with its fix."""
    peer = invocation.open_peer()
    fetch_updates(peer)
    output.print_warning(peer.warning)
    notices = add_steward_notices(invocation, peer.notices())
    output.print_result(invocation, notices, lambda: _format_notices(notices))


def _format_notices(notices: list[Notice]) -> Iterator[str]:
    """Yield each notice with its remedy and start time."""
    if not notices:
        yield "Nothing needs your attention"
    for notice in notices:
        mark = output.style_error("!") if notice.level == "human" else "-"
        yield f"  {mark} {output.sanitize_line(notice.text)}"
        since = format_minute(notice.since)
        yield output.dim(f"    → {output.sanitize_line(notice.remedy)} (since {since} UTC)")
