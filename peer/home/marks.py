"""Read and write the empty files in a peer's directory that say what runs for it.

SCHEDULED    The home's job ticks the peer, and the peer may ask for the service.
ENABLED      The service always runs it, after `peer setup` or for a member of a squad.
NEEDED       The service runs it while other peers depend on it (see `scheduling.demand`).
REQUESTED    The service runs it while an open session keeps touching this file.

The timing of the job is here too, because a job that finds nothing due loads little else.
"""

from __future__ import annotations

import os
from contextlib import suppress
from zlib import crc32

from peer.home import lock
from peer.home.storage.paths import Identity, is_git_url, make_private_file

JOB_INTERVAL_MS = 300_000
SCHEDULED = "scheduled"
ENABLED = "service.enabled"
NEEDED = "service.needed"
REQUESTED = "service.requested"
MAX_JITTER_MS = 60_000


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


def compute_jitter_ms(identity: Identity) -> int:
    """Return the fixed delay of a peer's scheduled ticks, which is 0 without a git remote.

    It keeps the members from pushing at the same moment.
    """
    return crc32(identity.address.encode()) % MAX_JITTER_MS if is_git_url(identity.share) else 0
