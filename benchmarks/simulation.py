"""The cost of traffic in the simulator, and the memory used by 1,000 simulated peers."""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from pathlib import Path

from benchmarks.measure import Trial, compare, print_verdict

ROUNDS = 5
WARM_ROUNDS = 3  # Enough for all peers to discover each other.
TIMED_ROUNDS = 6
PEERS = 50
MANY_PEERS = 1_000
MAX_MEMORY_MIB = 1_024
REPOSITORY = Path(__file__).resolve().parents[1]
TARGETS = (f"{MANY_PEERS:,} peers in at most {MAX_MEMORY_MIB} MiB",)
WORKLOADS = {
    "idle": "",
    "notes and insights": "[traffic]\nnote = 30\ninsight = 5\n",
    "notes, insights and questions": "[traffic]\nnote = 30\nquestion = 5\ninsight = 5\n",
}

_PROGRAM = """
import resource, sys, time
from peer.simulation.plan import Plan
from peer.simulation.run import run_simulation
from peer.simulation.scenario import parse_scenario
plan = Plan(parse_scenario(sys.argv[1], "benchmark"), 1)
run_simulation(plan, lambda *_: print(time.process_time()))
print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
"""


def run(rounds: int) -> None:
    """Print the relative speed and the memory use."""
    compare_speed(rounds)
    _, mib = _simulate(MANY_PEERS, WARM_ROUNDS, "")
    bound = f"at most {MAX_MEMORY_MIB} MiB"
    print_verdict(f"{MANY_PEERS:,} peers", bound, f"{mib:,.0f} MiB", mib <= MAX_MEMORY_MIB)


def compare_speed(rounds: int) -> None:
    """Print the speed of each workload as a ratio to that of an idle cluster."""
    trials: dict[str, Trial] = {
        name: partial(_measure_rounds, traffic) for name, traffic in WORKLOADS.items()
    }
    compare(
        f"CPU time for {PEERS * TIMED_ROUNDS} ticks of {PEERS} peers", "idle", trials, [], rounds
    )


def _measure_rounds(traffic: str) -> float:
    """Return the CPU time of the rounds after the warm-up, in seconds."""
    end_times, _ = _simulate(PEERS, WARM_ROUNDS + TIMED_ROUNDS, traffic)
    return end_times[-1] - end_times[WARM_ROUNDS - 1]


def _simulate(peers: int, rounds: int, traffic: str) -> tuple[list[float], float]:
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
        [sys.executable, "-c", _PROGRAM, scenario],
        cwd=REPOSITORY,
        env={**os.environ, "PYTHONPATH": str(REPOSITORY)},
        stdout=subprocess.PIPE,
        check=True,
    )
    *end_times, peak_kib = map(float, process.stdout.split())
    if len(end_times) != rounds:
        raise RuntimeError(f"the simulation ended after {len(end_times)} of {rounds} rounds")
    return end_times, peak_kib / 1024
