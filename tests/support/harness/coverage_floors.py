"""Compare each package's line coverage with its floor. `make coverage` collects the data."""

from __future__ import annotations

import sys
from collections import Counter
from pathlib import Path

from coverage import Coverage

DEFAULT_FLOOR_PERCENT = 75
# These floors are slightly below the measured values. Raise one when its package gains unit tests.
FLOOR_PERCENT = {
    "peer/engines/programs": 65,
    "peer/interfaces/cli": 73,
    "peer/interfaces/demo": 55,
    "peer/interfaces/formatting": 70,
    "peer/knowledge/gossip": 72,
    "peer/coding": 65,
    "peer/engines": 65,
    "peer/extensions": 65,
    "peer/membership": 70,
    "peer/platform": 55,
    "peer/service/scheduling": 65,
    "peer/simulation": 65,
    "peer/extensions/collective/voting": 70,
    "peer/interfaces/web": 65,
    "peer/coding/tasks/worker": 65,
    "protocol": 95,
    "registry": 70,
}


def main() -> int:
    """Print the coverage of each package, and return 1 if any is below its floor."""
    coverage = Coverage()
    coverage.load()
    total: Counter[str] = Counter()
    missed: Counter[str] = Counter()
    for top in ("peer", "protocol", "registry"):
        for file in Path(top).rglob("*.py"):
            _, statements, _, missing, _ = coverage.analysis2(str(file))
            is_in_subpackage = top == "peer" and len(file.parts) > 2
            part = f"peer/{file.parts[1]}" if is_in_subpackage else top
            listed = FLOOR_PERCENT.keys() & {parent.as_posix() for parent in file.parents}
            for package in {top, part, *listed}:
                total[package] += len(statements)
                missed[package] += len(missing)
    exit_code = 0
    for package in sorted(total):
        percent = 100 * (1 - missed[package] / total[package])
        floor = FLOOR_PERCENT.get(package, DEFAULT_FLOOR_PERCENT)
        print(f"{package:36} {percent:5.1f} %  (floor {floor} %){'  TOO LOW' * (percent < floor)}")
        exit_code |= percent < floor
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
