"""Snapshots and write batches, for backends on which every access is a slow request.

`get_batching` works for every `Share`. On a backend without batches, each write is durable when it
returns, so callers need no second code path. The rules are SHARE-22 in `interface`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Protocol

from soma_registry.interface import Share

SNAPSHOT_LIFETIME_MS = 10_000


class Batching(Protocol):
    """The controls that let a backend combine several operations into one request.

    Attributes:
        is_rate_limited: Whether requests are slow and scarce, so that optional ones should wait.
    """

    is_rate_limited: bool

    def snapshot(self, *, allow_cached: bool = False) -> AbstractContextManager[None]:
        """Serve the block's reads from one state of the shared folder, loaded at the first read.

        Args:
            allow_cached: Accept a state that any process of this home loaded within
                `SNAPSHOT_LIFETIME_MS`. Pollers set this, and so share one request.
        """
        ...

    def batch(self) -> AbstractContextManager[None]:
        """Defer the block's writes and flush them at its end, which may raise ShareError."""
        ...

    def after_batch(self, callback: Callable[[bool], None]) -> None:
        """Call `callback(is_durable)` when the outermost batch ends, or at once outside a batch."""
        ...

    def has_deferred_writes(self) -> bool:
        """Return whether the current batch has changed anything, and so needs a request."""
        ...

    def truncate_history(self) -> bool:
        """Drop the states that earlier batches left behind, and return whether that is allowed."""
        ...


class NoBatching:
    """The `Batching` of a backend that performs every operation immediately."""

    is_rate_limited = False

    def snapshot(self, *, allow_cached: bool = False) -> AbstractContextManager[None]:
        """Leave reads as they are; see `Batching.snapshot`."""
        return nullcontext()

    def batch(self) -> AbstractContextManager[None]:
        """Leave writes as they are; see `Batching.batch`."""
        return nullcontext()

    def after_batch(self, callback: Callable[[bool], None]) -> None:
        """Call the callback at once, because all earlier writes are durable."""
        callback(True)

    def has_deferred_writes(self) -> bool:
        """Return False, because no write is ever deferred."""
        return False

    def truncate_history(self) -> bool:
        """Return True, because no earlier states are kept."""
        return True


_NO_BATCHING = NoBatching()


def get_batching(share: Share) -> Batching:
    """Return the `batching` attribute of a backend or wrapper, or `NoBatching` if it has none."""
    batching: Batching = getattr(share, "batching", _NO_BATCHING)
    return batching
