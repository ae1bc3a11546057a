"""Interfaces for time and randomness, and the only module that reads either from the system.

All other code receives a `Clock` and an `Entropy`, so the simulator can run it with virtual time
and seeded randomness. Wall time is only displayed and stored. Elapsed time is measured on the
monotonic clock, which is meaningless across a reboot, so compare `boot_id` first.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

from peer.platform.system import read_boot_id
from soma_protocol import HOUR_MS
from soma_protocol.records import record


class Clock(Protocol):
    """Source of the current wall-clock and monotonic time."""

    def wall_ms(self) -> int:
        """Return the milliseconds since the Unix epoch. The value may jump in either direction."""

    def monotonic_ms(self) -> int:
        """Return the milliseconds since an arbitrary start. It never decreases within one boot."""

    def boot_id(self) -> str:
        """Return an identifier that changes whenever the machine reboots."""


@record
class ClockReading:
    """A snapshot of a clock's monotonic time, wall time and boot id."""

    monotonic_ms: int
    wall_ms: int
    boot_id: str


def read_horizon_ms(clock: Clock) -> int:
    """Return the wall-clock time after which a record's date must come from a wrong clock.

    Such a record uses up no rule and no rate limit (AGE-20). The margin keeps an ordinary
    correction of the clock from renewing one.
    """
    return clock.wall_ms() + HOUR_MS


def read_clock(clock: Clock) -> ClockReading:
    """Take a snapshot of the monotonic time, the wall time and the boot id."""
    return ClockReading(clock.monotonic_ms(), clock.wall_ms(), clock.boot_id())


class Entropy(Protocol):
    """Source of random bytes."""

    def random_bytes(self, size: int) -> bytes:
        """Return `size` unpredictable bytes."""


class SystemClock:
    """The `Clock` implementation that reads the operating system's clocks."""

    def __init__(self) -> None:
        self._boot_id: str | None = None

    def wall_ms(self) -> int:
        """Return the milliseconds since the Unix epoch."""
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> int:
        """Return the system's monotonic time in milliseconds."""
        return time.monotonic_ns() // 1_000_000

    def boot_id(self) -> str:
        """Return an identifier that changes whenever the machine reboots."""
        if self._boot_id is None:
            self._boot_id = self._read_boot_id()
        return self._boot_id

    def _read_boot_id(self) -> str:
        # Without a kernel boot id, use the boot time rounded to minutes. A falsely detected reboot
        # only restarts the timeouts once.
        return read_boot_id() or f"booted-{(self.wall_ms() - self.monotonic_ms()) // 60_000}"


class SystemEntropy:
    """The `Entropy` implementation that uses the operating system's random number generator."""

    def random_bytes(self, size: int) -> bytes:
        """Return `size` cryptographically secure random bytes."""
        return os.urandom(size)


def read_cpu_time_s() -> float:
    """Return the CPU time that this process has used, in seconds."""
    return time.process_time()


def sleep_ms(duration_ms: int) -> None:
    """Block the calling thread for the given number of milliseconds."""
    time.sleep(duration_ms / 1000)


@contextmanager
def seed_random_module(seed: int | str) -> Iterator[None]:
    """Seed the module `random` for a user's code in a simulation, and restore it afterwards."""
    import random  # noqa: PLC0415 - every command loads this module

    state = random.getstate()
    random.seed(seed)
    try:
        yield
    finally:
        random.setstate(state)
