"""Record a daemon that hung on the shared folder as a failed tick.

The loop (`peer.service.daemon.loop`) records ordinary outages, but cannot run once the daemon
hangs. Then the watchdog thread records the failure before the process exits, or the next daemon
does so at startup. An outage is recorded once, and again for each scheduled tick that it prevents.
"""

from __future__ import annotations

from peer.kernel.base.local_peer import LocalPeer
from peer.service.ticks import runner


def record_hang(peer: LocalPeer, text: str) -> None:
    """Record from any thread that the shared folder hangs and the process is about to exit."""
    runner.record_hang(peer, text, _should_report_outage)


def record_killed_daemon(peer: LocalPeer, text: str) -> None:
    """Record a failed tick for the previous daemon, which the supervisor had to kill."""
    if _should_report_outage(peer):
        runner.record_failed_tick(peer, "Silent", text)


def _should_report_outage(peer: LocalPeer) -> bool:
    """Return whether the outage is unreported, or a tick has been due since its last report."""
    outage = peer.home.problems.get_outage()
    if outage is None or not outage.logged_at:
        return True
    return peer.schedule.is_due(outage.logged_at, peer.clock.wall_ms())
