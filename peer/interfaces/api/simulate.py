"""The function `simulate`, which gives each simulated turn the same `Peer` as a real one."""

from __future__ import annotations

import os

from peer.interfaces.api.peer import Peer
from peer.simulation.results import SimulationResult
from peer.simulation.run import ProgressCallback, run_scenario
from peer.simulation.scenario import Scenario


def simulate(
    scenario: Scenario | str | os.PathLike[str],
    *,
    seed: int = 1,
    on_progress: ProgressCallback | None = None,
) -> SimulationResult:
    """Run Python agents as real peers on a simulated clock, and return the run's record.

    The functions run in this process, without a sandbox. An exception in one, including
    `SystemExit`, is a failed turn. The peers exist only in memory and in temporary files. During
    the call, the working directory, the `PEER_` variables and the state of `random` belong to the
    simulation, so do not run two in one process at once.

    Args:
        scenario: A scenario, or the path of its TOML file.
        seed: The same scenario and seed give the same result.
        on_progress: Called repeatedly with the completed fraction of the time, from 0 to 1, and the
            number of turns so far.

    Raises:
        UsageError: The scenario is invalid. For a file, the message starts with `FILE:LINE`.
    """
    return run_scenario(scenario, Peer.from_local, seed, on_progress)
