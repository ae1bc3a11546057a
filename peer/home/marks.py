"""Read and write the empty files in a peer's directory that say what runs for it.

SCHEDULED    The home's job ticks the peer, and the peer may ask for the service.
ENABLED      The service always runs it, after `peer setup` or for a member of a squad.
NEEDED       The service runs it while other peers depend on it (see `scheduling.demand`).
REQUESTED    The service runs it while an open session keeps touching this file.
"""

from __future__ import annotations

import os
from contextlib import suppress

from peer.home import lock
from peer.home.storage.paths import make_private_file

JOB_INTERVAL_MS = 300_000
SCHEDULED = "scheduled"
ENABLED = "service.enabled"
NEEDED = "service.needed"
REQUESTED = "service.requested"


def has_mark(folder: str | None, name: str) -> bool:
    """Return whether a peer's directory has one of the files that say what runs for it."""
    return folder is not None and os.path.exists(os.path.join(folder, name))


def set_mark(folder: str, name: str, *, is_set: bool = True) -> None:
    """Create or touch such a file, or delete it."""
    path = os.path.join(folder, name)
    if is_set:
        make_private_file(path)
        os.utime(path)
    else:
        with suppress(FileNotFoundError):
            os.unlink(path)


def is_served(folder: str | None) -> bool:
    """Return whether the service, in the background or in a terminal, runs a peer now."""
    return lock.is_held(folder, lock.DAEMON_LOCK)
