"""Look up quarantined files and items, and release them for another attempt."""

from __future__ import annotations

from peer.home.storage import Home
from peer.home.storage.mail.quarantine import QuarantineEntry
from soma_protocol.errors import NotFoundError


def get_entry(home: Home, entry_id: int) -> QuarantineEntry:
    """Return a quarantine entry, or raise `NotFoundError`."""
    entry = home.quarantine.get(entry_id) if entry_id < 2**63 else None
    if entry is None:
        raise NotFoundError(
            f"quarantine entry {entry_id} does not exist; see `peer message quarantine list`"
        )
    return entry


def release_entry(home: Home, entry_id: int) -> tuple[QuarantineEntry, bool]:
    """Remove an entry from quarantine, so that the next tick tries it again.

    Returns:
        The entry, and whether it was a stored message that is now queued for processing.
    """
    with home.transaction():
        entry = get_entry(home, entry_id)
        requeued = entry.item is not None and home.received.requeue_quarantined(entry.item)
        home.quarantine.delete(entry_id)
    return entry, requeued
