"""`peer status` and `peer status attention`: show a peer's state and its action items."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from peer.home.action_item import ActionItem
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.text import format_minute
from peer.interfaces.formatting import output
from peer.interfaces.formatting.status import format_status
from peer.interfaces.operation import Result, operation
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.hooks import ViewHooks, refresh_views
from peer.interfaces.views.models import Status
from peer.interfaces.views.status import build_status, refresh_standbys
from peer.service.scheduling.install import is_synced_in_background
from peer.service.tick.receiving import refresh_presence
from soma_protocol.errors import HomeError
from soma_protocol.records import replace


def fetch_updates(peer: LocalPeer) -> str | None:
    """Read the changes since the last tick, which is hours ago on a machine that has just woken.

    Returns:
        The reason why the stored state may be out of date, or None.
    """
    warnings = [hooks.fetch_updates(peer) for hooks in list_hooks(ViewHooks)]
    if not any(warnings):
        with suppress(HomeError):  # An agent's sandbox can read the home, but not write to it.
            warnings.append(refresh_presence(peer))
    return next(filter(None, warnings), None)


@operation(
    "status show",
    callers=("agent",),
    is_query=True,
    examples=["peer status", "peer status show --as core --json"],
)
def show(peer: LocalPeer) -> Result[Status]:
    """Show a peer's health and pending work on one screen.

    Note: The first line names any problem. New halts, heartbeats, messages and results are read
    from the shared folder first.
    """
    warning = fetch_updates(peer)
    refresh_standbys(peer)
    status = build_status(peer)

    def is_unscheduled() -> bool:  # Asking the scheduler starts a process, so Python skips it.
        return not peer.folder or not is_synced_in_background(peer.folder)

    def format_lines() -> Iterator[str]:
        yield from format_status(status, unscheduled=is_unscheduled())

    def build_json() -> Status:
        return replace(status, next_tick=None, next_tick_s=None) if is_unscheduled() else status

    return Result(status, format_lines(), [warning], json=build_json)


@operation(
    "status attention",
    callers=("agent",),
    is_query=True,
    examples=["peer status attention", "peer status attention --as core --json"],
)
def attention(peer: LocalPeer) -> Result[list[ActionItem]]:
    """List the issues that need your attention.

    Note: Those that need you (!) come before the informational ones (-), each with its fix.
    """
    warning = fetch_updates(peer)
    refresh_standbys(peer)
    refresh_views(peer)
    items = list_action_items(peer)
    return Result(items, _format_items(items), [warning])


def _format_items(items: list[ActionItem]) -> Iterator[str]:
    """Yield each item with its remedy and start time."""
    if not items:
        yield "Nothing needs your attention"
    for item in items:
        mark = output.style_error("!") if item.needs_user else "-"
        yield f"  {mark} {output.sanitize_line(item.text)}"
        since = format_minute(item.since)
        yield output.dim(f"    → {output.sanitize_line(item.remedy)} (since {since} UTC)")
