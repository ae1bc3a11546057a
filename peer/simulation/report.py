"""Summarise a simulation, and write it as JSON and as one HTML page that loads nothing else.

The template draws the plots as SVG. Their coordinates are percentages, with the origin at the top
left, so that they fit any width.
"""

from __future__ import annotations

import json
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from importlib.resources import files
from math import ceil
from pathlib import Path
from typing import NamedTuple

from peer.home.text import format_count, format_known_cost
from peer.simulation.results import (
    AuthorScore,
    SimulatedLoad,
    SimulatedTakeover,
    SimulatedTurn,
    SimulationResult,
    SimulationSeries,
)
from soma_protocol.errors import UsageError

MAX_ROWS = 200  # Per table. The JSON file has all rows.
MAX_LINES = 60  # In the plot of reputations.
MAX_SCORES = 5  # The authors that the summary names.
MAX_TAKEOVERS = 5  # In the text output.
_MAX_NAMED_AGENTS = 3
_COLUMNS = 48
_COLOURS = 6  # The template has this many.
_LOW_SCORE = 0.5


class Bar(NamedTuple):
    """One part of a stacked bar. `series` is its index in the plot's legend."""

    series: int
    x: float
    y: float
    height: float
    title: str


class Line(NamedTuple):
    """A line, whose `points` are in the format of SVG's `polyline`."""

    series: int
    points: str
    title: str


class Plot(NamedTuple):
    """A plot over the whole simulated time, with a vertical axis from 0 to `maximum`."""

    title: str
    legend: Sequence[str]
    maximum: int
    bars: Sequence[Bar] = ()
    lines: Sequence[Line] = ()


def format_time(time_s: float) -> str:
    """Return a simulated time or duration as a scenario would write it, such as `1d 6h`."""
    remainder = round(time_s)
    parts = []
    for unit, size in (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)):
        amount, remainder = divmod(remainder, size)
        parts += [f"{amount}{unit}"] if amount else []
    return " ".join(parts) or "0s"


def describe_run(result: SimulationResult) -> str:
    """Return the size and the seed of a run in one line."""
    return (
        f"{format_count(len(result.agents), 'agent')} in "
        f"{format_count(len(result.clusters), 'cluster')} for {format_time(result.duration_s)}, "
        f"seed {result.seed}"
    )


def summarize(result: SimulationResult) -> dict[str, str]:
    """Return the main figures that apply to a run, by label. Only `scores` has several lines."""
    figures = {"turns": "none; a turn needs a message, a goal or a routine"}
    if busiest := result.busiest_agent:
        figures["turns"] = f"{len(result.turns)}, of which {len(result.failed_turns)} failed"
    if busiest and len(result.agents) > 1:
        turns = format_count(busiest.turns, "turn")
        sent = format_count(busiest.messages, "message")
        names = [
            entry.agent
            for entry in result.activity
            if (entry.turns, entry.messages) == (busiest.turns, busiest.messages)
        ]
        shown = ", ".join(names[:_MAX_NAMED_AGENTS])
        if unnamed_count := len(names[_MAX_NAMED_AGENTS:]):
            shown += f" and {unnamed_count} more"
        figures["busiest"] = f"{shown}: {turns}, {sent} sent{' each' * (len(names) > 1)}"
    if result.messages:
        figures["messages"] = f"{len(result.messages)} sent"
    if result.questions:
        unanswered = len(result.unanswered_questions)
        figures["questions"] = f"{len(result.questions)} asked, of which {unanswered} got no answer"
    if delay := result.answer_delay:
        median, longest = format_time(delay.median_s), format_time(delay.max_s)
        figures["answers"] = f"median delay {median}, longest {longest}"
    if result.insights:
        figures["insights"] = _describe_insights(result)
    if result.scores:
        figures["scores"] = "\n".join(_describe_scores(result))
    if unused := sorted({*result.standbys} - {takeover.agent for takeover in result.takeovers}):
        figures["standbys"] = (
            f"unused for {', '.join(unused)}; a takeover needs a dead host and due work"
        )
    if result.omissions:
        omitted = format_count(len(result.omissions), "part")
        figures["left out"] = f"{omitted} of the real setup; see the warnings"
    return figures


def _describe_insights(result: SimulationResult) -> str:
    text = f"{len(result.insights)} shared"
    if len(result.levels) > 1:
        roots = set(result.levels[0].clusters)
        complete = sum(not roots.isdisjoint(entry.reached_s) for entry in result.insights)
        text += f", of which {complete} reached a root"
    elif len(result.clusters) > 1:
        complete = sum(len(entry.reached_s) == len(result.clusters) for entry in result.insights)
        text += f", of which {complete} reached every cluster"
    return text


def _describe_scores(result: SimulationResult) -> Iterator[str]:
    """Yield a line for each of the authors with the lowest scores, and one for the others."""
    for entry in result.scores[:MAX_SCORES]:
        line = f"{_format_range([entry])} {entry.author}"
        if len(entry.clusters) > 1:
            line += f", rated in {len(entry.clusters)} clusters"
        elif len(result.clusters) > 1:
            line += f", rated in {entry.clusters[0]}"
        yield line
    if others := result.scores[MAX_SCORES:]:
        yield f"{_format_range(others)} for {format_count(len(others), 'more author')}"


def _format_range(scores: Sequence[AuthorScore]) -> str:
    lowest = f"{min(entry.lowest for entry in scores):.2f}"
    highest = f"{max(entry.highest for entry in scores):.2f}"
    return lowest if lowest == highest else f"{lowest} to {highest}"


def describe_costs(
    result: SimulationResult, series: SimulationSeries | None
) -> Iterator[tuple[str, str]]:
    """Yield a label and a text for the cost of each engine that ran, and for an early end."""
    if result.costs:
        runs = series.runs if series else [result]
        has_unknown = any(entry.charge_usd for run in runs for entry in run.costs)
        total = format_known_cost(SimulationSeries(runs).total_cost_usd, has_unknown)
        yield "cost", f"{total} in {len(runs)} runs" if len(runs) > 1 else total
    for entry in result.costs:
        cost = format_known_cost(entry.cost_usd, entry.charge_usd > 0)
        turns = format_count(entry.turns, "turn")
        yield "engine", f"{entry.agent} on {' or '.join(entry.engines)}: {turns}, cost {cost}"
    if result.stopped_at_s is not None:
        yield "stopped", f"at {format_time(result.stopped_at_s)}, before the end"


def describe_takeovers(result: SimulationResult) -> Iterator[tuple[str, str]]:
    """Yield a label and a text with several lines for each of the first takeovers."""
    for takeover in result.takeovers[:MAX_TAKEOVERS]:
        event = f"{takeover.agent} at {format_time(takeover.time_s)}, by {takeover.new_host}"
        yield "takeover", "\n".join([event, *explain_takeover(takeover)])
    if remainder := len(result.takeovers[MAX_TAKEOVERS:]):
        yield "takeover", f"the report has {remainder} more"


def explain_takeover(takeover: SimulatedTakeover) -> Iterator[str]:
    """Yield a line for a takeover's cause, its approval, its held calls and the step down."""
    yield f"{takeover.old_host} was declared dead at {format_time(takeover.declared_dead_s)}"
    yield f"{'approved' if takeover.is_asked else 'unasked'}: {takeover.reason}"
    if outcomes := Counter(call.outcome for call in takeover.held_calls):
        counts = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.items())
        yield f"{format_count(outcomes.total(), 'call')} waited for the owner: {counts}"
    if takeover.stepped_down_s is None:
        yield f"{takeover.old_host} has not stepped down"
    else:
        yield f"{takeover.old_host} stepped down at {format_time(takeover.stepped_down_s)}"


def describe_levels(result: SimulationResult) -> dict[str, str]:
    """Return the mean load of a member at each level by label, or nothing without a hierarchy."""
    return {
        f"level {entry.level}": (
            f"{format_count(len(entry.clusters), 'cluster')}; per member "
            f"{entry.load.ticks:,.0f} ticks, {entry.load.items:,.0f} items, "
            f"{entry.load.stored_bytes / 1e6:.1f} MB"
        )
        for entry in result.levels
        if len(result.levels) > 1
    }


def check_writable(path: Path) -> None:
    """Raise `UsageError` before a long run if its report cannot be created at a path."""
    if not os.access(path.parent, os.W_OK):
        raise UsageError(f"cannot write a report to {path.parent}", "run it in another directory")


def write_report(
    result: SimulationResult, title: str, path: Path, series: SimulationSeries | None = None
) -> None:
    """Write the page with a title to a path, and the JSON next to it, with the rates of any series.

    Raises:
        UsageError: A file cannot be written.
    """
    from jinja2 import Environment, StrictUndefined  # It is slow to import.

    environment = Environment(autoescape=True, undefined=StrictUndefined, trim_blocks=True)
    environment.filters["time"] = format_time
    environment.filters["explain"] = explain_takeover
    source = files("peer.simulation").joinpath("report.html").read_text(encoding="utf-8")
    failures: dict[str, list[SimulatedTurn]] = defaultdict(list)
    for turn in result.failed_turns:
        failures[turn.error].append(turn)
    page = environment.from_string(source).render(
        title=title,
        description=describe_run(result),
        summary=summarize(result),
        costs=describe_costs(result, series),
        result=result,
        series=series,
        failures=sorted(failures.values(), key=len, reverse=True),
        plots=[plot for plot in _build_plots(result) if plot.bars or plot.lines],
        bar_width=100 / _COLUMNS,
        max_rows=MAX_ROWS,
        json_name=path.with_suffix(".json").name,
    )
    document = result.to_json() | (series.to_json() if series else {})
    try:
        path.write_text(page, encoding="utf-8", errors="replace")
        path.with_suffix(".json").write_text(json.dumps(document), encoding="utf-8")
    except OSError as error:
        raise UsageError(
            f"cannot write {error.filename or path} ({error.strerror})",
            "run it in another directory",
        ) from error


def _build_plots(result: SimulationResult) -> list[Plot]:
    unanswered_ids = {question.id for question in result.unanswered_questions}
    turns = {
        outcome: [turn.time_s for turn in result.turns if turn.outcome == outcome]
        for outcome in ("done", "failed")
    }
    messages = {
        "messages": [sent.time_s for sent in result.messages if sent.id not in unanswered_ids],
        "unanswered questions": [sent.time_s for sent in result.unanswered_questions],
    }
    return [
        _plot_counts("Turns", turns, result.duration_s),
        _plot_counts("Messages", messages, result.duration_s),
        _plot_load(result, "Items per member", lambda load: load.items),
        _plot_load(result, "Ticks per member", lambda load: load.ticks),
        _plot_load(result, "Storage per member, in MB", lambda load: load.stored_bytes / 1e6),
        _plot_spread(result),
        _plot_reputations(result),
    ]


def _plot_counts(subject: str, times_s: Mapping[str, Sequence[int]], duration_s: int) -> Plot:
    """Return a stacked histogram, given the times of each series."""
    counts = {
        label: Counter(min(time_s * _COLUMNS // duration_s, _COLUMNS - 1) for time_s in times)
        for label, times in times_s.items()
    }
    maximum = _round_up(max(sum(counts.values(), Counter[int]()).values(), default=0))
    tops: Counter[int] = Counter()
    bars = []
    for series, (label, columns) in enumerate(counts.items()):
        for column, count in columns.items():
            tops[column] += count
            x, y = 100 * column / _COLUMNS, 100 - 100 * tops[column] / maximum
            title = f"{count} {label} from {format_time(column * duration_s / _COLUMNS)}"
            bars.append(Bar(series, x, y, 100 * count / maximum, title))
    return Plot(f"{subject} per {format_time(duration_s / _COLUMNS)}", [*counts], maximum, bars)


def _plot_load(
    result: SimulationResult, title: str, get_value: Callable[[SimulatedLoad], float]
) -> Plot:
    """Return one measure of each level's load over time. It is empty without a hierarchy."""
    series = {
        f"level {entry.level}": [(load.time_s, get_value(load)) for load in entry.history["all"]]
        for entry in result.levels
        if len(result.levels) > 1
    }
    return _plot_series(title, series, result.duration_s)


def _plot_spread(result: SimulationResult) -> Plot:
    """Return the number of insights over time in each cluster, or in a level's average one."""
    title = "Insights in each cluster"
    groups: dict[str, Sequence[str]] = {name: [name] for name in result.clusters}
    if len(result.levels) > 1:
        title = "Insights per cluster"
        groups = {f"level {entry.level}": entry.clusters for entry in result.levels}
    times_s = defaultdict(list)
    for insight in result.insights:
        for cluster, time_s in insight.reached_s.items():
            times_s[cluster].append(time_s)
    series = {}
    for label, clusters in groups.items() if result.insights else ():
        arrivals = Counter(time_s for cluster in clusters for time_s in times_s[cluster])
        samples, total = [(0, 0.0)], 0
        for time_s, count in sorted(arrivals.items()):
            samples += [(time_s, value / len(clusters)) for value in (total, total + count)]
            total += count
        series[label] = [*samples, (result.duration_s, total / len(clusters))]
    return _plot_series(title, series, result.duration_s)


def _plot_series(
    title: str, series: Mapping[str, Sequence[tuple[int, float]]], duration_s: int
) -> Plot:
    """Return a line for each label, given its times in seconds and its values."""
    maximum = _round_up(max((value for line in series.values() for _, value in line), default=0))
    is_named = len(series) <= _COLOURS
    lines = [
        Line(
            index if is_named else 0,
            _format_points(samples, duration_s, maximum),
            f"{label}: {round(samples[-1][1], 1):g}",
        )
        for index, (label, samples) in enumerate(series.items())
    ]
    legend = [line.title for line in lines] if is_named else ["point at a line for its name"]
    return Plot(title, legend, maximum, lines=lines)


def _plot_reputations(result: SimulationResult) -> Plot:
    """Return the history of the reputations that end lowest and highest."""
    ranked = sorted(result.reputations, key=lambda entry: entry.score)
    title = "Reputation of each author in each cluster"
    if len(ranked) > MAX_LINES:
        title = f"The {MAX_LINES // 2} lowest and highest of {len(ranked)} reputations"
        del ranked[MAX_LINES // 2 : -MAX_LINES // 2]
    lines = [
        Line(
            int(entry.score < _LOW_SCORE),
            _format_points(entry.history, result.duration_s, 1),
            f"{entry.author} in {entry.cluster}: {entry.score:.2f}",
        )
        for entry in ranked
    ]
    return Plot(title, [f"ends at {_LOW_SCORE} or more", "ends lower"], 1, lines=lines)


def _round_up(count: float) -> int:
    """Return an even number for the top of an axis, whose middle is also labelled."""
    return 2 * max(ceil(count / 2), 1)


def _format_points(samples: Iterable[tuple[int, float]], duration_s: int, maximum: int) -> str:
    return " ".join(
        f"{100 * time_s / duration_s:.2f},{100 - 100 * value / maximum:.2f}"
        for time_s, value in samples
    )
