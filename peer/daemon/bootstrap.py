"""A resident peer put together: its beats, how it notices messages, and its loop."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.core.context import Context
from peer.core.shared_folder import WatchdogShare, _ignore_message, watch_stream
from peer.daemon.due_ticks import TickSchedule
from peer.daemon.loop import FALLBACK_SCAN_INTERVAL_MS, DaemonLoop, EmitEvent
from peer.daemon.outages import record_hang
from peer.daemon.waiter import Waiter
from peer.daemon.watcher import (
    ChangeNotifier,
    NativeNotifier,
    NullNotifier,
    describe_polling_fallback,
)
from peer.health.doctor.drives import MIN_NETWORK_POLL_S, classify_drive
from peer.storage.drive_type import get_filesystem_type, get_network_drive_type
from peer.storage.paths import is_nats_url


def run_daemon(
    peer: Context,
    share: WatchdogShare,
    waiter: Waiter,
    should_stop: Callable[[], bool],
    emit: EmitEvent,
) -> bool:
    """Until `stopped` says so; True: files of the identity changed, begin anew with them.

    `share` is the peer's; `tell(what, **facts)` hears what a person may want to know.
    """
    share.on_fatal_stall = partial(record_hang, peer)
    try:
        return _run_loop(peer, share, waiter, should_stop, emit)
    finally:
        share.on_fatal_stall = _ignore_message


def _run_loop(
    peer: Context,
    share: WatchdogShare,
    waiter: Waiter,
    should_stop: Callable[[], bool],
    emit: EmitEvent,
) -> bool:
    timetable = peer.settings.schedule.build_timetable(peer.address)
    beats = TickSchedule(timetable, peer.home, peer.clock)
    how = _select_watch_mode(peer, share)
    poll_ms = _get_poll_interval_ms(peer, share)

    def hint() -> None:
        resident.change_notified = True
        waiter.wake()

    hints: ChangeNotifier = NullNotifier()
    if how == "native":
        try:
            root = peer.identity.share
            native = not is_nats_url(root)
            hints = (
                NativeNotifier(root, hint, share.run_operation)
                if native
                else watch_stream(root, hint)
            )
        except OSError as error:
            how = describe_polling_fallback(error)
    resident = DaemonLoop(
        peer,
        beats,
        waiter,
        hints,
        scan_interval_ms=FALLBACK_SCAN_INTERVAL_MS if how == "native" else poll_ms,
        poll_interval_ms=poll_ms,
        should_stop=should_stop,
        emit=emit,
    )
    how = resident.update_watches() or how
    emit("ready", watch=how, look_ms=resident.scan_interval_ms, next_ms=beats.next_due_ms)
    try:
        return resident.run()
    finally:
        hints.close()


def _select_watch_mode(peer: Context, share: WatchdogShare) -> str:
    """How to notice messages: as the settings say, else as fits the drive."""
    watch = peer.settings.run.watch
    root = peer.identity.share
    found = [watch]
    if watch == "auto":
        share.run_operation(
            "look",
            "",
            lambda: found.append(classify_drive(get_filesystem_type(root), root).watch_mode),
        )
    return found[-1]


def _get_poll_interval_ms(peer: Context, share: WatchdogShare) -> int:
    """Between two looks; not below what network drives need to show what is new."""
    found = share.run_operation("look", "", lambda: get_network_drive_type(peer.identity.share))
    return max(peer.settings.run.poll_s, MIN_NETWORK_POLL_S if found is not None else 1) * 1000
