"""An identity's log, stored as JSON lines in `log/peer.jsonl` under its directory.

Each line is a single append, so several processes can log concurrently. Rotation holds a file lock
on the directory. Logging never raises, even if the disk is full or the directory is not writable.
Lines are ASCII, with terminal control characters escaped.

Callers must not log secrets, such as keys or passphrases.
"""

from __future__ import annotations

import json
import os
import threading
from contextlib import suppress
from typing import Any

from peer.home import lock
from peer.home.clock import Clock
from peer.home.secrets import mask_own_secrets
from peer.home.storage.paths import make_private_folder, open_private
from peer.platform.dates import format_utc
from peer.platform.locks import lock_for_append
from soma_protocol.errors import HomeError

FOLDER = "log"
FILE = "peer.jsonl"
MAX_FILE_BYTES = 1 << 20
MAX_FILES = 5
MAX_VALUE_CHARS = 2_000
LogEntry = dict[str, Any]


def format_log_time(timestamp_ms: int) -> str:
    """Format a Unix time as RFC 3339 in UTC, such as `2026-11-21T09:00:00.250Z`."""
    timestamp_ms = max(timestamp_ms, 0)
    return f"{format_utc(timestamp_ms, '%Y-%m-%dT%H:%M:%S')}.{timestamp_ms % 1000:03d}Z"


class PeerLog:
    """A peer's structured event log, which is rotated at its size limit."""

    def __init__(self, folder: str | None, peer: str, clock: Clock) -> None:
        """Log under the identity's directory `folder`, or nowhere if that is None."""
        self._folder = "" if folder is None else os.path.join(folder, FOLDER)
        self._path = os.path.join(self._folder, FILE)
        self._peer = peer
        self._clock = clock
        self._thread_lock = threading.RLock()

    def write(self, level: str, event: str, **fields: object) -> None:
        """Append an event with its fields at the level `info`, `warning` or `error`."""
        # The last tick of a removed agent may end after its directory is deleted.
        if not os.path.isdir(os.path.dirname(self._folder)):
            return
        time = format_log_time(self._clock.wall_ms())
        entry: LogEntry = {"time": time, "level": level, "event": event, "peer": self._peer}
        entry |= {key: _truncate_value(value) for key, value in fields.items()}
        line = mask_own_secrets(json.dumps(entry, default=str)).replace("\x7f", "\\u007f")
        with self._thread_lock, suppress(OSError, HomeError):
            self._append(f"{line}\n".encode())

    def _append(self, data: bytes) -> None:
        make_private_folder(self._folder)
        # Write the line even if rotation fails, as it does on Windows while the file is open.
        with suppress(OSError, HomeError):
            if os.stat(self._path).st_size + len(data) > MAX_FILE_BYTES:
                self._rotate(len(data))
        descriptor = open_private(self._path, os.O_RDWR | os.O_APPEND)
        try:
            lock_for_append(descriptor)
            # A full disk may have truncated the last line, which must not corrupt this one.
            os.write(descriptor, b"\n" + data if _has_partial_last_line(descriptor) else data)
        finally:
            os.close(descriptor)

    def _rotate(self, incoming_bytes: int) -> None:
        """Shift the log files up to the first gap in their numbers, or drop the oldest one."""
        with lock.try_acquire(self._folder) as acquired:
            # Another process may have just rotated the log.
            if not acquired or os.stat(self._path).st_size + incoming_bytes <= MAX_FILE_BYTES:
                return
            paths = [self._path, *(f"{self._path}.{index}" for index in range(1, MAX_FILES))]
            gap = next(
                (index for index, path in enumerate(paths) if not os.path.exists(path)), None
            )
            for index in range(len(paths) - 1 if gap is None else gap, 0, -1):
                os.replace(paths[index - 1], paths[index])


def _has_partial_last_line(descriptor: int) -> bool:
    """Return whether a non-empty file does not end with a newline."""
    size = os.fstat(descriptor).st_size
    if not size:
        return False
    os.lseek(descriptor, size - 1, os.SEEK_SET)
    return os.read(descriptor, 1) != b"\n"


def _truncate_value(value: object) -> object:
    if isinstance(value, str) and len(value) > MAX_VALUE_CHARS:
        return f"{mask_own_secrets(value)[:MAX_VALUE_CHARS]} …"
    return value
