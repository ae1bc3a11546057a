"""The dashboard's page of all members' spending, for a grouping and a period of local days."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import date, datetime, time, timedelta
from typing import NamedTuple

from peer.agents.spending import MemberUsage, collect_usage, sum_usage
from peer.home.storage.usage import REPORTED_DAYS, Usage
from peer.home.text import Row, format_cost
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.spending import describe_member
from peer.interfaces.views.spending import Grouping, summarize_spending
from peer.interfaces.web.models import FieldError, Page, PageRequest
from peer.interfaces.web.paging import choose_paging

_PAGE_SIZE = 25
_DAILY_CHART_DAYS = 92  # A longer period has a column for each month.
_FIRST_DAY = date(2020, 1, 1)
_GROUPINGS: dict[Grouping, str] = {
    "peer": "Agent or machine",
    "project": "Project",
    "goal": "Goal",
    "model": "Model",
    "label": "Label",
    "pillar": "Pillar",
    "department": "Department",
}
_PERIODS = {
    "today": "Today",
    "7d": "Last 7 days",
    "30d": "Last 30 days",
    "month": "This month",
    "last-month": "Last month",
    "dates": "Between two dates",
}


class _Period(NamedTuple):
    """Local calendar days, including both ends, with a phrase that follows an amount."""

    first: date
    last: date
    phrase: str

    @property
    def days(self) -> list[date]:
        """All of its days, in order."""
        return [self.first + timedelta(count) for count in range((self.last - self.first).days + 1)]


def build_usage_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page for the query's `by` and `period`, or its dates `from` and `to`."""
    query, today = request.query, _get_local_day(peer.local.clock.wall_ms())
    by = next((name for name in _GROUPINGS if name == query.get("by")), "peer")
    choice = query.get("period", "dates" if query.keys() & {"from", "to"} else "30d")
    values: Row = {
        "by": by,
        "groupings": _GROUPINGS,
        "choice": choice,
        "periods": _PERIODS,
    }
    try:
        period = _choose_period(choice, query, today)
    except FieldError as error:
        dates = {name: query.get(name, "") for name in ("from", "to")}
        values |= {"error": error, "dates": dates}
        return Page("spending.html", "Spending", "Choose a period.", values)
    members = _collect_period(peer, period)
    total = summarize_spending(peer.local, members, by)
    entries = [usage for each in members if each.state != "removed" for usage in each.entries]
    has_reports = any(member.is_from_report and member.has_report for member in members)
    incomplete = [member for member in total["members"] if member["state"] != "current"]
    values |= {
        "error": None,
        "dates": {"from": period.first, "to": period.last},
        "total": total,
        "paging": choose_paging(request, len(total["groups"]), _PAGE_SIZE),
        "incomplete": incomplete,
        "incomplete_paging": choose_paging(request, len(incomplete), _PAGE_SIZE, "peers"),
        "columns": _list_columns(entries, period),
        "unit": "day" if len(period.days) <= _DAILY_CHART_DAYS else "month",
        "reported_days": REPORTED_DAYS,
        "exceeds_reports": (today - period.first).days >= REPORTED_DAYS
        and any(member.is_from_report for member in members),
        "has_estimated_days": has_reports
        and (today - period.first).days >= 2
        and bool(_get_midnight(period.first).utcoffset() or _get_midnight(today).utcoffset()),
        "format_cost": format_cost,
        "describe_member": describe_member,
    }
    return Page("spending.html", "Spending", _format_title(entries, period, today), values)


def _choose_period(choice: str, query: Mapping[str, str], today: date) -> _Period:
    """Return the period with a name of `_PERIODS`, or raise `FieldError`."""
    end_of_last_month = today.replace(day=1) - timedelta(1)
    match choice:
        case "today":
            return _Period(today, today, "today")
        case "7d" | "30d":
            count = int(choice.removesuffix("d"))
            return _Period(today - timedelta(count - 1), today, f"in {count} days")
        case "month":
            return _Period(today.replace(day=1), today, "this month")
        case "last-month":
            phrase = f"in {end_of_last_month:%B %Y}"
            return _Period(end_of_last_month.replace(day=1), end_of_last_month, phrase)
        case "dates":
            first, last = _parse_day(query, "from", today), _parse_day(query, "to", today)
            if last < first:
                raise FieldError("to", "the last day is before the first", "choose a later one")
            if first > today or last < _FIRST_DAY:
                remedy = f"choose days from {_FIRST_DAY.year} up to today"
                raise FieldError("from", "this period has no records", remedy)
            first, last = max(first, _FIRST_DAY), min(last, today)
            phrase = f"from {_format_day(first)} {first.year} to {_format_day(last)} {last.year}"
            return _Period(first, last, phrase)
    raise FieldError("period", "the address names an unknown period", "choose one from the list")


def _parse_day(query: Mapping[str, str], field: str, today: date) -> date:
    try:
        return date.fromisoformat(query.get(field, ""))
    except ValueError as error:
        raise FieldError(field, "this is not a date", f"enter one such as {today}") from error


def _collect_period(peer: Peer, period: _Period) -> list[MemberUsage]:
    start_ms = round(_get_midnight(period.first).timestamp() * 1000)

    def select(entries: Sequence[Usage]) -> list[Usage]:
        return [
            each for each in entries if period.first <= _get_local_day(each.at_ms) <= period.last
        ]

    members = collect_usage(peer.local, start_ms, by_local_day=True)
    return [member._replace(entries=select(member.entries)) for member in members]


def _list_columns(entries: Sequence[Usage], period: _Period) -> list[Row]:
    """Return the `name` and the totals of each day of a period, or of each month of a long one."""
    days = period.days
    names = {
        day: _format_day(day) if len(days) <= _DAILY_CHART_DAYS else f"{day:%b %Y}" for day in days
    }
    columns: dict[str, list[Usage]] = {name: [] for name in names.values()}
    for usage in entries:
        columns[names[_get_local_day(usage.at_ms)]].append(usage)
    return [{"name": name} | sum_usage(column) for name, column in columns.items()]


def _format_title(entries: Sequence[Usage], period: _Period, today: date) -> str:
    total = sum_usage(entries)
    title = f"${total['cost']:,.2f} {period.phrase}."
    if period.first < today == period.last:
        latest = sum_usage([usage for usage in entries if _get_local_day(usage.at_ms) == today])
        title = f"${latest['cost']:,.2f} today, {title}"
    if total["unpriced_runs"]:
        return f"At least {title}" if total["cost"] else "The cost is unknown."
    return title


def _get_local_day(timestamp_ms: int) -> date:
    return datetime.fromtimestamp(timestamp_ms / 1000).astimezone().date()


def _get_midnight(day: date) -> datetime:
    return datetime.combine(day, time()).astimezone()


def _format_day(day: date) -> str:
    return f"{day.day} {day:%b}"
