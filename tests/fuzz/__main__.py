"""Run the fuzz campaign: `python -m tests.fuzz [--files N] [--seed S]`.

It prints how many files each mutation changed and how the peers handled them, and exits with 1 on
any failure. `--seed S --files 1` repeats a single case.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter

from tests.fuzz.campaign import VERDICTS, FuzzStats, run_case

FAILURES_SHOWN = 10
MAX_MEMORY_MIB = 400  # Memory use must not grow with the length of the campaign.


def main() -> int:
    """Run cases until the requested number of files have been mutated."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("--files", type=int, default=100_000, help="number of files to mutate")
    parser.add_argument("--seed", type=int, default=1, help="seed of the first case")
    args = parser.parse_args()
    stats = FuzzStats()
    started = time.monotonic()
    seed = args.seed
    initial_mib = read_peak_memory_mib()
    while stats.files < args.files and len(stats.failures) < FAILURES_SHOWN:
        run_case(seed, stats)
        seed += 1
        if sys.stderr.isatty() and not stats.cases % 20:
            print(
                f"\r{stats.files} files, {len(stats.failures)} failures",
                end="",
                file=sys.stderr,
            )
    print("\n".join(format_table(stats)))
    print(
        f"\n{stats.files:,} files mutated in {stats.cases:,} cases (seeds {args.seed} to"
        f" {seed - 1}), {stats.ticks:,} ticks, {time.monotonic() - started:.0f} s;"
        f" peak memory {initial_mib:.0f} → {read_peak_memory_mib():.0f} MiB"
    )
    for case, text in stats.failures:
        print(f"\nFAILED: python -m tests.fuzz --seed {case} --files 1\n{text}")
    print(f"\nfailed cases: {len(stats.failures)}")
    if read_peak_memory_mib() > MAX_MEMORY_MIB:
        print(f"FAILED: used more than {MAX_MEMORY_MIB} MiB of memory")
    return 1 if stats.failures or read_peak_memory_mib() > MAX_MEMORY_MIB else 0


def read_peak_memory_mib() -> float:
    """Return the peak memory use of this process in MiB, or 0 if it is unavailable."""
    try:
        import resource
    except ImportError:
        return 0.0
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def format_table(stats: FuzzStats) -> list[str]:
    """Format the verdict counts per mutation, followed by totals per rule and file kind."""
    verdicts = [*VERDICTS, *sorted(_collect_verdicts(stats) - set(VERDICTS))]
    lines = [f"  {chr(97 + number)}  {verdict}" for number, verdict in enumerate(verdicts)]
    width = max(map(len, stats.outcomes), default=0)
    lines += [
        "",
        f"{'':{width}} " + "".join(f"{chr(97 + number):>8}" for number in range(len(verdicts))),
    ]
    total: Counter[str] = Counter()
    for mutation, counts in sorted(stats.outcomes.items()):
        total.update(counts)
        lines.append(
            f"{mutation:{width}} " + "".join(f"{counts[verdict] or '':>8}" for verdict in verdicts)
        )
    lines.append(f"{'total':{width}} " + "".join(f"{total[verdict]:>8}" for verdict in verdicts))
    rules = ", ".join(f"{rule} {number:,}" for rule, number in stats.rules.most_common())
    kinds = ", ".join(f"{kind} {number:,}" for kind, number in stats.kinds.most_common())
    return [*lines, "", f"rules: {rules}", f"file kinds: {kinds}"]


def _collect_verdicts(stats: FuzzStats) -> set[str]:
    return {verdict for counts in stats.outcomes.values() for verdict in counts}


if __name__ == "__main__":
    sys.exit(main())
