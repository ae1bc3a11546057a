"""The dashboard's page of all members' spending."""

from __future__ import annotations

from collections import Counter

from peer.agents.spending import collect_usage
from peer.home.text import Row, format_cost
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.spending import describe_member
from peer.interfaces.views import spending
from peer.interfaces.web import charts, filters
from peer.interfaces.web.models import Page, PageRequest
from soma_protocol import DAY_MS

USAGE_DAYS = 30
MAX_USAGE_ROWS = 20


def build_usage_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of all members' spending in the last 30 days."""
    now_ms = peer.local.clock.wall_ms()
    members = collect_usage(peer.local, now_ms - USAGE_DAYS * DAY_MS)
    cost_by_day = Counter[str]()
    for member in members:
        for usage in member.entries if member.state != "removed" else ():
            cost_by_day[filters.format_day(usage.at_ms)] += usage.micro_usd
    columns = [
        (filters.format_day(day_ms, short=True), cost_by_day[filters.format_day(day_ms)] / 1e6)
        for day_ms in _list_day_timestamps(now_ms)
    ]
    summaries = {
        by: spending.summarize_spending(peer.local, members, by)
        for by in ("project", "goal", "model", "label")
    }
    total = summaries["model"]
    values: Row = {
        "groups": {by: summary["groups"][:MAX_USAGE_ROWS] for by, summary in summaries.items()},
        "total": total,
        "days": charts.draw_daily_costs(columns),
        "format_cost": format_cost,
        "describe_member": describe_member,
    }
    title = f"${columns[-1][1]:.2f} today, ${total['cost']:.2f} in {USAGE_DAYS} days."
    if total["unpriced_runs"]:
        title = f"At least {title}" if total["cost"] else "The cost is unknown."
    return Page("spending.html", "Spending", title, values)


def _list_day_timestamps(now_ms: int) -> range:
    """Return one timestamp in each of the last `USAGE_DAYS` days, ending with today."""
    return range(now_ms - (USAGE_DAYS - 1) * DAY_MS, now_ms + 1, DAY_MS)
