"""Wait for a condition that another thread or process will make true."""

from __future__ import annotations

import time
from collections.abc import Callable

WAIT_TIMEOUT_S = 60  # Generous, because the machine may be busy.


def wait_until(condition: Callable[[], object], message: str = "") -> None:
    """Poll until `condition` returns a true value, and fail with `message` after the timeout."""
    started = time.monotonic()
    while not condition():
        assert time.monotonic() - started < WAIT_TIMEOUT_S, message
        time.sleep(0.02)
