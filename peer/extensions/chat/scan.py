"""Decide cheaply whether a worker has to look for notifications to send.

Listing everything that needs the user is too slow for an idle tick. The worker therefore records
a summary of the home at each scan, and a tick only compares it with the present one. Conditions
that the summary misses, such as an applicant in the shared folder, are found by a periodic scan.
"""

from __future__ import annotations

import zlib
from typing import NamedTuple

from peer.extensions.chat.settings import NOTIFY, TELEGRAM
from peer.extensions.chat.state_keys import (
    NOTIFICATION_CURSOR,
    NOTIFICATION_DUE_AT,
    NOTIFICATION_STAMP,
    NOTIFIER_UPDATES,
)
from peer.extensions.sessions.storage.agent_sessions import AgentSessionStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import statistics
from peer.home.storage.database import Database

SCAN_INTERVAL_MS = 15 * 60_000
BUSY_SCAN_INTERVAL_MS = 50_000  # Stalls and replies change nothing in the home.


class ScanMark(NamedTuple):
    """The state of the home at the start of a scan.

    Attributes:
        summary: A text that changes with the targets and with the local things that need the user.
        last_item: The row id of the newest message.
    """

    summary: str
    last_item: int


def has_own_targets(peer: LocalPeer) -> bool:
    """Return whether the settings name any recipient of notifications."""
    return any(_list_target_settings(peer))


def has_targets(peer: LocalPeer) -> bool:
    """Return whether this machine has targets, or may have received another machine's."""
    return has_own_targets(peer) or bool(peer.home.state.get(NOTIFIER_UPDATES))


def is_scan_due(peer: LocalPeer) -> bool:
    """Return whether there may be a notification to send or to retry."""
    state = peer.home.state
    due_ms = state.get(NOTIFICATION_DUE_AT)
    if not has_targets(peer):
        return bool(due_ms)  # A last scan resolves the problems about removed targets.
    # The upper bound covers a clock that was set back.
    return (
        not 0 < due_ms - peer.clock.wall_ms() <= SCAN_INTERVAL_MS
        or state.get(NOTIFICATION_STAMP) != _summarize_home(peer)
        or statistics.has_urgent_item_after(peer.home.db, state.get(NOTIFICATION_CURSOR))
    )


def mark_scan_start(peer: LocalPeer) -> ScanMark:
    """Capture the home's state, so that a change during the scan causes another scan."""
    return ScanMark(_summarize_home(peer), statistics.get_last_item_row_id(peer.home.db))


def record_scan(peer: LocalPeer, mark: ScanMark, due_ms: int) -> None:
    """Store a finished scan and the Unix time of the next one. Requires a transaction."""
    peer.home.state.put_all(
        {
            NOTIFICATION_DUE_AT: due_ms if has_targets(peer) else 0,
            NOTIFICATION_STAMP: mark.summary,
            NOTIFICATION_CURSOR: mark.last_item,
        }
    )


def _list_target_settings(peer: LocalPeer) -> tuple[str, ...]:
    return (peer.settings[NOTIFY].urls, peer.settings[TELEGRAM].chat)


def _summarize_home(peer: LocalPeer) -> str:
    targets = zlib.crc32(ascii(_list_target_settings(peer)).encode())
    updates = peer.home.state.get(NOTIFIER_UPDATES)
    alerts = sum(peer.home[AgentSessionStore].list_alert_times(peer.clock.wall_ms()))
    return f"{targets} {updates} {alerts} {summarize_pending_actions(peer.home.db)}"


def summarize_pending_actions(db: Database) -> str:
    """Return a text that changes with the problems, tasks, approvals and agents' needs."""
    rows = db.read(
        "SELECT count(*), total(since_ms) FROM problem"
        " WHERE resolved_at IS NULL AND severity = 'critical'"
        " UNION ALL SELECT count(*), total(since_ms) FROM task"
        " WHERE (state = 'review' OR state = 'needs_input' OR state = 'failed')"
        " UNION ALL SELECT coalesce(max(row_id), 0), 0 FROM task"
        " UNION ALL SELECT coalesce(max(rowid), 0), 0 FROM task_standby"
        " UNION ALL SELECT count(*) > 0, 0 FROM task"
        " WHERE (state = 'open' OR state = 'running' OR state = 'merging')"
        " UNION ALL SELECT count(*), total(rowid + unicode(id)) FROM approval WHERE state = 'open'"
        " UNION ALL SELECT count(json_extract(agent, '$.reason')),"
        " total(length(json_extract(agent, '$.reason')))"
        " + total(json_extract(agent, '$.failed_causes'))"
        " + total(json_extract(agent, '$.held_causes')) FROM neighbour WHERE agent <> ''"
    )
    return " ".join(f"{count}:{total:.0f}" for count, total in rows)
