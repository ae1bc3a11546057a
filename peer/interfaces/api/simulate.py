"""The function `simulate`, which gives each simulated turn the same `Peer` as a real one."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import suppress

from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import print_note
from peer.interfaces.locator import Locator
from peer.simulation.engines import load_engine_access
from peer.simulation.results import SimulationResult, SimulationSeries
from peer.simulation.run import ProgressCallback, run_scenario
from peer.simulation.scenario import Scenario
from soma_protocol.errors import NotFoundError, UsageError


def simulate(
    scenario: Scenario | str | os.PathLike[str],
    *,
    seed: int = 1,
    budget: float | None = None,
    on_notice: Callable[[str], None] | None = None,
    on_progress: ProgressCallback | None = None,
) -> SimulationResult:
    """Run agents as real peers on a simulated clock, and return the run's record.

    The functions run in this process, without a sandbox. An exception in one, including
    `SystemExit`, is a failed turn. The peers exist only in memory and in temporary files. During
    the call, the working directory, the `PEER_` variables and the state of `random` belong to the
    simulation, so do not run two in one process at once. An unmet expectation raises nothing; see
    the result's `unmet_expectations`.

    Args:
        scenario: A scenario, or the path of its TOML file.
        seed: The same scenario and seed give the same result, unless an engine runs.
        budget: The dollars that the real engines of teams may spend in this run. They get the
            engine settings of the user's peer. Without it, no engine runs.
        on_notice: Called before the first turn with each line about what may be spent. By default,
            the lines go to stderr.
        on_progress: Called repeatedly with the completed fraction of the time, from 0 to 1, and the
            number of turns so far.

    Raises:
        UsageError: The scenario is invalid. For a file, the message starts with `FILE, line N`.
            Or the budget is invalid, or an engine, its login or the sandbox is missing.
        HumanNeededError: A turn or a task has given a budget.
        SomaError: The first turn of an engine cannot reach its model.
    """
    series = simulate_seeds(
        scenario, [seed], budget=budget, on_notice=on_notice, on_progress=on_progress
    )
    return series.runs[0]


def simulate_seeds(
    scenario: Scenario | str | os.PathLike[str],
    seeds: Iterable[int],
    *,
    budget: float | None = None,
    on_notice: Callable[[str], None] | None = None,
    on_progress: ProgressCallback | None = None,
) -> SimulationSeries:
    """Run a scenario once for each seed, and return the runs with each expectation's rate.

    A stand-in that is named as `FILE:FUNCTION` is loaded again for each run. One that is given as a
    function keeps its state. A run that stops early is the last one.

    Args:
        scenario: As in `simulate`.
        seeds: The seeds, such as `range(1, 11)`.
        budget: As in `simulate`, for all runs together.
        on_notice: As in `simulate`, before the first run.
        on_progress: As in `simulate`, with the fraction and the turns of all runs together.

    Raises:
        UsageError: There is no seed. The other errors are those of `simulate`.
    """
    if not (chosen := list(seeds)):
        raise UsageError("there is no seed", "give at least one")
    access = None
    if budget is not None:
        access = load_engine_access(budget, _find_user_folder(), on_notice or print_note)
    runs: list[SimulationResult] = []

    def report(fraction: float, turns: int) -> None:
        if on_progress is not None:
            earlier = sum(len(run.turns) for run in runs)
            on_progress((len(runs) + fraction) / len(chosen), earlier + turns)

    for seed in chosen:
        runs.append(run_scenario(scenario, Peer.from_local, seed, report, access))
        if runs[-1].stop_reason:
            break
        if access is not None:
            used_usd = sum(run.used_budget_usd for run in runs)
            access = access._replace(earlier_micro_usd=round(used_usd * 1e6))
    return SimulationSeries(runs, chosen[len(runs) :])


def _find_user_folder() -> str | None:
    """Return the directory of the user's peer, or None if none is named and none is set up."""
    locator = Locator(environment=os.environ)
    with suppress(*(() if locator.name else (NotFoundError,))):
        return locator.identity()[0]
    return None
