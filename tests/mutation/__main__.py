"""Show that `make test` notices faults in the code for calls, permissions, journals and causes.

    python -m tests.mutation [--seed N] [--count N] [MODULE…]

`tests.mutation.judge` does the work, in a copy of the repository.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.harness.removal import copy_without


def main(*arguments: str) -> int:
    """Judge a sample of mutants in a copy, and return the exit code."""
    with tempfile.TemporaryDirectory(prefix="mutants-") as folder:
        copy = Path(folder, "repository")
        command = [str(copy_without([], copy)), "-m", "tests.mutation.judge", *arguments]
        return subprocess.run(command, cwd=copy).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
