"""Use the features of a network drive through any `Share`. On other backends, nothing happens."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from itertools import batched
from typing import TYPE_CHECKING

from soma_registry.batch import get_batching
from soma_registry.interface import Share

if TYPE_CHECKING:
    from soma_registry.drive.share import DriveShare

PREFETCH_WINDOW = 64  # In files of one folder.


def get_drive(share: Share) -> DriveShare | None:
    """Return the backend below any wrappers, if it is a network drive."""
    return getattr(get_batching(share), "drive", None)


def share_reads(share: Share) -> AbstractContextManager[None]:
    """Open a snapshot on a network drive only, where renewing a part of one is cheap."""
    drive = get_drive(share)
    return drive.snapshot() if drive else nullcontext()


def prefetch(share: Share, keys: Iterable[str]) -> None:
    """Announce the files, and the folders with a final `/`, that a snapshot is about to read.

    Only a network drive iterates over `keys`, so a generator costs nothing elsewhere.
    """
    if drive := get_drive(share):
        drive.prefetch(keys)


def iter_prefetched[T](
    share: Share, items: Iterable[T], get_key: Callable[[T], str]
) -> Iterator[T]:
    """Yield items whose files the caller reads in turn, and `prefetch` them a window at a time."""
    for window in batched(items, PREFETCH_WINDOW, strict=False):
        prefetch(share, map(get_key, window))
        yield from window
