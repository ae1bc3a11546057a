"""Timing and reporting helpers shared by all benchmarks.

Candidates are interleaved (A B C A B C …), so that background noise affects them equally. Pending
disk writes are flushed before each trial, the first round is an uncounted warm-up, and only medians
from the same run are compared.
"""

from __future__ import annotations

import gc
import os
import time
from collections.abc import Callable, Mapping, Sequence
from statistics import median
from typing import NamedTuple

# A trial does its own setup and cleanup and returns the measured time in seconds.
Trial = Callable[[], float]


class Target(NamedTuple):
    """A lower or upper bound on the ratio between a row's time and the baseline's."""

    row: str
    at_least: float | None = None
    at_most: float | None = None

    def is_met(self, ratio: float) -> bool:
        """Return whether a measured ratio is within the bound."""
        low = self.at_least
        high = self.at_most
        return (low is None or ratio >= low) and (high is None or ratio <= high)

    def format_bound(self) -> str:
        """Format the bound for display."""
        if self.at_least is not None:
            return f"at least {self.at_least:g} ×"
        return f"at most {self.at_most:g} ×"


def measure(work: Callable[[], object]) -> float:
    """Collect garbage, then return the time that `work` takes, in seconds."""
    gc.collect()
    start = time.perf_counter()
    work()
    return time.perf_counter() - start


def compare(
    title: str, baseline: str, trials: Mapping[str, Trial], targets: Sequence[Target], rounds: int
) -> dict[str, float]:
    """Run the trials in interleaved rounds, then print a table and the verdict for each target.

    Args:
        title: The heading of the table.
        baseline: The row by whose median the other medians are divided.
        trials: The trial for each row name.
        targets: Bounds on the resulting ratios.
        rounds: The number of rounds, excluding the warm-up.

    Returns:
        The median time of each row, in seconds.
    """
    times: dict[str, list[float]] = {name: [] for name in trials}
    for number in range(rounds + 1):
        for name, trial in trials.items():
            _flush_disk_writes()
            seconds = trial()
            if number:
                times[name].append(seconds)
    print(f"\n{title} ({rounds} rounds)\n")
    width = max(map(len, trials))
    print(f"  {'':{width}}  {'median':>10}  {'fastest':>10}  {'slowest':>10}  ÷ {baseline}")
    medians = {name: median(samples) for name, samples in times.items()}
    for name, samples in times.items():
        cells = "  ".join(
            f"{format_seconds(value):>10}" for value in (medians[name], min(samples), max(samples))
        )
        ratio_text = "" if name == baseline else f"  {medians[name] / medians[baseline]:.2f} ×"
        print(f"  {name:{width}}  {cells}{ratio_text}")
    print()
    for target in targets:
        label = f"{target.row} ÷ {baseline}"
        if target.row not in medians:
            print(f"  target: {label} {target.format_bound()}; not measured")
            continue
        measured_ratio = medians[target.row] / medians[baseline]
        print_verdict(
            label, target.format_bound(), f"{measured_ratio:.2f} ×", target.is_met(measured_ratio)
        )
    return medians


def _flush_disk_writes() -> None:
    """Flush pending disk writes, if the platform supports it."""
    if hasattr(os, "sync"):
        os.sync()


def print_verdict(label: str, bound: str, measured: str, met: bool) -> None:
    """Print a target, the measured value and whether the target was met."""
    print(f"  target: {label} {bound}; measured {measured}: {'met' if met else 'MISSED'}")


def format_seconds(seconds: float) -> str:
    """Format a duration in µs, ms or s."""
    if seconds < 0.001:
        return f"{seconds * 1e6:.0f} µs"
    return f"{seconds * 1e3:.1f} ms" if seconds < 1 else f"{seconds:.2f} s"
