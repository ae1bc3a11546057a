"""Wait for a condition that another thread or process will make true."""

from __future__ import annotations

import time
from collections.abc import Callable

WAIT_TIMEOUT_S = 60  # Generous, because the machine may be busy.


class WaitTimeoutError(AssertionError):
    """A condition did not become true in time."""


def wait_until[T](
    read: Callable[[], T],
    message: str | Callable[[], object] = "",
    *,
    satisfies: Callable[[T], object] = bool,
    timeout_s: float = WAIT_TIMEOUT_S,
    interval_s: float = 0.02,
) -> T:
    """Call `read` until its result satisfies a condition, and return that result.

    A costly call, such as a whole command, is repeated less often, because it would take the CPU
    from the process that it waits for. The last call starts after the timeout, so a stalled
    machine gets one more chance.

    Args:
        read: Returns the current value. It may also act, for example by running a tick.
        message: What to show beside the last value on failure, or a function that returns it.
        satisfies: The condition. By default, the value must be true.
        timeout_s: The time after which the test fails.
        interval_s: The shortest time between two calls.

    Raises:
        WaitTimeoutError: The condition was still false after the timeout.
    """
    __tracebackhide__ = True
    deadline = time.monotonic() + timeout_s
    while True:
        started = time.monotonic()
        if satisfies(value := read()):
            return value
        if started >= deadline:
            details = message() if callable(message) else message
            raise WaitTimeoutError(f"still {value!r} after {timeout_s:g} s\n{details}".rstrip())
        time.sleep(interval_s + min(5 * (time.monotonic() - started), 0.4))


def pause(duration_s: float, reason: str) -> None:
    """Let time pass where no condition exists, for example to show that nothing happens.

    A test must still pass if the machine does no work during the pause.

    Args:
        duration_s: The length of the pause.
        reason: For the reader: why `wait_until` cannot be used.
    """
    time.sleep(duration_s)
