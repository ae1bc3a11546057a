"""Many simulated networks, and what is wrong in one: for developers of this project.

    python -m tests.simulation soak [--hours H | --seeds N --from SEED] [--scenario NAME]
    python -m tests.simulation replay SEED|FILE [--minimise]
    python -m tests.simulation compare SCENARIO SCENARIO [--seed N]

`soak` plays seed after seed on all cores, in any weather or another scenario, and keeps those that
fail as files for `replay`. Each exits with 1 where a promise was broken.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Iterator

import click

from peer.cli.commands.simulate import (
    DEFAULT_SEED,
    format_outcome,
    format_violation,
    run_with_progress,
)
from peer.core.clock import SystemClock
from peer.simulation.plan import Plan
from peer.simulation.results import RunResult
from peer.simulation.run import run_simulation
from peer.simulation.scenario import load_scenario
from tests.simulation import replay
from tests.simulation.campaign import PlanResult, run_campaign
from tests.simulation.compare import summarize_result
from tests.simulation.minimise import minimise_plan

HOUR_MS = 3_600_000
DEFAULT_SCENARIO = "any-weather"


def run_soak(
    name: str, hours: float, seeds: int | None, first_seed: int | None, workers: int
) -> int:
    """Play seeds that nobody has played yet, or those from `first` on; Ctrl-C ends it, too."""
    clock = SystemClock()
    scenario = load_scenario(name)
    began = clock.monotonic_ms()
    first_seed = clock.wall_ms() if first_seed is None else first_seed
    played: list[bool] = []

    def plans() -> Iterator[Plan]:
        seed = first_seed
        while seeds is None or seed < first_seed + seeds:
            if seeds is None and clock.monotonic_ms() - began >= hours * HOUR_MS:
                return
            yield Plan(scenario, seed)
            seed += 1

    def told(done: PlanResult) -> None:
        played.append(done.ok)
        if not done.ok:
            file = replay.save_plan(done.plan, done.violations, done.trace)
            print(f"seed {done.plan.seed}: {done.summary}", flush=True)
            print(f"  python -m tests.simulation replay {file} --minimise", flush=True)
        if len(played) % 100 == 0:
            print(f"{len(played)} seeds, {played.count(False)} failed", file=sys.stderr)

    # Whoever stops a service, or a container, wants to hear what was found, too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run_campaign(plans(), workers, told, run_simulation)
    except KeyboardInterrupt:
        print("stopped", file=sys.stderr)
    failed = played.count(False)
    what = f"{failed} broke a promise" if failed else "every promise was kept"
    print(f"{len(played)} seeds of {name} from {first_seed} on: {what}")
    return int(failed > 0)


def run_replay(seed_or_path: str, shrink: bool) -> int:
    """Play a seed or a kept plan; `smaller`: look for the shortest story that fails the same."""
    plan = (
        Plan(load_scenario(DEFAULT_SCENARIO), int(seed_or_path))
        if seed_or_path.isdigit()
        else replay.load_plan(seed_or_path)
    )
    if shrink:
        plan = minimise_plan(plan, run_simulation, on_progress=_print_progress)
    outcome = run_with_progress(plan)
    again = f"python -m tests.simulation replay {seed_or_path}"
    if shrink and not outcome.ok:
        file = replay.save_plan(plan, outcome.violations, suffix="-small")
        again = f"python -m tests.simulation replay {file}"
        struck = {strike.key: strike.text for strike in outcome.strikes}
        for key in sorted(plan.only or (), key=lambda key: int(key.split(":")[1])):
            print(f"{key}  {struck.get(key, 'could not strike, it says')}")
        print(f"messages in {'all' if plan.messages is None else sorted(plan.messages)}")
    click.echo(
        "\n".join(format_outcome(outcome, again))
    )  # without colours where nobody would see them
    return int(not outcome.ok)


def _print_progress(runs: int, best: RunResult) -> None:
    size = f"{len(best.names)} peers, {len(best.rounds)} rounds, {len(best.strikes)} strikes"
    print(f"run {runs}: {size}", file=sys.stderr)


def run_comparison(names: list[str], seed: int) -> int:
    """Two scenarios with one seed, side by side."""
    outcomes = [run_with_progress(Plan(load_scenario(name), seed)) for name in names]
    left, right = map(summarize_result, outcomes)
    print(f"{'':32}{names[0]:>20}{names[1]:>20}")
    for what, value in left.items():
        print(f"{what:32}{value:>20}{right[what]:>20}")
    broken = [one for outcome in outcomes for one in outcome.violations]
    for violation in broken:
        print(format_violation(violation))
    return int(bool(broken))


def main(arguments: list[str]) -> int:
    """The exit code of a command line."""
    parser = argparse.ArgumentParser(
        "python -m tests.simulation",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    commands = parser.add_subparsers(dest="command", required=True)
    one = commands.add_parser("soak")
    one.add_argument("--hours", type=float, default=1)
    one.add_argument("--seeds", type=int)
    one.add_argument("--from", type=int, dest="first")
    one.add_argument("--scenario", default=DEFAULT_SCENARIO)
    one.add_argument("--workers", type=int, default=os.cpu_count() or 1)
    one = commands.add_parser("replay")
    one.add_argument("what", metavar="SEED|FILE")
    one.add_argument("--minimise", action="store_true")
    one = commands.add_parser("compare")
    one.add_argument("names", metavar="SCENARIO", nargs=2)
    one.add_argument("--seed", type=int, default=DEFAULT_SEED)
    given = parser.parse_args(arguments)
    if given.command == "soak":
        return run_soak(given.scenario, given.hours, given.seeds, given.first, given.workers)
    if given.command == "replay":
        return run_replay(given.what, given.minimise)
    return run_comparison(given.names, given.seed)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
