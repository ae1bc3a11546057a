"""`peer status attention`: list a peer's action items."""

from __future__ import annotations

from collections.abc import Iterator

from peer.interfaces.cli.commands.status import group
from peer.interfaces.cli.invocation import Invocation, fetch_updates
from peer.interfaces.formatting import output
from peer.interfaces.views.models import ActionItem
from peer.kernel.base.text import format_minute


@group.command(
    "attention",
    short_help="List the issues that need your attention.",
    examples=["peer status attention", "peer status attention --as core --json"],
)
def command(invocation: Invocation) -> None:
    """List the issues that need you (!), then informational ones (-), each with its fix."""
    peer = invocation.open_peer()
    fetch_updates(peer)
    output.print_warning(peer.warning)
    items = peer.action_items()
    output.print_result(invocation, items, lambda: _format_items(items))


def _format_items(items: list[ActionItem]) -> Iterator[str]:
    """Yield each item with its remedy and start time."""
    if not items:
        yield "Nothing needs your attention"
    for item in items:
        mark = output.style_error("!") if item.needs_user else "-"
        yield f"  {mark} {output.sanitize_line(item.text)}"
        since = format_minute(item.since)
        yield output.dim(f"    → {output.sanitize_line(item.remedy)} (since {since} UTC)")
