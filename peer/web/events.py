"""Server-sent events that make an open dashboard page refresh itself.

A browser allows only six connections per host, so a hidden page closes its stream.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable

from peer.core.task_paths import LOG, TASKS_DIR, TRANSCRIPT
from peer.storage import open_home_in

POLL_INTERVAL_S = 0.5
_CHANGED = "data: changed\n\n"


async def stream_changes(
    folder: str, page: str, should_stop: Callable[[], bool]
) -> AsyncIterator[str]:
    """Yield a server-sent event immediately, and then whenever the home or a task's log changes.

    Args:
        folder: The identity's directory.
        page: The path of the open page. For a task's page, its log and transcript are watched too.
        should_stop: Returns True once the stream must end.
    """
    task_folder = os.path.join(folder, TASKS_DIR, os.path.basename(page))
    paths = [os.path.join(task_folder, name) for name in (LOG, TRANSCRIPT)]
    home = open_home_in(folder)
    try:
        previous = None
        while not should_stop():
            current = home.db.get_data_version(), [_get_file_size(path) for path in paths]
            if current != previous:
                previous = current
                yield _CHANGED
            await asyncio.sleep(POLL_INTERVAL_S)
    finally:
        home.close()


def _get_file_size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except OSError:  # Only task pages have a log.
        return 0
