"""`peer simulate`: a network of simulated peers, with faults. Needs no home, network or extra.

`peer simulate levels` reckons with networks that are too large to be played.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.cli.progress import Progress
from peer.formatting import output
from peer.storage.paths import expand_user_path
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import UsageError

if TYPE_CHECKING:
    from peer.simulation.plan import Plan
    from peer.simulation.results import RoundStats, RunResult, Violation

DEFAULT_SCENARIO = "five-at-home"
DEFAULT_SEED = 1  # whoever names none plays the same story as everybody else
DEFAULT_RATE_PERMILLE = 10
MAX_SEED = 2**53 - 1  # as any number on the wire, so that every JSON reader keeps it
MAX_SYMPTOMS = 3


class _SimulateGroup(click.Group):
    """A scenario alone is short for the command `run` with it."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """As any group, but who names no command means `run`."""
        named = args[:1] in (["-h"], ["--help"]) or not self.commands.keys().isdisjoint(args)
        return super().parse_args(ctx, args if named else ["run", *args])


@click.group(
    cls=_SimulateGroup,
    epilog=output.format_examples(
        "peer simulate", "peer simulate flaky-drive --seed 7", "peer simulate levels --peers 1e10"
    ),
)
@common_options
def command(invocation: Invocation) -> None:
    """Play a network of peers with faults, or see how far a claim goes in one of any size.

    Without a command it plays: a scenario alone is short for `peer simulate run` with it.
    """


@command.command(
    epilog=output.format_examples(
        "peer simulate",
        "peer simulate run flaky-drive --seed 7",
        "peer simulate --peers 7 --ticks 100 --faults kill=20,deleted,torn",
        "peer simulate my-office.toml --plot office.png",
        "peer simulate --list",
    ),
)
@click.argument("scenario", default=DEFAULT_SCENARIO)
@click.option("--peers", type=int, metavar="N", help="How many peers  [as the scenario says]")
@click.option(
    "--ticks", type=int, metavar="N", help="Rounds with faults in them  [as the scenario says]"
)
@click.option(
    "--seed", type=int, default=DEFAULT_SEED, metavar="N", help=f"Which story  [{DEFAULT_SEED}]"
)
@click.option(
    "--faults",
    metavar="WORDS",
    help="none, all, or NAME or NAME=RATE with commas: what goes wrong, and how often in a"
    f" thousand ticks of a peer  [{DEFAULT_RATE_PERMILLE}]",
)
@click.option(
    "--plot", metavar="FILE", type=expand_user_path, help="Draw what happened: .png, .svg or .pdf"
)
@click.option("--list", "listed", is_flag=True, help="List scenarios, faults and checkers")
@common_options
def run(
    invocation: Invocation,
    scenario: str,
    peers: int | None,
    ticks: int | None,
    seed: int,
    faults: str | None,
    plot: str | None,
    listed: bool,
) -> None:
    """Play a network of peers, with faults.

    Time, drive and chance are made up; the peers run the very code that runs on machines. Watchers
    from outside check every promise: nothing lost, nothing twice, nobody impersonated. Equal seeds
    give equal runs, to the last byte.

    SCENARIO is a name from --list, or a file of your own that ends in .toml. Exits with 0 where
    every promise was kept, 1 where one was broken.
    """
    if listed:
        _print_catalog(invocation)
        return
    from peer.simulation.plan import Plan
    from peer.simulation.scenario import MAX_PEERS, MAX_ROUNDS, load_scenario

    _check_range("--peers", peers, 1, MAX_PEERS)
    _check_range("--ticks", ticks, 1, MAX_ROUNDS)
    _check_range("--seed", seed, 0, MAX_SEED)
    plan = Plan(load_scenario(scenario), seed, peers=peers, ticks=ticks, **_parse_faults(faults))
    if plot is not None:
        from peer.simulation import plots

        plots.validate_plot_path(plot)
    outcome = run_with_progress(plan)
    value = {**outcome.to_json(), "replay": plan.format_command()}
    output.print_result(invocation, value, lambda: format_outcome(outcome, plan.format_command()))
    if plot is not None:
        plots.plot_result(outcome, plot)
        output.print_note(f"wrote {plot}")
    raise click.exceptions.Exit(0 if outcome.ok else 1)


def _check_range(name: str, value: float | None, minimum: int, maximum: int) -> None:
    if value is not None and not minimum <= value <= maximum:
        raise UsageError(f"{name} is a number from {minimum} to {maximum}, not {value}")


def _print_catalog(invocation: Invocation) -> None:
    from peer.simulation import checkers, faults, scenario

    found = {
        "scenarios": {
            name: scenario.load_scenario(name).about for name in scenario.list_scenarios()
        },
        "faults": {name: faults.describe_fault(name) for name in faults.load_faults()},
        "checkers": {name: checkers.describe_checker(name) for name in checkers.load_checkers()},
    }
    value = {
        part: [{"name": name, "about": about} for name, about in rows.items()]
        for part, rows in found.items()
    }
    widest = max(len(name) for rows in found.values() for name in rows)

    def told() -> Iterator[str]:
        for part, rows in found.items():
            yield output.bold(part)
            for name, about in rows.items():
                yield f"  {name.ljust(widest)}  {about}"

    output.print_result(invocation, value, told)


def _parse_faults(text: str | None) -> dict[str, Any]:
    """What `--faults` changes in a plan: rates in permille, of which the last one wins."""
    from peer.simulation import faults
    from peer.simulation.scenario import MAX_PERMILLE, validate_fault_name

    if text is None:
        return {}
    if text.strip() == "none":  # not even what a scenario has in store for certain
        return {"faults": {}, "only": frozenset()}
    rates: dict[str, int] = {}
    for part in text.split(","):
        name, given, number = part.strip().partition("=")
        rate = int(number) if number.isascii() and number.isdigit() else -1
        rate = rate if given else DEFAULT_RATE_PERMILLE
        if not 0 <= rate <= MAX_PERMILLE:
            raise UsageError(f"--faults {part.strip()[:80]}: a rate is from 0 to {MAX_PERMILLE}")
        names = faults.load_faults() if name == "all" else [validate_fault_name(name, "--faults")]
        rates.update(dict.fromkeys(names, rate))
    return {"faults": rates}


def run_with_progress(plan: Plan) -> RunResult:
    """Play a plan, with progress on a terminal."""
    from peer.simulation import run as simulation

    with Progress() as progress:

        def watch(now: RoundStats, rounds: int) -> None:
            quiet = ", no faults any more" if now.quiet else ""
            progress.update(
                f"{plan.scenario.name}, seed {plan.seed}: round {now.number + 1} of {rounds},"
                f" {output.format_count(now.under_way, 'message')} on the way{quiet}"
            )

        return simulation.run_simulation(plan, watch if progress.enabled else None)


# ------------------------------------------------------------------------- a run for a person


def format_outcome(outcome: RunResult, replay_command: str) -> Iterator[str]:
    """The verdict first, then what struck and what peers made of it, then figures."""
    name = output.sanitize_line(f"{outcome.scenario}, seed {outcome.seed}")
    if outcome.ok:
        yield f"{output.style_success('every promise was kept')}: {name}"
    else:
        yield f"{output.style_error('A PROMISE WAS BROKEN')}: {name}"
    yield from (
        output.style_error(f"  {format_violation(violation)}") for violation in outcome.violations
    )
    rounds = outcome.ticks + outcome.quiet
    yield output.dim(
        f"{output.format_count(len(outcome.names), 'peer')}, {output.format_count(rounds, 'round')} of"
        f" {_format_duration(outcome.every_ms)} ({_format_duration(rounds * outcome.every_ms)}),"
        f" the last {outcome.quiet} without faults"
    )
    if outcome.strikes:
        yield ""
        yield from _format_faults(outcome)
    yield ""
    for what, text in [*_format_statistics(outcome), ("again", replay_command)]:
        yield f"{output.dim(what.ljust(8))}  {text}"


def format_violation(violation: Violation) -> str:
    """What was broken, when, and at whom."""
    who = f", {violation.who}" if violation.who else ""
    return output.sanitize_line(
        f"{violation.checker}, round {violation.round}{who}: {violation.text}"
    )


def _format_faults(outcome: RunResult) -> list[str]:
    struck = Counter(strike.fault for strike in outcome.strikes)
    rows = []
    for fault, times in sorted(struck.items(), key=lambda row: (-row[1], row[0])):
        seen = Counter(outcome.answers.get(fault, {})).most_common()
        texts = [f"{word} {count}" for word, count in seen[:MAX_SYMPTOMS]]
        rows.append((fault, str(times), ", ".join(texts + ["…"] * (len(seen) > MAX_SYMPTOMS))))
    return output.format_table(
        ("FAULT", "STRUCK", "SEEN AT PEERS IN THAT ROUND AND THE NEXT"), rows
    )


def _format_statistics(outcome: RunResult) -> Iterator[tuple[str, str]]:
    if not outcome.rounds:
        return
    last = outcome.rounds[-1]
    waits = outcome.waits
    rest = f"{last.under_way} not processed in the end" if last.under_way else "all processed"
    yield "messages", f"{last.promised} promised, {rest}"
    if waits:
        half = waits[len(waits) // 2]
        most = waits[len(waits) * 95 // 100]
        yield "waits", f"half within {half} rounds, 95 % within {most}, the longest {waits[-1]}"
    if (count := Counter(outcome.totals))["tasks"]:
        lost = f"{count['agents_rounds_double']} of the {count['agents_rounds']} rounds of agents"
        yield "tasks", f"{count['tasks']}; two were at {count['tasks_double']}, which cost {lost}"
    ticks = sum(one.ticks for one in outcome.rounds)
    if ticks:
        calls = sum(one.calls for one in outcome.rounds) / ticks
        read = _format_size(sum(one.read_bytes for one in outcome.rounds) / ticks)
        written = _format_size(sum(one.written_bytes for one in outcome.rounds) / ticks)
        yield "work", f"{ticks} ticks; in each {calls:.3g} calls, {read} read, {written} written"
    files = f"{output.format_count(last.files, 'file')}, {_format_size(last.share_bytes)}"
    yield "drive", f"{files} in the end; in homes {_format_size(last.home_bytes)}"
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


# ------------------------------------------------------------------------- networks of any size


@command.command(
    epilog=output.format_examples(
        "peer simulate levels", "peer simulate levels --peers 1e6 --bridges 5"
    )
)
@click.option("--peers", type=float, default=1e10, metavar="N", help="Up to how many  [1e10]")
@click.option("--bridges", type=int, default=3, metavar="N", help="Bridges of each link  [3]")
@click.option("--seed", type=int, hidden=True)  # whatever simulates takes one; nothing is drawn
@common_options
def levels(invocation: Invocation, peers: float, bridges: int, seed: int | None) -> None:
    """Show how fast a claim spreads in a network of any size.

    Clusters of up to 1,000 are linked by bridges into regions, and these into larger ones. Times
    are ticks from when a claim is published until half of all peers know it, and 99.99 %. Each
    tick of a peer, and of a bridge, reads so much beside what its own cluster publishes.

    Nothing is played: the figures follow from the hops on the way of a claim. Every peer misses a
    fifth of its ticks.
    """
    from peer.simulation.scale_model import MAX_BRIDGES, MAX_PEERS, estimate_spread

    _check_range("--peers", peers, 2, MAX_PEERS)
    _check_range("--bridges", bridges, 1, MAX_BRIDGES)
    sizes = [10**power for power in range(3, 12) if 10**power < peers]
    found = [estimate_spread(size, bridges).to_json() for size in [*sizes, int(peers)]]
    output.print_result(
        invocation, {"bridges": bridges, "networks": found}, lambda: _format_spread_table(found)
    )


def _format_spread_table(networks: list[dict[str, Any]]) -> list[str]:
    header = (
        "PEERS",
        "LEVELS",
        "HALF KNOW",
        "99.99 %",
        "A PEER READS",
        "A BRIDGE",
        "OUT OF REACH WITHOUT 0, 10, 20 % OF BRIDGES",
    )
    rows = [
        (
            f"{one['peers']:,}",
            f"{one['levels']}",
            f"{one['half_ticks']:.1f}",
            f"{one['nearly_all_ticks']:.1f}",
            _format_size(one["peer_bytes"]),
            _format_size(one["bridge_bytes"]) if one["bridge_bytes"] else "",
            ", ".join(f"{100 * share:.2g} %" for share in one["out_of_reach"].values()),
        )
        for one in networks
    ]
    return output.format_table(header, rows)
