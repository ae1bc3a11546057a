"""Wait for a condition that another thread or process will make true."""

from __future__ import annotations

import time
from collections.abc import Callable

WAIT_TIMEOUT_S = 60  # Generous, because the machine may be busy.


def wait_until(condition: Callable[[], object], message: str = "") -> None:
    """Poll until `condition` returns a true value, and fail with `message` after the timeout.

    A costly condition, such as a whole command, is polled less often, because it would take the
    CPU from the process that it waits for.
    """
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        started = time.monotonic()
        if condition():
            return
        assert started < deadline, message
        time.sleep(min(0.02 + 5 * (time.monotonic() - started), 0.4))
