"""Developer tools for running the fault simulator and debugging a failing run.

    python -m tests.simulation run SCENARIO [--seed N] [--peers N] [--ticks N] [--faults LIST]
    python -m tests.simulation list
    python -m tests.simulation soak [--hours H | --seeds N --from SEED] [--scenario NAME]
    python -m tests.simulation replay SEED|FILE [--minimise]

`soak` runs consecutive seeds on all cores and saves the failing ones as files for `replay`. Each
command exits with 1 if an invariant was violated. The scenario `standbys` has only `run` and
`soak`, which use one core and save no files.
"""

from __future__ import annotations

import argparse
import gc
import os
import signal
import sys
from collections.abc import Iterator
from typing import Any

import click

from peer.home.clock import SystemClock
from tests.simulation.simulator.faults import load_faults
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.results import RunResult
from tests.simulation.simulator.run import run_simulation
from tests.simulation.simulator.scenario import load_scenario, validate_fault_name
from tests.simulation.standbys import run as standbys
from tests.simulation.tools import replay
from tests.simulation.tools.campaign import PlanResult, run_campaign
from tests.simulation.tools.minimise import minimise_plan
from tests.simulation.tools.output import (
    format_catalog,
    format_outcome,
)

HOUR_MS = 3_600_000
DEFAULT_SCENARIO = "random-faults"
DEFAULT_SEED = 1
DEFAULT_RATE_PERMILLE = 10


def run_plan(plan: Plan) -> int:
    """Run one plan, print its outcome and return the exit code."""
    result = run_simulation(plan)
    click.echo("\n".join(format_outcome(result, plan.format_command())))
    return int(not result.ok)


def _parse_faults(text: str) -> dict[str, Any]:
    """Convert `--faults` to `Plan` arguments. Rates are per mille, and the last one wins."""
    if text.strip() == "none":  # This also disables the scenario's scripted faults.
        return {"faults": {}, "only": frozenset()}
    rates: dict[str, int] = {}
    for part in text.split(","):
        name, has_rate, number = part.strip().partition("=")
        rate = int(number) if has_rate else DEFAULT_RATE_PERMILLE
        names = load_faults() if name == "all" else [validate_fault_name(name, "--faults")]
        rates.update(dict.fromkeys(names, rate))
    return {"faults": rates}


def run_soak(
    name: str, hours: float, seeds: int | None, first_seed: int | None, workers: int
) -> int:
    """Run seeds until the time or count is reached or the user interrupts; return the exit code.

    Without `first_seed`, it starts from the current time, so the seeds are new.
    """
    clock = SystemClock()
    scenario = load_scenario(name)
    started_ms = clock.monotonic_ms()
    first_seed = clock.wall_ms() if first_seed is None else first_seed
    outcomes: list[bool] = []

    def generate_plans() -> Iterator[Plan]:
        seed = first_seed
        while seeds is None or seed < first_seed + seeds:
            if seeds is None and clock.monotonic_ms() - started_ms >= hours * HOUR_MS:
                return
            yield Plan(scenario, seed)
            seed += 1

    def report_result(result: PlanResult) -> None:
        outcomes.append(result.ok)
        if not result.ok:
            file = replay.save_plan(result.plan, result.violations, result.trace)
            print(f"seed {result.plan.seed}: {result.summary}", flush=True)
            print(f"  python -m tests.simulation replay {file} --minimise", flush=True)
        if len(outcomes) % 100 == 0:
            print(f"{len(outcomes)} seeds, {outcomes.count(False)} failed", file=sys.stderr)

    # Print the summary when a service manager or container stops the run, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run_campaign(generate_plans(), workers, report_result, run_simulation)
    except KeyboardInterrupt:
        print("stopped", file=sys.stderr)
    failed = outcomes.count(False)
    summary = f"{failed} violated an invariant" if failed else "all invariants held"
    print(f"{len(outcomes)} seeds of {name} starting at {first_seed}: {summary}")
    return int(failed > 0)


def run_replay(seed_or_path: str, shrink: bool) -> int:
    """Rerun a seed or a saved plan, optionally minimising it first; return the exit code."""
    plan = (
        Plan(load_scenario(DEFAULT_SCENARIO), int(seed_or_path))
        if seed_or_path.isdigit()
        else replay.load_plan(seed_or_path)
    )
    if shrink:
        plan = minimise_plan(plan, run_simulation, on_progress=_print_progress)
    result = run_simulation(plan)
    replay_command = f"python -m tests.simulation replay {seed_or_path}"
    if shrink and not result.ok:
        file = replay.save_plan(plan, result.violations, suffix="-small")
        replay_command = f"python -m tests.simulation replay {file}"
        descriptions = {fault.key: fault.text for fault in result.injected_faults}
        for key in sorted(plan.only or (), key=lambda key: int(key.split(":")[1])):
            print(f"{key}  {descriptions.get(key, 'reported as not injected')}")
        print(f"messages in {'all' if plan.messages is None else sorted(plan.messages)}")
    # click strips the colours if the output is not a terminal.
    click.echo("\n".join(format_outcome(result, replay_command)))
    return int(not result.ok)


def _print_progress(runs: int, best: RunResult) -> None:
    size = f"{len(best.names)} peers, {len(best.rounds)} rounds, {len(best.injected_faults)} faults"
    print(f"run {runs}: {size}", file=sys.stderr)


def _run_standbys(parser: argparse.ArgumentParser, args: argparse.Namespace) -> int:
    """Run the scenario that has real homes instead of a plan, in this process."""
    gc.set_threshold(100_000, 20, 100)  # As in pytest, since a run allocates much.
    if args.command == "run":
        if args.peers or args.ticks or args.faults:
            parser.error(f"{standbys.SCENARIO} takes only --seed")
        return standbys.print_seeds(range(args.seed, args.seed + 1), shows_events=True)
    if args.seeds is None:
        parser.error(f"{standbys.SCENARIO} needs --seeds")
    first_seed = SystemClock().wall_ms() if args.first is None else args.first
    return standbys.print_seeds(range(first_seed, first_seed + args.seeds), shows_events=False)


def main(arguments: list[str]) -> int:
    """Run a command line and return its exit code."""
    parser = argparse.ArgumentParser(
        "python -m tests.simulation",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    commands = parser.add_subparsers(dest="command", required=True)
    command = commands.add_parser("run")
    command.add_argument("scenario", metavar="SCENARIO")
    command.add_argument("--seed", type=int, default=DEFAULT_SEED)
    command.add_argument("--peers", type=int)
    command.add_argument("--ticks", type=int)
    command.add_argument(
        "--faults", type=_parse_faults, default={}, help="none, or NAME[=PERMILLE],… or all"
    )
    commands.add_parser("list")
    command = commands.add_parser("soak")
    command.add_argument("--hours", type=float, default=1)
    command.add_argument("--seeds", type=int)
    command.add_argument("--from", type=int, dest="first")
    command.add_argument("--scenario", default=DEFAULT_SCENARIO)
    command.add_argument("--workers", type=int, default=os.cpu_count() or 1)
    command = commands.add_parser("replay")
    command.add_argument("target", metavar="SEED|FILE")
    command.add_argument("--minimise", action="store_true")
    args = parser.parse_args(arguments)
    if getattr(args, "scenario", "") == standbys.SCENARIO:
        return _run_standbys(parser, args)
    if args.command == "run":
        scenario = load_scenario(args.scenario)
        return run_plan(
            Plan(scenario, args.seed, peers=args.peers, ticks=args.ticks, **args.faults)
        )
    if args.command == "list":
        click.echo("\n".join(format_catalog()))
        return 0
    if args.command == "soak":
        return run_soak(args.scenario, args.hours, args.seeds, args.first, args.workers)
    return run_replay(args.target, args.minimise)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
