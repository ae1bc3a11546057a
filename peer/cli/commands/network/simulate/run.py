"""`peer network simulate`: run a simulated network with injected faults.

It needs no home, network or extra. The subcommands for gossip are in `scale`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

import click

from peer.cli.arguments import parse_path
from peer.cli.commands.network.simulate import group
from peer.cli.commands.network.simulate.scale import check_range
from peer.cli.invocation import Invocation
from peer.cli.progress import Progress
from peer.core.text import format_count
from peer.formatting import output
from peer.simulation import checkers, faults, plots, scenario
from peer.simulation import run as simulation
from peer.simulation.plan import MAX_PEERS, Plan
from peer.simulation.results import RoundStats, RunResult, Violation
from peer.simulation.scenario import MAX_PERMILLE, MAX_ROUNDS, load_scenario, validate_fault_name
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import UsageError

DEFAULT_SCENARIO = "five-at-home"
DEFAULT_SEED = 1  # A fixed default gives every user the same run.
DEFAULT_RATE_PERMILLE = 10
MAX_SEED = 2**53 - 1  # The largest integer that every JSON parser preserves.
MAX_SYMPTOMS = 3


@group.command(
    "run",
    examples=[
        "peer network simulate",
        "peer network simulate run flaky-drive --seed 7",
        "peer network simulate --peers 7 --ticks 100 --faults kill=20,deleted,torn",
        "peer network simulate my-office.toml --plot office.png",
        "peer network simulate --list",
    ],
)
@click.argument("scenario", default=DEFAULT_SCENARIO)
@click.option("--peers", type=int, metavar="N", help="Number of peers  [from the scenario]")
@click.option("--ticks", type=int, metavar="N", help="Rounds with faults  [from the scenario]")
@click.option(
    "--seed",
    type=int,
    default=DEFAULT_SEED,
    metavar="N",
    help=f"Random seed  [default: {DEFAULT_SEED}]",
)
@click.option(
    "--faults",
    metavar="LIST",
    help=(
        "Faults to inject: none, all, or comma-separated NAME or NAME=RATE, per 1,000 ticks of a "
        f"peer  [default rate: {DEFAULT_RATE_PERMILLE}]"
    ),
)
@click.option(
    "--plot",
    metavar="FILE",
    type=parse_path,
    help="Save a plot of the run: .png, .svg or .pdf",
)
@click.option("--list", "list_catalog", is_flag=True, help="List scenarios, faults and checkers")
def run_scenario(
    invocation: Invocation,
    scenario: str,
    peers: int | None,
    ticks: int | None,
    seed: int,
    faults: str | None,
    plot: str | None,
    list_catalog: bool,
) -> None:
    """Simulate a network of peers with injected faults.

    The peers run the production code against a simulated clock, drive and random number generator.
    Independent checkers verify every guarantee: nothing is lost, duplicated or forged. The same
    seed always gives an identical run.

    SCENARIO is a name from --list or a .toml file of your own. Exits with 0 if every guarantee held
    and with 1 if one was violated.
    """
    if list_catalog:
        _print_catalog(invocation)
        return

    check_range("--peers", peers, 1, MAX_PEERS)
    check_range("--ticks", ticks, 1, MAX_ROUNDS)
    check_range("--seed", seed, 0, MAX_SEED)
    plan = Plan(load_scenario(scenario), seed, peers=peers, ticks=ticks, **_parse_faults(faults))
    if plot is not None:
        plots.validate_plot_path(plot)
    outcome = run_with_progress(plan)
    value = {**outcome.to_json(), "replay": plan.format_command()}
    output.print_result(invocation, value, lambda: format_outcome(outcome, plan.format_command()))
    if plot is not None:
        plots.plot_result(outcome, plot)
        output.print_note(f"wrote {plot}")
    raise click.exceptions.Exit(0 if outcome.ok else 1)


def _print_catalog(invocation: Invocation) -> None:
    """Print the available scenarios, faults and checkers."""
    catalog = {
        "scenarios": {
            name: scenario.load_scenario(name).description for name in scenario.list_scenarios()
        },
        "faults": {name: faults.describe_fault(name) for name in faults.load_faults()},
        "checkers": {name: checkers.describe_checker(name) for name in checkers.load_checkers()},
    }
    value = {
        section: [{"name": name, "description": about} for name, about in rows.items()]
        for section, rows in catalog.items()
    }
    name_width = max(len(name) for rows in catalog.values() for name in rows)

    def format_catalog() -> Iterator[str]:
        for section, rows in catalog.items():
            yield output.bold(section)
            for name, about in rows.items():
                yield f"  {name.ljust(name_width)}  {about}"

    output.print_result(invocation, value, format_catalog)


def _parse_faults(text: str | None) -> dict[str, Any]:
    """Convert `--faults` to `Plan` arguments. Rates are per mille, and the last one wins."""
    if text is None:
        return {}
    if text.strip() == "none":  # This also disables the scenario's scripted faults.
        return {"faults": {}, "only": frozenset()}
    rates: dict[str, int] = {}
    for part in text.split(","):
        name, has_rate, number = part.strip().partition("=")
        rate = int(number) if number.isascii() and number.isdigit() else -1
        rate = rate if has_rate else DEFAULT_RATE_PERMILLE
        if not 0 <= rate <= MAX_PERMILLE:
            raise UsageError(
                f"--faults {part.strip()[:80]}: the rate must be from 0 to {MAX_PERMILLE}"
            )
        names = faults.load_faults() if name == "all" else [validate_fault_name(name, "--faults")]
        rates.update(dict.fromkeys(names, rate))
    return {"faults": rates}


def run_with_progress(plan: Plan) -> RunResult:
    """Run a simulation plan, showing a progress line at a terminal."""
    with Progress() as progress:

        def show_round(stats: RoundStats, rounds: int) -> None:
            quiet = ", faults stopped" if stats.quiet else ""
            progress.update(
                f"{plan.scenario.name}, seed {plan.seed}: round {stats.number + 1} of {rounds},"
                f" {format_count(stats.in_flight, 'message')} in flight{quiet}"
            )

        return simulation.run_simulation(plan, show_round if progress.enabled else None)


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
    """Format a table of the injected faults and the symptoms that peers reported."""
    counts = Counter(injection.fault for injection in outcome.injected_faults)
    rows = []
    for fault, times in sorted(counts.items(), key=lambda row: (-row[1], row[0])):
        symptoms = Counter(outcome.reactions.get(fault, {})).most_common()
        texts = [f"{symptom} {count}" for symptom, count in symptoms[:MAX_SYMPTOMS]]
        rows.append((fault, str(times), ", ".join(texts + ["…"] * (len(symptoms) > MAX_SYMPTOMS))))
    return output.format_table(("FAULT", "INJECTED", "SYMPTOMS IN THAT ROUND AND THE NEXT"), rows)


def _format_statistics(outcome: RunResult) -> Iterator[tuple[str, str]]:
    """Yield labelled statistics on messages, latency, tasks, I/O and storage."""
    if not outcome.rounds:
        return
    last = outcome.rounds[-1]
    waits = outcome.latencies
    remainder = (
        f"{last.in_flight} still unprocessed when the run ended"
        if last.in_flight
        else "all processed"
    )
    yield "messages", f"{last.promised} sent, {remainder}"
    if waits:
        median = waits[len(waits) // 2]
        p95 = waits[len(waits) * 95 // 100]
        yield "latency", f"in rounds: median {median}, 95th percentile {p95}, maximum {waits[-1]}"
    if (count := Counter(outcome.totals))["tasks"]:
        wasted = f"{count['agents_rounds_double']} of the {count['agents_rounds']} agent rounds"
        yield (
            "tasks",
            f"{count['tasks']}; {count['tasks_double']} ran twice at once, wasting {wasted}",
        )
    if count["merged_commits"]:
        returned = count["conflicts"] + count["failed_checks"]
        yield "merges", f"{count['merged_commits']} commits merged, {returned} results sent back"
    ticks = sum(stats.ticks for stats in outcome.rounds)
    if ticks:
        calls = sum(stats.calls for stats in outcome.rounds) / ticks
        read = _format_size(sum(stats.read_bytes for stats in outcome.rounds) / ticks)
        written = _format_size(sum(stats.written_bytes for stats in outcome.rounds) / ticks)
        yield "work", f"{ticks} ticks; per tick {calls:.3g} calls, {read} read, {written} written"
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
