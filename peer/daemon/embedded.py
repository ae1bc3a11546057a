"""A resident in the process of somebody else: for programs that have handlers of their own."""

from __future__ import annotations

from collections.abc import Callable
from threading import Event

from peer.core import lock
from peer.core.context import Context
from peer.core.shared_folder import WatchdogShare
from peer.core.tick_report import TickReport
from peer.daemon.bootstrap import run_daemon
from peer.daemon.loop import EmitEvent
from peer.daemon.waiter import EventWaiter
from soma_protocol.errors import SomaError


def run_embedded(peer: Context, stop: Event, emit: EmitEvent) -> bool:
    """Live in this thread until `stop` is set, which is noticed within two seconds.

    True: files of the identity changed; open it again and go on. SomaError where another resident
    of the identity lives.
    """
    if not isinstance(peer.share, WatchdogShare):
        peer.share = WatchdogShare(peer.share, peer.clock)
    goes_on = peer.should_continue
    with lock.try_acquire(peer.folder, lock.DAEMON_LOCK) as mine:
        if not mine:
            raise SomaError(
                f"{peer.name} is kept by another `peer run` already; end that one first"
            )
        peer.should_continue = lambda: not stop.is_set()
        try:
            return run_daemon(peer, peer.share, EventWaiter(), stop.is_set, emit)
        finally:
            peer.should_continue = goes_on


def make_event_handler(
    on_tick: Callable[[TickReport], object],
    on_outage: Callable[[str], object],
    on_recovery: Callable[[], object],
) -> EmitEvent:
    """What a resident tells, as a program wants to hear it: of an outage once, not of every try."""
    away = False

    def tell(what: str, **facts: object) -> None:
        nonlocal away
        if what == "away" and not away:
            away = True
            on_outage(str(facts["error"]))
        said = facts.get("report")
        if what == "tick" and isinstance(said, dict):
            if away:
                away = False
                on_recovery()
            on_tick(TickReport.from_json(said))

    return tell
