"""Run the daemon loop on a fake clock, with scheduled test actions."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

from peer.home.config.settings import ScheduleSettings, Settings
from peer.service.daemon.loop import (
    FALLBACK_SCAN_INTERVAL_MS,
    DaemonLoop,
)
from peer.service.daemon.watcher import ChangeNotifier, NullNotifier
from tests.support.network import FolderNetwork, Network

BERLIN = "Europe/Berlin"


MINUTE_MS = 60_000


class LoopHarness:
    """A peer's daemon loop on a fake clock. The harness is also the loop's waiter.

    Attributes:
        actions: The functions to call, by milliseconds since the start.
        events: The events that the loop emitted, each with its `elapsed_ms`.
    """

    def __init__(
        self,
        network: Network | FolderNetwork,
        name: str = "core",
        *,
        cron: str = "0 */6 * * *",
        scan_interval_ms: int = FALLBACK_SCAN_INTERVAL_MS,
        notifier: ChangeNotifier | None = None,
    ) -> None:
        self.network = network
        self.clock = network.clock
        self.peer = network.peers[name]
        self.peer.settings = Settings(schedule=ScheduleSettings(cron=cron, zone=BERLIN))
        self.actions: dict[int, Callable[[], object]] = {}
        self.events: list[dict[str, Any]] = []
        self.until_ms = 0
        self.started_ms = self.clock.wall_ms()
        self.elapsed_ms = 0
        self.scan_interval_ms = scan_interval_ms
        self.notifier = notifier or NullNotifier()
        self.loop = self.build_loop()

    def build_loop(self) -> DaemonLoop:
        """Create a new loop on the same home, as a restarted daemon would."""
        return DaemonLoop(
            self.peer,
            self,
            self.notifier,
            scan_interval_ms=self.scan_interval_ms,
            poll_interval_ms=2_000,
            should_stop=lambda: self.elapsed_ms >= self.until_ms,
            emit=self.record_event,
        )

    def record_event(self, event: str, **fields: Any) -> None:
        self.events.append({"event": event, "elapsed_ms": self.elapsed_ms, **fields})

    def wait(self, ms: int) -> None:
        """Advance the clock by `ms`, or only as far as the next action, which is then run."""
        assert ms >= 1, "the loop is busy-waiting"
        due = [target_ms for target_ms in self.actions if target_ms < self.elapsed_ms + ms]
        target_ms = min(due, default=self.elapsed_ms + ms)
        self.clock.advance(max(target_ms - self.elapsed_ms, 0))
        self.elapsed_ms = max(target_ms, self.elapsed_ms)
        if due:
            self.actions.pop(target_ms)()

    def wake(self) -> None:
        """Do nothing, because no other thread is waiting."""

    def run_for(self, ms: int) -> list[tuple[str, int]]:
        """Run the loop for `ms`, and return the reason and elapsed time of each tick."""
        self.until_ms += ms
        start = len(self.events)
        assert self.loop.run() is False
        return [
            (event["trigger"], event["elapsed_ms"])
            for event in self.events[start:]
            if event["event"] == "tick"
        ]

    def notify_change(self) -> None:
        self.loop.change_notified = True


def set_local_time(network: Network | FolderNetwork, local: str) -> None:
    """Set the network's wall clock to a local time in Berlin."""
    target = datetime.fromisoformat(local).replace(tzinfo=ZoneInfo(BERLIN))
    network.clock.shift_wall_clock(int(target.timestamp() * 1000) - network.clock.wall_ms())
