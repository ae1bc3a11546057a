"""Counts of requests to a file server, read from the client kernel's statistics."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

# The statistics file and line pattern for CIFS (one line per mount) and NFS (one total).
COUNTERS = (("/proc/fs/cifs/Stats", r"^SMBs: (\d+)"), ("/proc/net/rpc/nfs", r"^rpc (\d+)"))

# Limits for one of five peers, regardless of history. On CIFS, opens and closes count too.
LIMITS = {
    "cifs": {"idle tick": 150, "send": 80, "receiving tick": 250},
    "nfs": {"idle tick": 70, "send": 40, "receiving tick": 100},
}


def get_limits() -> dict[str, int]:
    """Return the request limit of each operation for the mounted file system."""
    cifs = Path(COUNTERS[0][0])
    mounted = cifs.exists() and re.search(COUNTERS[0][1], cifs.read_text(), re.MULTILINE)
    return LIMITS["cifs" if mounted else "nfs"]


def read_total() -> int | None:
    """Return the number of requests since boot, or None if there are no network mounts."""
    counts = [
        int(number)
        for path, pattern in COUNTERS
        if Path(path).exists()
        for number in re.findall(pattern, Path(path).read_text(), re.MULTILINE)
    ]
    return sum(counts) if counts else None


def count_during(action: Callable[[], object]) -> int:
    """Return the number of requests made during an action; 0 without network mounts."""
    before = read_total() or 0
    action()
    return (read_total() or 0) - before
