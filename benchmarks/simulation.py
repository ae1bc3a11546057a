"""Speed of the simulator relative to version 0.2.0, and the memory used by 1,000 simulated peers.

Version 0.2.0 is extracted from the git history. Both versions simulate the same scenario in
alternating processes, and their CPU times are compared, so the machine matters little.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.measure import Trial, compare, print_verdict
from tests.support import previous_release

ROUNDS = 5
WARM_ROUNDS = 3  # Enough for all peers to discover each other.
TIMED_ROUNDS = 6
PEERS = 50
MANY_PEERS = 1_000
MAX_MEMORY_MIB = 1_024
MIN_SPEED_RATIO = 0.8
BASELINE = previous_release.VERSION
CURRENT = "this version"
REPOSITORY = Path(__file__).resolve().parents[1]
TARGETS = (
    f"{PEERS} peers, idle and with traffic: at least {MIN_SPEED_RATIO} of the speed of {BASELINE}",
    f"{MANY_PEERS:,} peers in at most {MAX_MEMORY_MIB} MiB",
)
WORKLOADS = {
    "idle": "",
    "notes and insights": "[traffic]\nnote = 30\ninsight = 5\n",
    "notes, insights and questions": "[traffic]\nnote = 30\nquestion = 5\ninsight = 5\n",
}

_PROGRAM = """
import resource, sys, time
from peer.simulation.plan import Plan
from peer.simulation.run import {run_function} as run
from peer.simulation.scenario import {parse_function} as parse
run(Plan(parse(sys.argv[1], "benchmark"), 1), lambda *_: print(time.process_time()))
print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
"""


class _Version(NamedTuple):
    """A source tree, and its names for the functions that parse and run a scenario."""

    folder: Path
    parse_function: str = "parse_scenario"
    run_function: str = "run_simulation"


def run(rounds: int) -> None:
    """Print the relative speed and the memory use."""
    compare_speed(rounds)
    _, mib = _simulate(_Version(REPOSITORY), MANY_PEERS, WARM_ROUNDS, "")
    bound = f"at most {MAX_MEMORY_MIB} MiB"
    print_verdict(f"{MANY_PEERS:,} peers", bound, f"{mib:,.0f} MiB", mib <= MAX_MEMORY_MIB)


def compare_speed(rounds: int) -> None:
    """Print the speed of each workload as a ratio to the baseline version."""
    with tempfile.TemporaryDirectory() as folder:
        if not previous_release.extract_packages(Path(folder)):
            print(f"speed not measured: git cannot find {BASELINE}; run this in a full clone")
            return
        versions = {BASELINE: _Version(Path(folder), "parse", "run"), CURRENT: _Version(REPOSITORY)}
        for workload, traffic in WORKLOADS.items():
            trials: dict[str, Trial] = {
                name: partial(_measure_rounds, version, traffic)
                for name, version in versions.items()
            }
            title = f"CPU time for {PEERS * TIMED_ROUNDS} ticks of {PEERS} peers, {workload}"
            medians = compare(title, BASELINE, trials, [], rounds)
            ratio = medians[BASELINE] / medians[CURRENT]
            print_verdict(
                f"speed ÷ {BASELINE}",
                f"at least {MIN_SPEED_RATIO}",
                f"{ratio:.2f}",
                ratio >= MIN_SPEED_RATIO,
            )


def _measure_rounds(version: _Version, traffic: str) -> float:
    """Return the CPU time of the rounds after the warm-up, in seconds."""
    end_times, _ = _simulate(version, PEERS, WARM_ROUNDS + TIMED_ROUNDS, traffic)
    return end_times[-1] - end_times[WARM_ROUNDS - 1]


def _simulate(
    version: _Version, peers: int, rounds: int, traffic: str
) -> tuple[list[float], float]:
    """Simulate a cluster in a new process.

    Returns:
        The CPU time in seconds at the end of each round, and the peak memory in MiB.

    Raises:
        RuntimeError: A violation ended the run early.
    """
    scenario = (
        f'description = "A benchmark."\npeers = {peers}\nticks = {rounds}\nquiet = 0\n{traffic}'
    )
    process = subprocess.run(
        [sys.executable, "-c", _PROGRAM.format_map(version._asdict()), scenario],
        cwd=version.folder,
        env={**os.environ, "PYTHONPATH": str(version.folder)},
        stdout=subprocess.PIPE,
        check=True,
    )
    *end_times, peak_kib = map(float, process.stdout.split())
    if len(end_times) != rounds:
        raise RuntimeError(f"the simulation ended after {len(end_times)} of {rounds} rounds")
    return end_times, peak_kib / 1024
