"""The function `simulate`, which gives each simulated turn the same `Peer` as a real one."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress

from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import print_note
from peer.interfaces.locator import Locator
from peer.simulation.engines import load_engine_access
from peer.simulation.results import SimulationResult
from peer.simulation.run import ProgressCallback, run_scenario
from peer.simulation.scenario import Scenario
from soma_protocol.errors import NotFoundError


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
    simulation, so do not run two in one process at once.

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
        UsageError: The scenario is invalid. For a file, the message starts with `FILE:LINE`.
            Or the budget is invalid, or an engine, its login or the sandbox is missing.
        HumanNeededError: A turn or a task has given a budget.
        SomaError: The first turn of an engine cannot reach its model.
    """
    access = None
    if budget is not None:
        access = load_engine_access(budget, _find_user_folder(), on_notice or print_note)
    return run_scenario(scenario, Peer.from_local, seed, on_progress, access)


def _find_user_folder() -> str | None:
    """Return the directory of the user's peer, or None if none is named and none is set up."""
    locator = Locator(environment=os.environ)
    with suppress(*(() if locator.name else (NotFoundError,))):
        return locator.identity()[0]
    return None
