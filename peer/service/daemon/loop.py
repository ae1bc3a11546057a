"""The daemon's main loop: sleep until a tick is due, a file arrives or a stop is requested.

Ticks run one at a time in the calling thread. The first change triggers a tick immediately. A
cooldown at least as long as that tick follows, with exponential backoff if the changes bring no
work, so a flood of files cannot keep the peer ticking. While an extension's `Pace` is busy, the
cooldown after a useful tick is capped, because other peers are waiting for its results.

Shared-folder errors are emitted as events and retried with backoff. An outage is recorded as one
failed tick, and the retries are not recorded.
`HomeError` and unexpected errors end the loop, and the caller restarts it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from peer.bus.delivery import pushes
from peer.channels.stoppage import STALLED
from peer.home.config.settings import RunSettings
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.processes.wakeups import listen_for_wakeups
from peer.home.storage import state_keys
from peer.home.storage.mail.sent import UnsentMonitor
from peer.home.storage.paths import is_url
from peer.home.tick_report import TickReport
from peer.platform.drives import find_remote_mount_type
from peer.service.daemon.agents import HostedAgents, is_stepping_down
from peer.service.daemon.alerts import FeedTracker
from peer.service.daemon.bridges import HostedBridges
from peer.service.daemon.waiter import Waiter
from peer.service.daemon.watcher import ChangeNotifier, FolderScanner
from peer.service.hooks import Pace, ServiceHooks
from peer.service.tick.channels import should_start_resident
from peer.service.tick.failures import confirm_tick, has_stalled_tick
from peer.service.tick.recorder import record_failed_tick
from peer.service.tick.runner import run_monitored_tick
from peer.service.tick.tidying import Tidying
from soma_protocol.errors import HomeError, ShareError
from soma_registry.batch import SNAPSHOT_LIFETIME_MS, get_batching
from soma_registry.drive.access import get_drive, share_reads

EmitEvent = Callable[..., None]
_MIN_CHAT_RESTART_MS = 2_000  # Between the ticks that restart the chat's process.
MIN_COOLDOWN_MS = 20
MAX_BUSY_COOLDOWN_MS = 2_000
MAX_IDLE_BACKOFF_MS = 5_000
FALLBACK_SCAN_INTERVAL_MS = 30_000  # Catches changes for which no notification arrived.
MIN_SCAN_INTERVAL_MS = 5  # Rate limit for scans, because unrelated files may arrive in floods.
HOME_POLL_INTERVAL_MS = 2_000
BUSY_SCAN_INTERVAL_MS = 1_000  # A handover takes two scans, and must take under five seconds.
BUSY_RETRY_MS = 1_000
PROGRESS_DELAY_MS = 1_000  # Lets the events of one wake-up share a receipt.
RATE_LIMITED_PROGRESS_DELAY_MS = 120_000  # Lets them travel with another push.
MIN_SEND_BACKOFF_MS = 1_000
MAX_SEND_BACKOFF_MS = 600_000
MIN_OUTAGE_BACKOFF_MS = 2_000
MAX_OUTAGE_BACKOFF_MS = 30_000


class DaemonLoop:
    """The main loop of `peer run`, which decides when to tick and backs off after failures."""

    def __init__(
        self,
        peer: LocalPeer,
        waiter: Waiter,
        notifier: ChangeNotifier,
        *,
        scan_interval_ms: int,
        poll_interval_ms: int = 0,
        should_stop: Callable[[], bool],
        emit: EmitEvent,
    ) -> None:
        """Create the loop without starting it.

        Args:
            peer: The local peer.
            waiter: The interruptible sleep between ticks.
            notifier: The source of change notifications for the shared folder.
            scan_interval_ms: The time between scans that no notification triggered.
            poll_interval_ms: Replaces `scan_interval_ms` while notifications are unavailable.
            should_stop: Returns True once the loop must end.
            emit: Called as `emit(event, **fields)` for ticks, outages and changes of watch mode.
        """
        self._peer = peer
        self._restart_schedule()
        self._waiter = waiter
        self._notifier = notifier
        self._scan_interval_ms = scan_interval_ms
        self._poll_interval_ms = poll_interval_ms
        self._should_stop = should_stop
        self._emit = emit
        self._polling_reason: str | None = None  # Set if change notifications have failed.
        self._scanner = FolderScanner(peer, notifier if isinstance(notifier, FeedTracker) else None)
        self._tidying = Tidying(waiter.wake)
        self._agents = HostedAgents(peer, waiter.wake, self._tidying)
        self._bridges = HostedBridges(
            peer, partial(self._tidy_up, partial(self._tidying.finish, peer))
        )
        self._unsent = UnsentMonitor(peer.home.db)
        self.change_notified = False  # Set by the notifier's callback before it wakes the waiter.
        self._next_scan_ms = 0  # The next periodic scan.
        self._earliest_scan_ms = 0  # The earliest scan that a notification may trigger.
        self._cooldown_until_ms = 0
        self._idle_backoff_ms = 0
        self._document_count = 0  # Steward documents stored in the home.
        self._outage_backoff_ms = 0  # Zero while the shared folder is available.
        self._deferred_reason: str | None = None  # Set if another tick was holding the lock.
        self._send_backoff_ms = 0
        self._send_retry_at_ms = 0  # Zero if no retry is scheduled.
        self._required_action: str | None = None
        self._last_tick_wall_ms = 0
        self._last_tick_ms = 0
        self._paces: list[Pace] = []
        self._scans_often = False
        self._is_woken = False
        self._has_succeeded = False  # Whether the peer's own tick of this round has worked.

    def run(self) -> bool:
        """Run ticks until a stop is requested or the identity's files change.

        Returns:
            True if the files changed and the caller must reopen the peer.
        """
        self._peer.is_resident = True
        try:
            with listen_for_wakeups(self._peer.folder, self._wake), self._tidying:
                return self._run_ticks()
        finally:
            self._peer.is_resident = False
            self._agents.close()
            self._bridges.close()

    def _wake(self) -> None:
        self._agents.request_poll()
        self.change_notified = True  # A network drive may report no change at all.
        self._is_woken = True
        self._waiter.wake()

    def _run_ticks(self) -> bool:
        reason: str | None = "start"
        if self._peer.home.problems.get_outage():  # A previous process has recorded it.
            self._outage_backoff_ms = MIN_OUTAGE_BACKOFF_MS
        is_outdated = False
        while not (self._should_stop() or (is_outdated := self._is_outdated())):
            self._tidy_up(self._tidying.settle)
            self._end_rest_if_woken()
            snapshot_ms = self._peer.clock.wall_ms() if get_drive(self._peer.raw_share) else None
            with share_reads(self._peer.raw_share):
                if reason := reason or self._get_tick_reason():
                    self._tick(reason, snapshot_ms)
                if not self._outage_backoff_ms:
                    self._bridges.tick_due()
                has_ticked = self._tick_agents(snapshot_ms) or reason is not None
            if self._has_succeeded and not self._outage_backoff_ms:
                confirm_tick(self._peer)
            self._has_succeeded = False
            if not has_ticked and (wait_ms := self._get_wait_ms()) > 0:
                self._waiter.wait(wait_ms)
            reason = None
        self._tidy_up(self._tidying.finish)
        return is_outdated

    def _is_outdated(self) -> bool:
        """Return whether the identity's files have changed, or an outage has ended with a mount."""
        share = self._peer.identity.share
        may_be_mounted = self._outage_backoff_ms and not (
            get_drive(self._peer.share) or is_url(share)
        )
        return self._peer.is_outdated() or bool(may_be_mounted and find_remote_mount_type(share))

    def _end_rest_if_woken(self) -> None:
        """Serve this machine's processes at once on a network drive, where a tick mostly waits.

        The rests are for floods of files, and a file cannot send a wakeup.
        """
        is_woken, self._is_woken = self._is_woken, False
        must_wait = self._outage_backoff_ms or self._deferred_reason
        if is_woken and not must_wait and get_drive(self._peer.raw_share):
            self._cooldown_until_ms = self._earliest_scan_ms = 0

    def _tidy_up(self, complete_ticks: Callable[[], None]) -> None:
        try:
            complete_ticks()
        except ShareError as error:
            self._handle_outage(error)
        except HomeError:
            pass  # The next tick of that peer reports it, and one agent must not stop the others.

    @property
    def scan_interval_ms(self) -> int:
        """The current time between periodic scans of the shared folder."""
        if self._scans_often:
            return BUSY_SCAN_INTERVAL_MS
        return self._scan_interval_ms if self._polling_reason is None else self._poll_interval_ms

    @property
    def refresh_interval_ms(self) -> int:
        """The time between scans that can see other machines' writes, instead of a cached state."""
        if get_batching(self._peer.share).is_rate_limited:
            return max(self.scan_interval_ms, SNAPSHOT_LIFETIME_MS)
        return self.scan_interval_ms

    def update_watches(self) -> str | None:
        """Subscribe to changes in the folders that are currently relevant.

        Returns:
            The reason for falling back to polling, or None if there is no fallback.
        """
        self._polling_reason = self._notifier.watch_folders(
            [*self._scanner.folders, *sorted(self._agents.folders - self._scanner.folders.keys())]
        )
        return self._polling_reason

    def _now_ms(self) -> int:
        return self._peer.clock.monotonic_ms()

    def _restart_schedule(self) -> None:
        """Wait for the next scheduled time. One tick covers all that a sleep has missed."""
        self._scheduled_ms = self._peer.clock.wall_ms()
        self.next_due_ms = self._peer.schedule.next_ms(self._scheduled_ms)

    def _get_slot_wait_ms(self) -> int:
        """Return the time until the next scheduled tick, or 0 if the clock was set back."""
        now_ms = self._peer.clock.wall_ms()
        if now_ms < self._scheduled_ms:
            return 0
        self._scheduled_ms = now_ms
        return max(self.next_due_ms - now_ms, 0)

    def _get_wait_ms(self) -> int:
        """Return the time until the next action that no notification will trigger."""
        if self._outage_backoff_ms or self._now_ms() < self._cooldown_until_ms:
            return max(self._cooldown_until_ms - self._now_ms(), 1)
        waits = [
            self._get_slot_wait_ms(),
            self._next_scan_ms - self._now_ms(),
            HOME_POLL_INTERVAL_MS,
        ]
        if self.change_notified:
            waits.append(self._earliest_scan_ms - self._now_ms())
        if self._send_retry_at_ms:
            waits.append(self._send_retry_at_ms - self._now_ms())
        return max(min(waits), 0 if self._get_slot_wait_ms() == 0 else 1)

    def _get_tick_reason(self) -> str | None:
        """Return the reason to tick now, or None if no tick is needed."""
        if self._now_ms() < self._cooldown_until_ms:
            return None
        if self._deferred_reason is not None:
            return self._deferred_reason
        try:
            if self._outage_backoff_ms:
                self._scanner.has_new_files()
                return "share"
            if self._get_slot_wait_ms() == 0:
                return "schedule"
            scan_at_ms = self._earliest_scan_ms if self.change_notified else self._next_scan_ms
            if self._now_ms() >= scan_at_ms and self._scan():
                return "change"
            if self._bridges.has_news_for_host() or self._scanner.has_awaited_result():
                return "change"
        except ShareError as error:
            self._handle_outage(error)
            return None
        return self._get_send_reason() or self._get_background_reason()

    def _get_background_reason(self) -> str | None:
        """Return a reason to tick if a pace is due, the chat has ended, or an extension has one."""
        elapsed_ms = self._now_ms() - self._last_tick_ms
        for pace in self._paces:
            if 0 < pace.interval_ms <= elapsed_ms:
                return pace.reason
        if elapsed_ms >= _MIN_CHAT_RESTART_MS and should_start_resident(self._peer):
            return "home"
        for hooks in list_hooks(ServiceHooks):
            if reason := hooks.find_tick_reason(self._peer, elapsed_ms, self._last_tick_wall_ms):
                return reason
        return None

    def _get_send_reason(self) -> str | None:
        """Return a reason to tick if the home changed or a send retry is due, otherwise None."""
        if self._unsent.has_external_write():
            self._send_backoff_ms = 0
            if self._required_action or self._unsent.has_unsent():
                return "home"
            if self._peer.home.message_events.list_unreported_authors():
                is_rate_limited = get_batching(self._peer.share).is_rate_limited
                delay_ms = RATE_LIMITED_PROGRESS_DELAY_MS if is_rate_limited else PROGRESS_DELAY_MS
                due_ms = self._now_ms() + delay_ms
                self._send_retry_at_ms = min(self._send_retry_at_ms or due_ms, due_ms)
        if self._send_retry_at_ms and self._now_ms() >= self._send_retry_at_ms:
            return "retry"
        requested_ms = self._peer.home.state.get(state_keys.TICK_REQUESTED_AT)
        if self._last_tick_wall_ms < requested_ms <= self._peer.clock.wall_ms():
            return "change"
        if pushes.has_become_due(self._peer, self._last_tick_wall_ms):
            return "schedule"
        return None

    def _scan(self) -> bool:
        """Return whether the shared folder has new files. A slow folder is scanned less often."""
        self.change_notified = False
        started_ms = self._now_ms()
        self._refresh_watches()
        self._scanner.prefetch()
        self._agents.prefetch()
        has_new_files = self._scanner.has_new_files()
        self._agents.scan()
        pause_ms = 4 * (self._now_ms() - started_ms)
        self._earliest_scan_ms = self._now_ms() + max(MIN_SCAN_INTERVAL_MS, pause_ms)
        self._next_scan_ms = self._now_ms() + self.scan_interval_ms + pause_ms
        return has_new_files

    def _refresh_watches(self) -> None:
        """Update the watches, and emit an event if the watch mode changed."""
        previous_reason = self._polling_reason
        if self.update_watches() != previous_reason:
            self._emit(
                "watch",
                watch=self._polling_reason or "native",
                poll_interval_ms=self.refresh_interval_ms,
            )

    def _tick(self, reason: str, snapshot_ms: int | None = None) -> None:
        """Run one tick, then update the schedule, the watches and the backoffs."""
        peer = self._peer
        started_ms = self._now_ms()
        wall_ms = peer.clock.wall_ms()
        peer.next_tick_ms = peer.schedule.compute_max_wait_ms(wall_ms)
        is_retry = bool(self._outage_backoff_ms)
        has_started = False
        try:
            if reason != "change":
                # Take a baseline, so that files arriving during the tick count as new.
                self._scanner.has_new_files()
            has_started = True
            report = run_monitored_tick(peer, is_retry=is_retry, tidying=self._tidying)
        except ShareError as error:
            self._handle_outage(error, is_reported=has_started and not is_retry)
            return
        duration_ms = self._now_ms() - started_ms
        if report.state == "busy":
            self._cooldown_until_ms = self._now_ms() + BUSY_RETRY_MS
            self._deferred_reason = reason
            if has_stalled_tick(peer.home, peer.clock.wall_ms()):
                self._emit("stalled", error=STALLED)
            return
        self._has_succeeded = report.state != "paused"
        self._deferred_reason = None
        if self._should_stop() and not report.seq:
            return
        if self._get_slot_wait_ms() == 0 or reason in ("schedule", "share"):
            self._agents.schedule_all()
            self._bridges.schedule_all()
        self._restart_schedule()
        self._last_tick_wall_ms = snapshot_ms or wall_ms
        self._last_tick_ms = started_ms
        self._paces = [hooks.get_pace(peer) for hooks in list_hooks(ServiceHooks)]
        self._scans_often = _may_scan_often(peer) and any(
            # On a network drive, the mere chance of a task is not worth twice the requests.
            pace.is_busy if get_drive(peer.raw_share) else pace.expects_work
            for pace in self._paces
        )
        self._outage_backoff_ms = 0
        self._scanner.select_folders()
        self._refresh_watches()
        self._update_backoffs(report, reason, duration_ms)
        self.change_notified = True  # Files may have arrived during the tick.
        self._emit_tick(report, reason, wall_ms, duration_ms)

    def _tick_agents(self, snapshot_ms: int | None) -> bool:
        """Tick the hosted agents that need it, and return whether there were any."""
        if self._outage_backoff_ms or self._should_stop():
            return False
        started_ms = self._now_ms()
        try:
            if not self._agents.tick_due(snapshot_ms):
                return False
            self._refresh_watches()
        except ShareError as error:
            self._handle_outage(error)
            return False
        self.change_notified = True  # Files may have arrived during the ticks.
        # As after the peer's own tick, a flood of files must not keep the agents ticking.
        self._earliest_scan_ms = self._now_ms() + min(self._now_ms() - started_ms, BUSY_RETRY_MS)
        return True

    def _update_backoffs(self, report: TickReport, reason: str, duration_ms: int) -> None:
        """Set the cooldown after a tick, and schedule a retry if transfers are pending."""
        previous_count = self._document_count
        self._document_count = len(self._peer.home.documents.get_digests())
        did_work = report.received or report.processed or report.delivered or report.published
        if did_work or reason != "change" or self._document_count != previous_count:
            self._idle_backoff_ms = 0
        else:
            self._idle_backoff_ms = min(
                max(2 * self._idle_backoff_ms, MIN_COOLDOWN_MS), MAX_IDLE_BACKOFF_MS
            )
        is_busy = any(pace.is_busy for pace in self._paces)
        if is_busy and (report.processed or reason != "change"):
            duration_ms = min(duration_ms, MAX_BUSY_COOLDOWN_MS)
        self._cooldown_until_ms = self._now_ms() + max(
            MIN_COOLDOWN_MS, duration_ms, self._idle_backoff_ms
        )
        if report.delivered or report.published or report.fetched_bytes:
            self._send_backoff_ms = 0
        self._send_retry_at_ms = 0
        # Retry if a message awaits a receipt, could not be written, or is missing its attachments,
        # and until the last process of an agent that was taken over has ended.
        if report.fetching or self._unsent.has_unsent() or is_stepping_down(self._peer):
            self._send_backoff_ms = min(
                max(2 * self._send_backoff_ms, MIN_SEND_BACKOFF_MS), MAX_SEND_BACKOFF_MS
            )
            self._send_retry_at_ms = self._now_ms() + self._send_backoff_ms

    def _emit_tick(
        self, report: TickReport, reason: str, started_ms: int, duration_ms: int
    ) -> None:
        self._required_action = report.required_action
        self._emit(
            "tick",
            at=started_ms,
            trigger=reason,
            duration_ms=duration_ms,
            next_ms=self.next_due_ms,
            report=report.to_json(),
        )

    def _handle_outage(self, error: ShareError, *, is_reported: bool = False) -> None:
        """Record that the shared folder is unavailable, and double the retry backoff.

        Args:
            error: The error from the shared folder.
            is_reported: The outage was already recorded as a failed tick, which also covers the due
                slot.
        """
        self._emit("outage", error=str(error))
        if not (is_reported or self._outage_backoff_ms):
            record_failed_tick(self._peer, type(error).__name__, str(error))
        self._outage_backoff_ms = min(
            max(2 * self._outage_backoff_ms, MIN_OUTAGE_BACKOFF_MS), MAX_OUTAGE_BACKOFF_MS
        )
        self._cooldown_until_ms = self._now_ms() + self._outage_backoff_ms


def _may_scan_often(peer: LocalPeer) -> bool:
    """Return whether the shared folder is a directory whose polling the user has not slowed."""
    return not is_url(peer.identity.share) and peer.settings.run.poll_s <= RunSettings().poll_s
