"""Run the daemon loop inside another program, which can register its own health checks."""

from __future__ import annotations

from collections.abc import Callable
from threading import Event

from peer.core.local_peer import LocalPeer
from peer.core.shared_folder import WatchdogShare
from peer.core.tick_report import TickReport
from peer.daemon.bootstrap import run_daemon
from peer.daemon.loop import EmitEvent
from peer.daemon.supervisor import hold_daemon_lock
from peer.daemon.waiter import EventWaiter


def run_embedded(peer: LocalPeer, stop: Event, emit: EmitEvent) -> bool:
    """Run the daemon loop in the calling thread while holding the identity's daemon lock.

    Args:
        peer: The local peer.
        stop: Ends the loop within two seconds of being set.
        emit: Called as `emit(event, **fields)` for each daemon event.

    Returns:
        True if the identity's files changed and the caller must reopen the peer and call again.

    Raises:
        SomaError: Another daemon is running for this identity.
    """
    if not isinstance(peer.raw_share, WatchdogShare):
        peer.raw_share = WatchdogShare(peer.raw_share, peer.clock)
    previous_callback = peer.should_continue
    with hold_daemon_lock(peer.folder, peer.name):
        peer.should_continue = lambda: not stop.is_set()
        try:
            return run_daemon(peer, peer.raw_share, EventWaiter(), stop.is_set, emit)
        finally:
            peer.should_continue = previous_callback


def make_event_handler(
    on_tick: Callable[[TickReport], object],
    on_outage: Callable[[str], object],
    on_recovery: Callable[[], object],
) -> EmitEvent:
    """Return a daemon event handler that dispatches to a program's callbacks.

    Args:
        on_tick: Called with the report of every tick.
        on_outage: Called with the error message once per outage, not for every retry.
        on_recovery: Called at the first tick after an outage.
    """
    in_outage = False

    def handle_event(event: str, **fields: object) -> None:
        nonlocal in_outage
        if event == "outage" and not in_outage:
            in_outage = True
            on_outage(str(fields["error"]))
        report = fields.get("report")
        if event == "tick" and isinstance(report, dict):
            if in_outage:
                in_outage = False
                on_recovery()
            on_tick(TickReport.from_json(report))

    return handle_event
