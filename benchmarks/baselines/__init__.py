"""Other message queues to compare with, behind a common `send` and `receive` interface.

Each is configured for the same durability as this project: a message survives a power failure once
`send` returns. Each class documents how it achieves that or where it falls short.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol


class Baseline(Protocol):
    """A queue with a single consumer."""

    def send(self, bodies: Sequence[bytes]) -> None:
        """Enqueue the messages durably."""

    def receive(self, count: int) -> None:
        """Read and acknowledge `count` messages."""

    def close(self) -> None:
        """Release the queue's resources."""


class MissingBaselineError(Exception):
    """The baseline is unavailable; the message gives the install command or the reason."""
