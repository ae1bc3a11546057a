"""Limit the size of the log file to which cron and launchd append the output of ticks."""

from __future__ import annotations

import os

LOG_FILE_NAME = "schedule.log"
MAX_LOG_BYTES = 1 << 20
RETAINED_BYTES = 1 << 19


def trim_log(folder: str) -> None:
    """Truncate the schedule log in an identity's directory to its newest lines if it is too large.

    The file is rewritten in place, so a scheduler that has it open keeps appending to it. Errors
    are ignored, because they must not fail a tick.
    """
    path = os.path.join(folder, LOG_FILE_NAME)
    try:
        with open(path, "r+b") as file:
            if file.seek(0, os.SEEK_END) <= MAX_LOG_BYTES:
                return
            file.seek(-RETAINED_BYTES, os.SEEK_END)
            file.readline()  # Skip the partial first line.
            tail = file.read()
            file.seek(0)
            file.write(tail)
            file.truncate()
    except OSError:
        return
