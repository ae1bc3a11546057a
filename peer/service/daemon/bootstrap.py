"""Build the daemon loop from its schedule and change notifier, and run it."""

from __future__ import annotations

from collections.abc import Callable

from peer.home.local_peer import LocalPeer
from peer.home.shared_folder import WatchdogShare, watch_stream
from peer.home.storage.location import get_storage_type
from peer.home.storage.paths import is_git_url, is_nats_url, is_url
from peer.platform.drives import is_remote_filesystem
from peer.service.daemon.loop import FALLBACK_SCAN_INTERVAL_MS, DaemonLoop, EmitEvent
from peer.service.daemon.waiter import Waiter
from peer.service.daemon.watcher import (
    ChangeNotifier,
    NativeNotifier,
    NullNotifier,
    describe_polling_fallback,
)
from peer.service.tick.recorder import recording_hang

MIN_NETWORK_POLL_S = 2  # On CIFS and NFS, an earlier read may return stale data.


def run_daemon(
    peer: LocalPeer,
    share: WatchdogShare,
    waiter: Waiter,
    should_stop: Callable[[], bool],
    emit: EmitEvent,
) -> bool:
    """Run the daemon loop in this thread until it is stopped or the identity's files change.

    Args:
        peer: The local peer.
        share: The peer's shared folder, wrapped in a watchdog.
        waiter: The sleep that change notifications and stop requests interrupt.
        should_stop: Returns True once the loop must end.
        emit: Called as `emit(event, **fields)` for ticks, outages and other events.

    Returns:
        True if the identity's files changed and the caller must reopen the peer.
    """
    with recording_hang(peer):
        return _run_loop(peer, share, waiter, should_stop, emit)


def _run_loop(
    peer: LocalPeer,
    share: WatchdogShare,
    waiter: Waiter,
    should_stop: Callable[[], bool],
    emit: EmitEvent,
) -> bool:
    root = peer.identity.share
    drive = share.run_operation("inspect", "", lambda: get_storage_type(root))
    is_remote = is_url(root) or is_remote_filesystem(drive)
    poll_ms = max(peer.settings.run.poll_s, MIN_NETWORK_POLL_S if is_remote else 1) * 1000
    watch_mode: str = "polling" if is_git_url(root) else peer.settings.run.watch
    if watch_mode == "auto":  # A network drive does not report the changes of other machines.
        watch_mode = "polling" if is_remote and not is_nats_url(root) else "native"

    def on_change() -> None:
        loop.change_notified = True
        waiter.wake()

    notifier: ChangeNotifier = NullNotifier()
    if watch_mode == "native":
        try:
            if is_nats_url(root):
                notifier = watch_stream(root, on_change)
            else:
                notifier = NativeNotifier(root, on_change, share.run_operation)
        except OSError as error:
            watch_mode = describe_polling_fallback(error)
    loop = DaemonLoop(
        peer,
        waiter,
        notifier,
        scan_interval_ms=FALLBACK_SCAN_INTERVAL_MS if watch_mode == "native" else poll_ms,
        poll_interval_ms=poll_ms,
        should_stop=should_stop,
        emit=emit,
    )
    watch_mode = loop.update_watches() or watch_mode
    emit(
        "ready",
        watch=watch_mode,
        poll_interval_ms=loop.refresh_interval_ms,
        next_ms=loop.next_due_ms,
    )
    try:
        return loop.run()
    finally:
        notifier.close()
