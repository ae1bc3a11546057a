"""Simulated ticks per second on one core, and the memory used by 1,000 simulated peers."""

from __future__ import annotations

import gc
import resource
import subprocess
import sys
import time

from benchmarks.measure import Trial, compare, print_verdict
from peer.simulation import run as simulation
from peer.simulation.plan import Plan
from peer.simulation.results import RoundStats
from peer.simulation.scenario import Scenario, parse_scenario

ROUNDS = 5
WARM_ROUNDS = 3  # Enough for all peers to discover each other.
TIMED_ROUNDS = 6
MIN_IDLE_TICKS_PER_SECOND = 1_000
MIN_BUSY_TICKS_PER_SECOND = 200
PEERS = 50
MANY_PEERS = 1_000
MAX_MEMORY_MIB = 1_024
TARGETS = (
    f"an idle cluster of {PEERS}: at least {MIN_IDLE_TICKS_PER_SECOND:,} ticks per second",
    f"{PEERS} peers with traffic: at least {MIN_BUSY_TICKS_PER_SECOND} ticks per second",
    f"{MANY_PEERS:,} peers in at most {MAX_MEMORY_MIB} MiB",
)
_TRAFFIC = "[traffic]\nnote = 30\nquestion = 5\ninsight = 5\n"


def run(rounds: int) -> None:
    """Print the simulation speed and memory use."""
    idle = _make_scenario(PEERS, "")
    busy = _make_scenario(PEERS, _TRAFFIC)

    def measure_without_cache() -> float:
        before = simulation.MIN_CACHE_ENTRIES, simulation.CACHE_ENTRIES_PER_PEER
        simulation.MIN_CACHE_ENTRIES = 1
        simulation.CACHE_ENTRIES_PER_PEER = 0
        try:
            return _measure_rounds(idle)
        finally:
            simulation.MIN_CACHE_ENTRIES, simulation.CACHE_ENTRIES_PER_PEER = before

    trials: dict[str, Trial] = {
        "idle": lambda: _measure_rounds(idle),
        "idle, no shared verification cache": measure_without_cache,
        "with traffic": lambda: _measure_rounds(busy),
    }
    ticks = PEERS * TIMED_ROUNDS
    medians = compare(f"{ticks} ticks of {PEERS} peers", "idle", trials, [], rounds)
    for row, minimum in (
        ("idle", MIN_IDLE_TICKS_PER_SECOND),
        ("with traffic", MIN_BUSY_TICKS_PER_SECOND),
    ):
        speed = ticks / medians[row]
        print_verdict(
            f"{row}, ticks per second", f"at least {minimum:,}", f"{speed:,.0f}", speed >= minimum
        )
    mib = _measure_memory_mib()
    bound = f"at most {MAX_MEMORY_MIB} MiB"
    measured = f"{mib:,.0f} MiB"
    print_verdict(f"{MANY_PEERS:,} peers", bound, measured, mib <= MAX_MEMORY_MIB)


def _make_scenario(peers: int, traffic: str) -> Scenario:
    rounds = WARM_ROUNDS + TIMED_ROUNDS
    return parse_scenario(
        f'about = "A benchmark."\npeers = {peers}\nticks = {rounds}\nquiet = 0\n{traffic}', "b"
    )


def _measure_rounds(scenario: Scenario) -> float:
    """Return the time of the rounds after the warm-up, in seconds."""
    end_times: list[float] = []
    gc.collect()

    def record_round_end(stats: RoundStats, rounds: int) -> None:
        end_times.append(time.perf_counter())

    simulation.run_simulation(Plan(scenario, 1), record_round_end)
    return end_times[-1] - end_times[WARM_ROUNDS - 1]


def _measure_memory_mib() -> float:
    """Return the peak memory of a process that simulates three ticks of `MANY_PEERS` peers."""
    program = f"from benchmarks.simulation import print_peak_memory as run; run({MANY_PEERS})"
    process = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    return float(process.stdout) / 1024


def print_peak_memory(peers: int) -> None:
    """Simulate the given number of peers and print this process's peak memory in KiB."""
    simulation.run_simulation(Plan(_make_scenario(peers, ""), 1, ticks=3))
    print(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
