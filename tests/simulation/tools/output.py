"""Show the progress and the outcome of a run of the fault simulator."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peer.home.text import format_count
from peer.interfaces.formatting import output
from soma_protocol import DAY_MS, HOUR_MS
from tests.simulation.simulator import checkers, faults, scenario
from tests.simulation.simulator.results import RunResult, Violation


def describe(definition: object) -> str:
    """Return the first line of the docstring of a fault or a checker."""
    return (definition.__doc__ or "").partition("\n")[0]


def format_catalog() -> Iterator[str]:
    """Yield the available scenarios, faults and checkers."""
    catalog = {
        "scenarios": {
            name: scenario.load_scenario(name).description for name in scenario.list_scenarios()
        }
        | {"standbys": "An agent moves between two machines that die, sleep and are cut off."},
        "faults": {name: describe(fault) for name, fault in faults.load_faults().items()},
        "checkers": {name: describe(checker) for name, checker in checkers.load_checkers().items()},
    }
    name_width = max(len(name) for rows in catalog.values() for name in rows)
    for section, rows in catalog.items():
        yield output.bold(section)
        for name, about in rows.items():
            yield f"  {name.ljust(name_width)}  {about}"


def format_outcome(outcome: RunResult, replay_command: str) -> Iterator[str]:
    """Yield a simulation's verdict, injected faults, statistics and replay command."""
    name = output.sanitize_line(f"{outcome.scenario}, seed {outcome.seed}")
    if outcome.ok:
        yield f"{output.style_success('every guarantee held')}: {name}"
    else:
        yield f"{output.style_error('A GUARANTEE WAS VIOLATED')}: {name}"
    yield from (
        output.style_error(f"  {format_violation(violation)}") for violation in outcome.violations
    )
    rounds = outcome.ticks + outcome.quiet
    yield output.dim(
        f"{format_count(len(outcome.names), 'peer')}, {format_count(rounds, 'round')} of"
        f" {_format_duration(outcome.every_ms)} ({_format_duration(rounds * outcome.every_ms)}),"
        f" the last {outcome.quiet} without faults"
    )
    if outcome.injected_faults:
        yield ""
        yield from _format_faults(outcome)
    yield ""
    for label, text in [*_format_statistics(outcome), ("replay", replay_command)]:
        yield f"{output.dim(label.ljust(8))}  {text}"


def format_violation(violation: Violation) -> str:
    """Format an invariant violation as one line with its checker, round and peer."""
    peer = f", {violation.peer}" if violation.peer else ""
    return output.sanitize_line(
        f"{violation.checker}, round {violation.round}{peer}: {violation.text}"
    )


def _format_faults(outcome: RunResult) -> list[str]:
    """Format a table of the injected faults."""
    counts = Counter(injection.fault for injection in outcome.injected_faults)
    rows = [(fault, str(times)) for fault, times in counts.most_common()]
    return output.format_table(("FAULT", "INJECTED"), rows)


def _format_statistics(outcome: RunResult) -> Iterator[tuple[str, str]]:
    """Yield labelled statistics on events and storage."""
    if not outcome.rounds:
        return
    last = outcome.rounds[-1]
    yield "events", ", ".join(f"{name} {count}" for name, count in sorted(outcome.totals.items()))
    files = f"{format_count(last.files, 'file')}, {_format_size(last.share_bytes)}"
    yield "drive", f"{files} at the end; {_format_size(last.home_bytes)} in homes"
    yield "digest", outcome.digest[:16]


def _format_size(size_bytes: float) -> str:
    for unit in ("bytes", "kB", "MB"):
        if size_bytes < 1000:
            return f"{size_bytes:.3g} {unit}"
        size_bytes /= 1000
    return f"{size_bytes:.3g} GB"


def _format_duration(duration_ms: int) -> str:
    for unit, size in (("days", DAY_MS), ("hours", HOUR_MS), ("minutes", 60_000)):
        if duration_ms >= 2 * size:
            return f"{duration_ms / size:.3g} {unit}"
    return f"{duration_ms / 1000:.3g} s"
