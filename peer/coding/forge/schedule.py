"""Decide cheaply whether a worker has to poll a forge or to publish a result.

Ticks and the service only ask `is_poll_due`, so a slow forge never delays them.
`peer.coding.forge.polling.poll` makes the requests and stores the next times.
"""

from __future__ import annotations

import zlib

from peer.coding.forge.state_keys import PUBLICATION_RETRY_AT, PUBLICATION_STAMP
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.storage.database import Database
from soma_protocol import HOUR_MS

POLL_LOCK = "forge.lock"
POLL_INTERVAL_MS = 60_000
MAX_DELAY_MS = HOUR_MS


def is_poll_due(peer: LocalPeer) -> bool:
    """Return whether a repository or a publication is due, and no poll is running."""
    if not may_use_forge(peer.home.db):
        return False
    times = list_poll_times(peer.home.db).values()
    has_work = any(is_due(peer, time_ms) for time_ms in times) or is_publication_due(peer)
    return has_work and not lock.is_held(peer.folder, POLL_LOCK)


def is_publication_due(peer: LocalPeer) -> bool:
    """Return whether results have changed, or a held or failed publication is to be retried."""
    retry_ms = peer.home.state.get(PUBLICATION_RETRY_AT)
    return has_new_results(peer) or (retry_ms > 0 and is_due(peer, retry_ms))


def has_new_results(peer: LocalPeer) -> bool:
    """Return whether the finished work for pull requests has changed since the last poll."""
    stamp = summarize_pull_request_work(peer.home.db)
    return stamp != peer.home.state.get(PUBLICATION_STAMP)


def is_due(peer: LocalPeer, time_ms: int) -> bool:
    """Return whether a wall-clock time has come, or the clock must have been set back."""
    return not 0 < time_ms - peer.clock.wall_ms() <= MAX_DELAY_MS


def may_use_forge(db: Database) -> bool:
    """Return whether the home knows a repository on a forge, or has work for a pull request."""
    return bool(
        db.read_cached(
            "SELECT 1 FROM forge_repository UNION ALL SELECT 1 FROM merge_queue"
            " WHERE submitter = '' AND json_extract(state, '$.pull_request') <> '' LIMIT 1"
        )
    )


def is_watching(db: Database) -> bool:
    """Return whether the labelled issues of any repository become tasks."""
    return bool(db.read_cached("SELECT 1 FROM forge_repository WHERE label <> '' LIMIT 1"))


def list_poll_times(db: Database) -> dict[str, int]:
    """Return the wall-clock time of the next poll, by the URL of each repository that needs one."""
    return dict(
        db.read_cached(
            "SELECT url, next_poll_at FROM forge_repository WHERE label <> ''"
            " OR url IN (SELECT repository FROM forge_issue WHERE state = 'active'"
            " OR state = 'ended' AND json_extract(feedback, '$.is_unfinished'))"
            " OR url IN (SELECT repository FROM pull_request WHERE state = 'open') ORDER BY url"
        )
    )


def summarize_pull_request_work(db: Database) -> int:
    """Return a checksum of the user's finished tasks for pull requests, or 0 if there are none."""
    rows = db.read_cached(
        "SELECT id, state, json_extract(code, '$.landed') FROM task"
        " WHERE (state = 'done' OR state = 'cancelled') AND submitter = ''"
        " AND (json_extract(options, '$.pull_request') OR id IN (SELECT key FROM pull_request,"
        " json_each(tasks) WHERE state IN ('pending', 'open'))) ORDER BY row_id"
    )
    # The user's own publication ends the problem about a failed one.
    heads = db.read_cached("SELECT head, number FROM pull_request ORDER BY row_id")
    return zlib.crc32(ascii((rows, heads)).encode()) if rows else 0
