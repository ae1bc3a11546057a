"""Log the errors that end a background process, whose stderr is discarded."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from contextlib import contextmanager

from peer.bus.health.log import MAX_VALUE_CHARS, PeerLog
from peer.home.local_peer import LocalPeer


@contextmanager
def log_crash(peer: LocalPeer, component: str) -> Iterator[None]:
    """Write an exception that leaves the block to the peer's log, and raise it again."""
    try:
        yield
    except Exception as error:
        PeerLog(peer.folder, peer.name, peer.clock).write(
            "error",
            "crash",
            error=type(error).__name__,
            text=f"the {component} stopped with {type(error).__name__}: {error}",
            traceback=traceback.format_exc()[-MAX_VALUE_CHARS:],
        )
        raise
