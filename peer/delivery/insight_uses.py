"""Exchange, in heartbeats, which insights the members' agents were shown (USE-1, USE-2).

A report never causes a heartbeat. It holds running totals, so a reader that misses one catches up
with the next that mentions the insight.
"""

from __future__ import annotations

from peer.core.local_peer import LocalPeer
from peer.delivery.announced_tasks import is_announcing
from peer.storage.knowledge.uses import UseRecord
from soma_protocol import DAY_MS, HOUR_MS, canonical, limits, wire
from soma_protocol.peer_documents import Heartbeat, InsightUse

REPORTED_MS = 4 * DAY_MS  # This covers a reader that is off for a long weekend.
MAX_REPORT_BYTES = 6 * 1024


def build_own_report(peer: LocalPeer, free_bytes: int) -> tuple[InsightUse, ...]:
    """Return the recent uses that fit into `free_bytes` of a heartbeat, with their commas."""
    uses = peer.home.insight_uses.list_reportable(peer.name, peer.clock.wall_ms() - REPORTED_MS)
    if not uses or peer.settings.sessions.publish != "yes" or not is_announcing(peer):
        return ()
    # The rules at the start of every session would otherwise displace that day's lessons.
    uses.sort(key=lambda use: (-(use.last_at // DAY_MS), use.reason == "start"))
    free_bytes = min(free_bytes, MAX_REPORT_BYTES)
    report = []
    for use in uses[: limits.insight_uses_max]:
        entry = InsightUse(
            id=use.insight,
            program=use.program or None,
            repository=use.repository or None,
            trigger=use.reason,
            times=use.times,
            at=use.last_at // HOUR_MS * HOUR_MS,
            stale=bool(use.is_stale) or None,
        )
        free_bytes -= len(canonical.encode(wire.dump(entry))) + len(",")
        if free_bytes >= 0:
            report.append(entry)
    return tuple(report)


def store_remote_report(peer: LocalPeer, name: str, heartbeat: Heartbeat) -> None:
    """Store the uses in a member's heartbeat. Call inside a transaction."""
    uses = [
        UseRecord(
            peer=name,
            insight=entry.id,
            program=entry.program or "",
            repository=entry.repository or "",
            reason=entry.trigger,
            times=entry.times,
            last_at=min(entry.at, peer.clock.wall_ms()),
            is_stale=bool(entry.stale),
        )
        for entry in heartbeat.insight_uses or ()
    ]
    peer.home.insight_uses.put(name, uses)
