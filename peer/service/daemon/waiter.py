"""Interruptible sleep, which is the only way in which the daemon loop waits."""

from __future__ import annotations

import threading
from typing import Protocol


class Waiter(Protocol):
    """Interface for a sleep that another thread or a signal handler can interrupt."""

    def wait(self, ms: int) -> None:
        """Sleep for `ms` milliseconds, or less if `wake` was called since the last wait ended."""

    def wake(self) -> None:
        """Interrupt the current or next sleep. Any thread or signal handler may call this."""


class EventWaiter:
    """An interruptible sleep based on `threading.Event`."""

    def __init__(self) -> None:
        self._awake = threading.Event()

    def wait(self, ms: int) -> None:
        """Sleep for `ms` milliseconds, or until `wake` is called."""
        self._awake.wait(ms / 1000)
        self._awake.clear()

    def wake(self) -> None:
        """Interrupt the current or next sleep."""
        self._awake.set()
