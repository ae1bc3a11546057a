"""The loop of a resident peer: it waits for a slot, a wake or the end, and ticks.

Rules: one tick at a time, all in this thread. The first wake acts at once; the next tick comes no
sooner than the last one took, and later where wakes brought nothing, so that no flood can make a
peer tick without end. What failed is told, not raised: the shared folder comes back, or a person
helps. `HomeError` and what nobody expected end the loop; whoever started it begins anew. A shared
folder that is away costs each slot that comes one failed tick, told once, and no more for all the
tries between.
"""

from __future__ import annotations

from collections.abc import Callable

from peer.core.context import Context, stat_identity_files
from peer.core.tick_report import TickReport
from peer.daemon.due_ticks import TickSchedule
from peer.daemon.waiter import Waiter
from peer.daemon.watcher import ChangeNotifier, FolderScanner
from peer.storage import outages
from peer.storage.sent import UnsentMonitor
from peer.tick.runner import record_failed_tick, record_outage, run_monitored_tick
from soma_protocol.errors import ShareError

EmitEvent = Callable[..., None]
MIN_COOLDOWN_MS = 20
MAX_IDLE_BACKOFF_MS = 5_000
FALLBACK_SCAN_INTERVAL_MS = (
    30_000  # between two looks that nobody hinted at, where the system tells of changes
)
MIN_SCAN_INTERVAL_MS = (
    5  # between two looks on hints: names that are none of mine may come in floods
)
HOME_POLL_INTERVAL_MS = 2_000  # between two looks at the own home
BUSY_RETRY_MS = 1_000
MIN_SEND_BACKOFF_MS = 1_000
MAX_SEND_BACKOFF_MS = 600_000
MIN_OUTAGE_BACKOFF_MS = 2_000
MAX_OUTAGE_BACKOFF_MS = 30_000


class DaemonLoop:
    """One peer that stays. `tell(what, **facts)` hears of all that a person may want to know."""

    def __init__(
        self,
        peer: Context,
        schedule: TickSchedule,
        waiter: Waiter,
        notifier: ChangeNotifier,
        *,
        scan_interval_ms: int,
        poll_interval_ms: int = 0,
        should_stop: Callable[[], bool],
        emit: EmitEvent,
    ) -> None:
        """`look_ms`: between two looks at the shared folder that nobody hinted at.

        `poll_ms`: the same where hints were promised, and the system cannot keep that.
        """
        self._peer = peer
        self._schedule = schedule
        self._waiter = waiter
        self._notifier = notifier
        self._scan_interval_ms = scan_interval_ms
        self._poll_interval_ms = poll_interval_ms
        self._should_stop = should_stop
        self._emit = emit
        self._polling_reason: str | None = (
            None  # why the system tells of no changes, where it should
        )
        self._scanner = FolderScanner(peer)
        self._unsent = UnsentMonitor(peer.home.db)
        self._identity_files = stat_identity_files(self._peer.folder)
        self.change_notified = False  # set by whoever hints, before the waiter is woken
        self._next_scan_ms = self._earliest_scan_ms = 0  # looks of its own accord; those on a hint
        self._cooldown_until_ms = 0
        self._idle_backoff_ms = 0
        self._document_count = 0  # how many documents of stewards the home holds
        self._outage_backoff_ms = (
            0  # how long to wait between two tries; 0: the shared folder is there
        )
        self._has_unreported_slot = (
            False  # a slot came after the last word of an outage and before my time
        )
        self._deferred_reason: str | None = (
            None  # why a tick was wanted that found another one running
        )
        self._send_backoff_ms = self._send_retry_at_ms = (
            0  # when to try again what could not be sent; 0: never
        )
        self._required_action: str | None = None

    def run(self) -> bool:
        """Until the end is asked for; True: my files changed, begin anew with them."""
        why: str | None = "start"
        outage = outages.get_outage(self._peer.home.state)
        if outage is not None:  # whoever was here before told of it, and of slots up to then
            self._outage_backoff_ms = MIN_OUTAGE_BACKOFF_MS
            self._has_unreported_slot = self._schedule.was_due_since(
                outage.reported_ms or outage.since_ms
            )
            why = self._get_tick_reason()
        while not self._should_stop():
            if stat_identity_files(self._peer.folder) != self._identity_files:
                return True
            if why is not None:
                self._tick(why)
            elif (wait := self._get_wait_ms()) > 0:
                self._waiter.wait(wait)
            why = self._get_tick_reason()
        return False

    @property
    def scan_interval_ms(self) -> int:
        """Between two looks at the shared folder that nobody hinted at, as it is now."""
        return self._scan_interval_ms if self._polling_reason is None else self._poll_interval_ms

    def update_watches(self) -> str | None:
        """Be told of changes in the folders that matter now; why not, where that cannot be."""
        self._polling_reason = self._notifier.watch_folders(self._scanner.folders)
        return self._polling_reason

    def _now_ms(self) -> int:
        return self._peer.clock.monotonic_ms()

    def _get_wait_ms(self) -> int:
        """Until something is to be done that nobody will wake me for."""
        if self._outage_backoff_ms or self._now_ms() < self._cooldown_until_ms:
            rest = max(self._cooldown_until_ms - self._now_ms(), 1)
            return (
                max(min(rest, self._schedule.wait_ms()), 1)
                if self._slot_overrides_backoff()
                else rest
            )
        waits = [
            self._schedule.wait_ms(),
            self._next_scan_ms - self._now_ms(),
            HOME_POLL_INTERVAL_MS,
        ]
        if self.change_notified:
            waits.append(self._earliest_scan_ms - self._now_ms())
        if self._send_retry_at_ms:
            waits.append(self._send_retry_at_ms - self._now_ms())
        return max(min(waits), 0 if self._schedule.wait_ms() == 0 else 1)

    def _get_tick_reason(self) -> str | None:
        """Why to tick now; None: there is no reason."""
        slot = self._slot_overrides_backoff() and self._schedule.wait_ms() == 0
        if self._now_ms() < self._cooldown_until_ms and not slot:
            return None
        if self._deferred_reason is not None:
            return self._deferred_reason
        try:
            if self._outage_backoff_ms:
                self._scanner.has_new_files()
                return "share"
            if self._schedule.wait_ms() == 0:
                return "schedule"
            look_at = self._earliest_scan_ms if self.change_notified else self._next_scan_ms
            if self._now_ms() >= look_at and self._scan():
                return "news"
        except ShareError as error:
            self._handle_outage(error)
            return None
        if self._unsent.has_external_write():
            self._send_backoff_ms = 0
            if self._required_action or self._unsent.has_unsent():
                return "home"
        return (
            "retry" if self._send_retry_at_ms and self._now_ms() >= self._send_retry_at_ms else None
        )

    def _slot_overrides_backoff(self) -> bool:
        """Whether a slot is not to wait for the next try: the shared folder is away."""
        return bool(self._outage_backoff_ms) and self._deferred_reason is None

    def _scan(self) -> bool:
        """Whether the shared folder has news; a folder that takes long is looked at less."""
        self.change_notified = False
        began = self._now_ms()
        self._refresh_watches()
        found = self._scanner.has_new_files()
        rest = 4 * (self._now_ms() - began)
        self._earliest_scan_ms = self._now_ms() + max(MIN_SCAN_INTERVAL_MS, rest)
        self._next_scan_ms = self._now_ms() + max(self.scan_interval_ms, rest)
        return found

    def _refresh_watches(self) -> None:
        """`follow`; where it is another way than before, that is told."""
        before = self._polling_reason
        if self.update_watches() != before:
            self._emit(
                "watch", watch=self._polling_reason or "native", look_ms=self.scan_interval_ms
            )

    def _tick(self, reason: str) -> None:
        """One tick, and what it means for the next."""
        peer = self._peer
        began = self._now_ms()
        at = peer.clock.wall_ms()
        peer.next_beat_ms = peer.settings.schedule.announced_interval_ms(peer.address, at)
        again = bool(self._outage_backoff_ms)
        began_tick = False
        try:
            if reason != "news":
                self._scanner.has_new_files()  # what comes while the tick reads is news afterwards
            began_tick = True
            report = run_monitored_tick(peer, wait=False, is_retry=again)
        except ShareError as error:
            self._handle_outage(error, is_reported=began_tick and not again)
            return
        took = self._now_ms() - began
        if report.state == "busy":
            self._cooldown_until_ms = self._now_ms() + BUSY_RETRY_MS
            self._deferred_reason = reason
            return
        self._deferred_reason = None
        if self._should_stop() and not report.seq:
            return
        self._schedule.record_tick(peer.next_beat_ms)
        self._outage_backoff_ms = 0
        self._scanner.select_folders()
        self._refresh_watches()
        self._update_backoffs(report, reason, took)
        self.change_notified = True  # something may have come meanwhile
        self._emit_tick(report, reason, at, took)

    def _update_backoffs(self, report: TickReport, reason: str, duration_ms: int) -> None:
        """How long to be deaf for wakes after a tick."""
        signed = self._document_count
        self._document_count = len(self._peer.home.documents.get_digests())
        fruitful = report.received or report.processed or report.delivered or report.published
        if fruitful or reason != "news" or self._document_count != signed:
            self._idle_backoff_ms = 0
        else:
            self._idle_backoff_ms = min(
                max(2 * self._idle_backoff_ms, MIN_COOLDOWN_MS), MAX_IDLE_BACKOFF_MS
            )
        self._cooldown_until_ms = self._now_ms() + max(
            MIN_COOLDOWN_MS, duration_ms, self._idle_backoff_ms
        )
        if report.delivered or report.published or report.fetched:
            self._send_backoff_ms = 0
        self._send_retry_at_ms = 0
        # It waits for a receipt, or the drive refused it; or a message waits for its files.
        if report.fetching or self._unsent.has_unsent():
            self._send_backoff_ms = min(
                max(2 * self._send_backoff_ms, MIN_SEND_BACKOFF_MS), MAX_SEND_BACKOFF_MS
            )
            self._send_retry_at_ms = self._now_ms() + self._send_backoff_ms

    def _emit_tick(
        self, report: TickReport, reason: str, started_ms: int, duration_ms: int
    ) -> None:
        self._required_action = report.human
        self._emit(
            "tick",
            at=started_ms,
            why=reason,
            took_ms=duration_ms,
            next_ms=self._schedule.next_due_ms,
            report=report.to_json(),
        )

    def _handle_outage(self, error: ShareError, *, is_reported: bool = False) -> None:
        """The shared folder cannot be used; it is looked for again, ever more seldom.

        `told`: as a tick that failed, which also stands for the slot that is due.
        """
        self._emit("away", error=str(error))
        slot = (
            self._schedule.skip_slot(self._peer.next_beat_ms)
            if self._schedule.wait_ms() == 0
            else None
        )
        gap = self._has_unreported_slot
        self._has_unreported_slot = False
        if (slot is not None or gap) and not is_reported:
            record_failed_tick(self._peer, type(error).__name__, str(error), slot=slot)
        elif not is_reported and not self._outage_backoff_ms:
            record_outage(self._peer, str(error))
        self._outage_backoff_ms = min(
            max(2 * self._outage_backoff_ms, MIN_OUTAGE_BACKOFF_MS), MAX_OUTAGE_BACKOFF_MS
        )
        self._cooldown_until_ms = self._now_ms() + self._outage_backoff_ms
