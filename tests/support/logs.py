"""Read the log of a peer."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path

from peer.bus.health.log import FILE, FOLDER, LogEntry

_LEVELS = ("info", "warning", "error")


def read_log(folder: Path | str | None, level: str = "info") -> list[LogEntry]:
    """Return the valid entries of a peer's directory that have at least a level, oldest first."""
    paths = Path(str(folder), FOLDER).glob(f"{FILE}*")
    entries = []
    for path in sorted(paths, key=lambda path: -int(path.name[len(FILE) + 1 :] or 0)):
        for line in path.read_bytes().splitlines():
            with suppress(ValueError):
                entries.append(json.loads(line))
    return [entry for entry in entries if entry["level"] in _LEVELS[_LEVELS.index(level) :]]
