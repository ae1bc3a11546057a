"""What tells an open page that it is no longer fresh; its script then fetches it again.

A browser has six connections for one address, so a hidden page closes its own.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable

from peer.storage import open_home_in
from peer.tasks.queue import LOG, TASKS_DIR

POLL_INTERVAL_S = 0.5
_CHANGED = "data: changed\n\n"


async def stream_changes(
    folder: str, page: str, should_stop: Callable[[], bool]
) -> AsyncIterator[str]:
    """A server-sent event at once, and whenever the home changed, or the log of a task's page."""
    log = os.path.join(folder, TASKS_DIR, os.path.basename(page), LOG)
    home = open_home_in(folder)
    try:
        seen = None
        while not should_stop():
            now = home.db.get_data_version(), _get_file_size(log)
            if now != seen:
                seen = now
                yield _CHANGED
            await asyncio.sleep(POLL_INTERVAL_S)
    finally:
        home.close()


def _get_file_size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except OSError:  # most pages have none
        return 0
