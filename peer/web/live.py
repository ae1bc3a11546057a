"""What tells an open page that it is no longer fresh; its script then fetches it again.

A browser has six connections for one address, so a hidden page closes its own.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable

from peer.storage import home_in
from peer.tasks.queue import FOLDER, LOG

LOOK_SECONDS = 0.5
_CHANGED = "data: changed\n\n"


async def changes(folder: str, page: str, is_over: Callable[[], bool]) -> AsyncIterator[str]:
    """A server-sent event at once, and whenever the home changed, or the log of a task's page."""
    log = os.path.join(folder, FOLDER, os.path.basename(page), LOG)
    home = home_in(folder)
    try:
        seen = None
        while not is_over():
            now = home.db.version(), _size(log)
            if now != seen:
                seen = now
                yield _CHANGED
            await asyncio.sleep(LOOK_SECONDS)
    finally:
        home.close()


def _size(path: str) -> int:
    try:
        return os.stat(path).st_size
    except OSError:  # most pages have none
        return 0
