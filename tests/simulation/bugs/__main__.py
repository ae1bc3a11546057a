"""Show which checker catches each planted bug and how many seeds that takes."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from multiprocessing import Pool
from typing import Any

from tests.simulation.bugs import load_bugs
from tests.simulation.bugs.detection import (
    load_saved_runs,
    refresh_saved_run,
    save_run,
    search_seeds,
)


def main(arguments: list[str]) -> int:
    names = [name for name in arguments if name != "--keep"] or list(load_bugs())
    if unknown := sorted(set(names) - set(load_bugs())):
        print(
            f"unknown bug {', '.join(unknown)}; choose from {', '.join(load_bugs())}",
            file=sys.stderr,
        )
        return 2
    with Pool(min(os.cpu_count() or 1, len(names)), maxtasksperchild=4) as pool:
        if "--keep" in arguments:
            return _save_runs(pool.imap_unordered(refresh_saved_run, names))
        missed = 0
        print(f"{'bug':34} {'caught by':14} {'seeds':>5}  violation")
        for name, seeds, violation in pool.imap(search_seeds, names):
            checker, text = (
                ("none", "") if violation is None else (violation.checker, violation.text)
            )
            print(f"{name:34} {checker:14} {seeds:>5}  {text[:100]}", flush=True)
            missed += violation is None
    print(f"{len(names) - missed} of {len(names)} caught")
    return 1 if missed else 0


def _save_runs(results: Iterable[tuple[str, dict[str, Any] | None]]) -> int:
    """Save each run as soon as it is found, so that an interrupted search loses nothing."""
    missing = []
    for name, run in results:
        if run is None:
            missing.append(name)
            continue
        save_run(name, run)
        print(f"{name}: {run['ticks']} rounds of {run['scenario']} {run['seed']}", flush=True)
    print(f"{len(load_saved_runs())} runs saved; not caught: {' '.join(missing) or 'none'}")
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
