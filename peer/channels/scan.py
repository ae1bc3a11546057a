"""Decide cheaply whether to look for notifications to send.

Listing everything that needs the user is too slow for an idle tick. Each scan therefore records a
summary of the home, and a tick only compares it with the present one. Conditions that the summary
misses, such as an applicant in the shared folder, are found by a periodic scan.
"""

from __future__ import annotations

import os
import zlib
from contextlib import closing, suppress

from peer.channels.state_keys import (
    NOTIFICATION_CURSOR,
    NOTIFICATION_DUE_AT,
    NOTIFICATION_STAMP,
    NOTIFIER_UPDATES,
)
from peer.home.agent_facts import list_agent_folders
from peer.home.config.channel_settings import DISCORD, NOTIFY, TELEGRAM
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import Home, open_home_in, state_keys, statistics
from peer.home.storage.database import Database, Store
from peer.home.storage.mail.messages import MAIL_KINDS_SQL
from peer.home.storage.paths import DATABASE_FILE
from peer.trust.governance.authorization import get_authorization
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError
from soma_protocol.records import NamedTuple

SCAN_LOCK = "notify.lock"
READ_LOCK = "chat.lock"  # Held while the chat is read, and by a resident process that can read it.
LINGER_LOCK = "notify-retry.lock"
RESIDENT_LOCK = "chat-resident.lock"
SCAN_INTERVAL_MS = 15 * 60_000
CHAT_SCAN_INTERVAL_MS = 5 * 60_000
BUSY_SCAN_INTERVAL_MS = 50_000  # Stalls change nothing in the home.
# Marks a scan during a tick, which may have missed the items that were not processed yet.
_INCOMPLETE = " incomplete"
_SETTLE_MS = 3_000  # A commit becomes visible only some time after its file has changed.


class _SummaryCache(Store):
    """The summaries of a host's agents, kept in memory while its home is open."""

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        # By directory: the state of its files, the monotonic time of that, and its summary.
        self.entries: dict[str, tuple[object, int, str | None]] = {}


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
    summary = _summarize_home(peer)
    cursor = state.get(NOTIFICATION_CURSOR)
    # The upper bound covers a clock that was set back.
    return (
        not 0 < due_ms - peer.clock.wall_ms() <= SCAN_INTERVAL_MS
        or state.get(NOTIFICATION_STAMP) not in (summary, summary + _get_suffix(peer))
        or _has_mail_after(peer.home.db, cursor)
    )


def mark_scan_start(peer: LocalPeer) -> ScanMark:
    """Capture the home's state, so that a change during the scan causes another scan."""
    last_item = statistics.get_last_item_row_id(peer.home.db)
    return ScanMark(_summarize_home(peer) + _get_suffix(peer), last_item)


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
    return (peer.settings[NOTIFY].urls, peer.settings[TELEGRAM].chat, peer.settings[DISCORD].user)


def _get_suffix(peer: LocalPeer) -> str:
    return _INCOMPLETE if peer.home.received.count_ready_items() else ""


def _has_mail_after(db: Database, row_id: int) -> bool:
    query = (
        "SELECT 1 FROM item NOT INDEXED WHERE row_id > ? AND (kind = 'alert'"
        f" OR is_local = 0 AND kind IN ({MAIL_KINDS_SQL})"
        " AND (audience <> 'all' OR kind IN ('note', 'question'))) LIMIT 1"
    )
    return db.read_one(query, row_id) is not None


def _summarize_home(peer: LocalPeer) -> str:
    from peer.channels.notification import ChatHooks  # A tick without targets does not load it.

    agents = [_summarize_agent(peer, folder) for folder in list_agent_folders(peer.folder)]
    # A machine that has joined, or was restored, needs the targets before this one is closed.
    epochs = sorted(row.epoch for row in peer.home.neighbours.all().values())
    state = peer.home.state
    failures = (
        sorted(state.list_suffixes(state_keys.AGENT_TICK_ERROR)),
        get_authorization(peer).may_act,
    )
    quiet_hours = peer.settings[NOTIFY].quiet_hours
    inputs = (_list_target_settings(peer), quiet_hours, agents, epochs, failures)
    digest = zlib.crc32(ascii(inputs).encode())
    updates = state.get(NOTIFIER_UPDATES)
    news = [hooks.summarize_news(peer) for hooks in list_hooks(ChatHooks)]
    return " ".join([f"{digest} {updates}", _summarize_pending_actions(peer.home.db), *news])


def summarize_agent_home(home: Home, now_ms: int) -> str:
    """Return a text that changes when an agent writes mail, or announces another state."""
    row_id = home.db.read_int(
        "SELECT max(+row_id) FROM item WHERE is_local = 1 AND stored_at > 0 AND stored_at > ?"
        " AND kind IN ('note', 'question', 'answer', 'alert')",
        now_ms - DAY_MS,
    )
    problem_count = len(home.escalations.list_sent())
    return f"{row_id}:{problem_count}:{zlib.crc32(home.state.get(state_keys.AGENT_STATUS) or b'')}"


def _summarize_agent(peer: LocalPeer, folder: str) -> str:
    """Open an agent's database only if its files have changed, since a process may ask often."""
    files = []
    for name in (DATABASE_FILE, f"{DATABASE_FILE}-wal"):
        with suppress(OSError):
            status = os.stat(os.path.join(folder, name))
            files.append((status.st_mtime_ns, status.st_size))
    now_ms = peer.clock.monotonic_ms()
    cache = peer.home[_SummaryCache].entries
    known_files, since_ms, summary = cache.get(folder, (None, 0, None))
    if files != known_files:
        since_ms, summary = now_ms, None
    if summary is None:
        summary = ""
        with suppress(HomeError), closing(open_home_in(folder)) as home:
            summary = summarize_agent_home(home, peer.clock.wall_ms())
    cache[folder] = files, since_ms, summary if now_ms - since_ms > _SETTLE_MS else None
    return summary


def _summarize_pending_actions(db: Database) -> str:
    """Return a text that changes with the problems, the approvals and the agents' needs."""
    rows = db.read(
        "SELECT count(*), total(since_ms) FROM problem"
        " WHERE resolved_at IS NULL AND (severity = 'critical' OR kind = 'dead_peer')"
        " UNION ALL SELECT count(*), total(rowid + unicode(id)) FROM approval WHERE state = 'open'"
        " UNION ALL SELECT count(json_extract(agent, '$.reason')),"
        " total(length(json_extract(agent, '$.reason')))"
        " + total(json_extract(agent, '$.failed_requests')) FROM neighbour WHERE agent <> ''"
    )
    return " ".join(f"{count}:{total:.0f}" for count, total in rows)
