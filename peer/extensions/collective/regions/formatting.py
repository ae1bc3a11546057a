"""Format the JSON form of a cluster report for `peer network show` and the dashboard."""

from __future__ import annotations

from collections.abc import Iterator
from textwrap import wrap

from peer.extensions.collective.wire.summary import SPENDING_DAYS
from peer.home.text import Row, format_cost, format_count, format_minute
from peer.interfaces.formatting import output
from soma_protocol.governance.documents import describe_halt

_WIDTH = 80
_CONFIRMATION_LABELS = {
    "confirmed": "confirmed",
    "partial": "partly confirmed",
    "unconfirmed": "not confirmed",
    "independent": "not bound (another root)",
}


def format_cluster_report(report: Row) -> Iterator[str]:
    """Yield a table of the clusters, then their alerts, problems, regional totals and orders."""
    clusters = report["clusters"]
    header = ("CLUSTER", "HEALTH", "ALIVE", "CRITICAL", f"COST {SPENDING_DAYS}D", "SUMMARY")
    rows = [
        (cluster["name"], cluster["health"], *format_figures(cluster), describe_summary(cluster))
        for cluster in clusters
    ]
    yield from output.format_table(header, rows)
    for title, lines in list_sections(report):
        yield ""
        yield from map(output.bold, _wrap_text(title, ""))
        for line in lines:
            yield from _wrap_text(line, "  ")


def _wrap_text(text: str, indent: str) -> list[str]:
    return wrap(
        output.sanitize_line(text),
        output.get_terminal_width() or _WIDTH,
        initial_indent=indent,
        subsequent_indent="    ",
        break_on_hyphens=False,
    )


def format_figures(cluster: Row) -> tuple[str, str, str]:
    """Format a cluster's live members, critical alerts and cost, or dashes if they are unknown."""
    totals = cluster["totals"]
    if totals is None:
        return "-", "-", "-"
    return f"{totals['alive']}/{totals['members']}", str(totals["critical"]), format_cost(totals)


def describe_summary(cluster: Row) -> str:
    """Describe the age or the absence of a cluster's summary in a few words."""
    age = output.format_age(cluster["age_s"])
    phrases = {"local": "your cluster", "current": age, "stale": f"stale, {age}"}
    return phrases.get(cluster["summary"]) or str(cluster["summary"])


def list_sections(report: Row) -> list[tuple[str, list[str]]]:
    """Return the title and the untrusted lines of each section that follows the table."""
    clusters = report["clusters"]
    sections = [
        *map(_describe_order, report["orders"]),
        ("Critical alerts", [line for cluster in clusters for line in _describe_alerts(cluster)]),
        ("Problems", [line for cluster in clusters for line in _describe_problems(cluster)]),
        ("Regions", [_describe_region(cluster) for cluster in clusters if cluster["region"]]),
        ("Not shown", list(_describe_omitted(report["omitted"]))),
    ]
    return [(title, lines) for title, lines in sections if lines]


def _describe_omitted(names: list[str]) -> Iterator[str]:
    if names:
        yield f"{', '.join(names)}, and any clusters behind them"
        yield "for their health and halts, run `peer network show` in their region"


def _describe_alerts(cluster: Row) -> Iterator[str]:
    name = _mark_if_stale(cluster)
    for alert in cluster["alerts"]:
        yield f"{alert['author']}@{name}: {alert['text']}"
    if cluster["totals"] and (count := cluster["totals"]["critical"] - len(cluster["alerts"])) > 0:
        yield f"{name}: {format_count(count, 'alert')} whose text is not in the summary"


def _mark_if_stale(cluster: Row) -> str:
    return f"{cluster['name']}{' (stale)' if cluster['summary'] == 'stale' else ''}"


def _describe_problems(cluster: Row) -> Iterator[str]:
    name = cluster["name"]
    route = f" through {', '.join(cluster['via'])}" if cluster["via"] else ""
    if cluster["problem"]:
        yield f"{name}: a summary was rejected: {cluster['problem']}"
    elif cluster["summary"] == "missing":
        yield f"{name}: no summary has arrived{route}; check that the bridges sync"
    elif cluster["summary"] == "stale":
        yield f"{name}: no recent summary has arrived{route}; check that the bridges sync"


def _describe_region(cluster: Row) -> str:
    totals = cluster["region"]
    line = (
        f"{_mark_if_stale(cluster)}: {format_count(totals['clusters'], 'cluster')}, "
        f"{totals['alive']}/{totals['members']} alive, {totals['critical']} critical, "
        f"cost {format_cost(totals)}"
    )
    return f"{line}; {totals['uncounted']} more not counted" if totals["uncounted"] else line


def _describe_order(order: Row) -> tuple[str, list[str]]:
    subject = describe_halt(order["scope"], order["reason"])
    title = f"{order['order'].capitalize()} of {subject}, {format_minute(order['at'])}"
    return title, describe_confirmations(order)


def describe_confirmations(order: Row) -> list[str]:
    """Return a line with the names of the clusters for each kind of response to an order."""
    lines = []
    for state, label in _CONFIRMATION_LABELS.items():
        names = [
            f"{entry['name']} ({entry['confirmed']} of {entry['members']} members)"
            if state == "partial"
            else entry["name"]
            for entry in order["clusters"]
            if entry["state"] == state
        ]
        if names:
            lines.append(f"{label}: {', '.join(names)}")
    return lines
