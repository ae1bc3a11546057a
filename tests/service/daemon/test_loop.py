"""Tests of the daemon loop on a fake clock."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from peer.bus.delivery import download
from peer.bus.mail.attachments import AttachmentSource
from peer.home import lock
from peer.home.config.settings_editor import update_settings
from peer.home.storage import state_keys
from peer.membership.stewards.halts import sign_halt
from peer.service.daemon.loop import (
    FALLBACK_SCAN_INTERVAL_MS,
    MAX_IDLE_BACKOFF_MS,
    MAX_OUTAGE_BACKOFF_MS,
    MIN_COOLDOWN_MS,
    MIN_SCAN_INTERVAL_MS,
)
from peer.service.daemon.watcher import FolderScanner, NullNotifier
from soma_protocol import HOUR_MS
from soma_protocol.messages import Alert, Insight, InsightTriggers
from soma_registry import layout
from soma_registry.memory import MemoryShare
from tests.support import homes
from tests.support.daemon_loop import BERLIN, MINUTE_MS, LoopHarness, set_local_time
from tests.support.faulty_share import Call, Fault, FaultyShare
from tests.support.network import FolderNetwork, Network


@pytest.fixture
def network() -> Network:
    created = Network(("core", "scout"))
    set_local_time(created, "2026-11-20T05:00:00")
    created.run_rounds(2, hours=0.1)
    return created


@pytest.mark.integration
def test_idle_daemon_ticks_on_schedule_and_writes_only_heartbeats(network: Network) -> None:
    set_local_time(network, "2026-11-21T05:00:00")
    harness = LoopHarness(network)
    with network.inject_faults("core") as share:
        harness.loop = harness.build_loop()
        ticks = harness.run_for(14 * HOUR_MS)
        heartbeats = [path for op, path in share.calls if op == "place" and "heartbeat" in path]
        writes = [
            call
            for call in share.calls
            if call.op in ("place", "remove") and "canary" not in call.path
        ]
    assert ticks == [("start", 0), *(("schedule", hour * HOUR_MS) for hour in (1, 7, 13))]
    assert len(heartbeats) == len(writes) == 4


@pytest.mark.integration
def test_scheduled_tick_starts_after_a_fixed_per_peer_delay(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_local_time(network, "2026-11-21T05:00:00")
    monkeypatch.setattr("peer.home.local_peer.compute_jitter_ms", lambda identity: 7_000)
    assert LoopHarness(network).run_for(3 * HOUR_MS)[1:] == [("schedule", HOUR_MS + 7_000)]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("start", "local_times"),
    [
        ("2026-10-25T00:30:00", ["01:00", "01:30", "02:00", "02:30", "02:00", "02:30", "03:00"]),
        ("2026-03-29T00:30:00", ["01:00", "01:30", "03:00", "03:30", "04:00", "04:30"]),
    ],
)
def test_each_scheduled_tick_runs_once_across_daylight_saving_change(
    network: Network, start: str, local_times: list[str]
) -> None:
    """The daemon also restarts during the repeated hour."""
    set_local_time(network, start)
    harness = LoopHarness(network, cron="*/30 * * * *")
    ticks = harness.run_for(2 * HOUR_MS + 10 * MINUTE_MS)
    harness.loop = harness.build_loop()
    ticks += harness.run_for(4 * HOUR_MS)
    scheduled = [time_ms for reason, time_ms in ticks if reason == "schedule"]
    tick_times = [
        datetime.fromtimestamp((harness.started_ms + time_ms) / 1000, ZoneInfo(BERLIN)).strftime(
            "%H:%M"
        )
        for time_ms in scheduled
    ]
    assert tick_times[: len(local_times)] == local_times


@pytest.mark.integration
def test_one_tick_makes_up_for_all_ticks_missed_while_the_machine_slept(network: Network) -> None:
    """The monotonic clock stops while the machine sleeps for a day."""
    set_local_time(network, "2026-11-21T05:10:00")
    harness = LoopHarness(network, cron="0 * * * *")
    harness.actions[10 * MINUTE_MS] = lambda: network.clock.shift_wall_clock(24 * HOUR_MS)
    ticks = harness.run_for(3 * HOUR_MS)
    assert [reason for reason, _ in ticks] == ["start", *["schedule"] * 4]
    assert ticks[1][1] <= 10 * MINUTE_MS + 2_000
    assert [time_ms for _, time_ms in ticks[2:]] == [
        minute * MINUTE_MS for minute in (50, 110, 170)
    ]


def test_request_of_a_waiting_process_causes_one_tick(network: Network) -> None:
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)

    def request() -> None:
        homes.set_value(harness.peer, state_keys.TICK_REQUESTED_AT, network.clock.wall_ms())

    harness.actions[MINUTE_MS] = request
    assert [reason for reason, _ in harness.run_for(5 * MINUTE_MS)] == ["start", "change"]


@pytest.mark.integration
def test_clock_set_back_a_day_delays_no_tick(network: Network) -> None:
    set_local_time(network, "2026-11-21T05:50:00")
    harness = LoopHarness(network, cron="0 * * * *")
    harness.actions[30 * MINUTE_MS] = lambda: network.clock.shift_wall_clock(-23 * HOUR_MS)
    ticks = [time_ms for reason, time_ms in harness.run_for(12 * HOUR_MS) if reason == "schedule"]
    assert max(b - a for a, b in pairwise(ticks)) <= HOUR_MS


def test_critical_alert_wakes_daemon_once_and_other_published_items_do_not(
    network: Network,
) -> None:
    """RUN-3."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)
    warning = Alert(text='"severity":"critical"')
    alert = Alert(text="the disk is full", severity="critical")
    harness.actions[MINUTE_MS] = partial(network.send, "scout", "all", warning)
    harness.actions[5 * MINUTE_MS] = partial(network.send, "scout", "all", alert)
    [_, (reason, elapsed_ms)] = harness.run_for(20 * MINUTE_MS)
    assert (reason, elapsed_ms // MINUTE_MS) == ("change", 5)
    assert harness.events[-1]["report"]["received"] == 2


def test_lesson_of_an_error_wakes_daemon_and_other_insights_do_not(network: Network) -> None:
    """RUN-3."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)
    rule = Insight(text='"errors":["', triggers=InsightTriggers(always=True))
    lesson = Insight(text="Pass --fresh.", triggers=InsightTriggers(errors=("ledger is held",)))
    harness.actions[MINUTE_MS] = partial(network.send, "scout", "all", rule)
    harness.actions[5 * MINUTE_MS] = partial(network.send, "scout", "all", lesson)
    [_, (reason, elapsed_ms)] = harness.run_for(20 * MINUTE_MS)
    assert (reason, elapsed_ms // MINUTE_MS) == ("change", 5)


def test_message_wakes_daemon_and_burst_is_batched_into_one_tick(network: Network) -> None:
    """RUN-3."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)

    def write(text: str) -> Callable[[], None]:
        def act() -> None:
            network.send("scout", "core", text)
            harness.notify_change()

        return act

    harness.actions |= {60_000: write("one"), 60_001: write("two"), 60_002: write("three")}
    ticks = harness.run_for(10 * MINUTE_MS)
    assert [reason for reason, _ in ticks] == ["start", "change", "change"]
    assert ticks[1][1] == 60_000
    assert ticks[2][1] == 60_000 + MIN_COOLDOWN_MS
    assert homes.list_processed_texts(harness.peer) == ["scout: one", "scout: three", "scout: two"]


def test_polling_finds_message_within_scan_interval(network: Network) -> None:
    """RUN-3."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network, scan_interval_ms=2_000)
    harness.actions[61_000] = lambda: network.send("scout", "core", "one")
    ticks = harness.run_for(5 * MINUTE_MS)
    assert [reason for reason, _ in ticks] == ["start", "change"]
    assert 61_000 <= ticks[1][1] <= 63_000


class FailingNotifier(NullNotifier):
    """A change notifier whose watches the test can make fail and recover."""

    error: str | None = None

    def watch_folders(self, folders: Iterable[str]) -> str | None:
        return self.error


def test_daemon_falls_back_to_polling_when_watches_fail(network: Network) -> None:
    set_local_time(network, "2026-11-21T07:00:00")
    notifier = FailingNotifier()
    harness = LoopHarness(network, notifier=notifier)
    harness.actions[1_000] = lambda: setattr(notifier, "error", "polling, because none are left")
    harness.actions[61_000] = lambda: network.send("scout", "core", "one")
    harness.actions[120_000] = lambda: setattr(notifier, "error", None)
    ticks = harness.run_for(5 * MINUTE_MS)
    assert [reason for reason, _ in ticks] == ["start", "change"]
    assert 61_000 <= ticks[1][1] <= 63_000
    watch_events = [
        (event["watch"], event["poll_interval_ms"])
        for event in harness.events
        if event["event"] == "watch"
    ]
    assert watch_events == [
        ("polling, because none are left", 2_000),
        ("native", FALLBACK_SCAN_INTERVAL_MS),
    ]


def test_heartbeats_and_broadcasts_do_not_wake_daemon(network: Network) -> None:
    """RUN-3."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)

    def publish() -> None:
        network.send("scout", "all", "to all")
        network.tick("scout")
        harness.notify_change()

    harness.actions |= {index * MINUTE_MS: publish for index in range(1, 5)}
    assert harness.run_for(10 * MINUTE_MS) == [("start", 0)]


def test_halt_and_resume_orders_wake_daemon(network: Network) -> None:
    """RUN-3, HALT-4."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)

    def stop() -> None:
        sign_halt(network.signing, "*", "test")
        harness.notify_change()

    def lift() -> None:
        network.resume_all()
        harness.notify_change()

    harness.actions |= {60_000: stop, 120_000: lift}
    ticks = harness.run_for(10 * MINUTE_MS)
    assert ticks == [("start", 0), ("change", 60_000), ("change", 120_000)]
    assert [event["report"]["state"] for event in harness.events] == ["idle", "paused", "idle"]


@pytest.mark.costly
def test_daemon_reacts_immediately_to_each_of_many_halt_and_resume_orders(network: Network) -> None:
    """RUN-3, HALT-4."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)

    def order(index: int) -> None:
        sign_halt(network.signing, "*", "test") if index % 2 else network.resume_all()
        harness.notify_change()

    harness.actions |= {index * 2_000: partial(order, index) for index in range(1, 13)}
    assert harness.run_for(60_000) == [
        ("start", 0),
        *(("change", index * 2_000) for index in range(1, 13)),
    ]


def test_message_left_in_the_senders_outbox_wakes_the_recipients_daemon(network: Network) -> None:
    """RUN-3, SEND-6."""
    set_local_time(network, "2026-11-21T07:00:00")
    closed = Fault(name="denied", op="place", path="peers/core/inbox/*", times=-1)
    network.send("scout", "core", "one", closed)
    harness = LoopHarness(network)

    def write() -> None:
        network.send("scout", "core", "two", closed)
        harness.notify_change()

    harness.actions[60_000] = write
    ticks = harness.run_for(5 * MINUTE_MS)
    assert ("change", 60_000) in ticks
    assert homes.list_processed_texts(harness.peer) == ["scout: one", "scout: two"]


@pytest.mark.integration
def test_daemon_ignores_junk_files_and_slows_down_under_a_flood_of_them(network: Network) -> None:
    """RUN-3."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)
    inbox = layout.inbox_folder("core")

    def junk() -> None:
        network.files.write(f"{inbox}/x.tmp", b"junk")
        harness.notify_change()

    def flood(index: int) -> Callable[[], None]:
        def act() -> None:
            network.files.write(f"{inbox}/stranger.aaaaaaaa.{index}.page", b"junk")
            harness.notify_change()

        return act

    harness.actions[30_000] = junk
    assert harness.run_for(60_000) == [("start", 0)]
    harness.actions |= {60_000 + 10 * index: flood(index) for index in range(1, 6_000)}
    ticks = harness.run_for(60_000)
    assert len(ticks) <= 9 + 60_000 / MAX_IDLE_BACKOFF_MS
    network.send("scout", "core", "one")
    harness.run_for(MAX_IDLE_BACKOFF_MS + FALLBACK_SCAN_INTERVAL_MS)
    assert homes.list_processed_texts(harness.peer) == ["scout: one"]


@pytest.mark.integration
def test_folder_scans_are_rate_limited_under_a_flood_of_file_notifications(
    network: Network,
) -> None:
    """RUN-3."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)
    harness.run_for(30_000)
    harness.actions |= {30_000 + index: harness.notify_change for index in range(2_000)}
    with network.inject_faults("core") as share:
        assert [reason for reason, _ in harness.run_for(10_000)] == ["start"]
        scans = share.calls.count(Call("names", layout.inbox_folder("core")))
    assert 100 <= scans <= 2_000 / MIN_SCAN_INTERVAL_MS + 2


@pytest.mark.costly
def test_daemon_reports_session_events_of_another_process_in_one_prompt_receipt(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SESS-57."""
    network.form_squad()  # A guest is told nothing about sessions.
    network.run_rounds(2, hours=0.1)
    set_local_time(network, "2026-11-21T07:00:00")
    [item_id] = network.send("scout", "core", "one").ids
    harness = LoopHarness(network)
    version = [1]
    monkeypatch.setattr(
        "peer.home.storage.database.Database.get_data_version", lambda self: version[0]
    )

    def record(event: str) -> Callable[[], None]:
        def act() -> None:
            homes.add_message_event(harness.peer, item_id, event, network.clock.wall_ms())
            version[0] += 1

        return act

    harness.actions |= {60_000: record("routed"), 60_500: record("woken")}
    ticks = harness.run_for(10 * MINUTE_MS)
    assert len(ticks) == 2
    assert ticks[1][1] <= 63_000
    [entry] = network.read_receipt("core", "scout")["progress"]
    assert [event["event"] for event in entry["events"]] == ["routed", "woken"]


def test_daemon_sends_message_that_another_process_failed_to_deliver(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A message that was already delivered does not wake it (RUN-3, SEND-1)."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)
    version = [1]
    monkeypatch.setattr(
        "peer.home.storage.database.Database.get_data_version", lambda self: version[0]
    )

    def send(*faults: Fault) -> Callable[[], None]:
        def act() -> None:
            network.send("core", "scout", "one", *faults)
            version[0] += 1

        return act

    harness.actions |= {60_000: send(), 120_500: send(Fault(name="unavailable"))}
    ticks = harness.run_for(10 * MINUTE_MS)
    assert [reason for reason, _ in ticks] == ["start", "home"]
    assert 120_500 <= ticks[1][1] <= 123_000
    network.tick("scout")
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: one"] * 2


def test_daemon_retries_write_with_backoff_after_disk_full(network: Network) -> None:
    """No notification arrives when a full drive has space again (RUN-4)."""
    set_local_time(network, "2026-11-21T07:00:00")
    full = Fault(name="full", op="place", path="peers/scout/inbox/*", times=-1)
    network.send("core", "scout", "one", full)
    harness = LoopHarness(network)
    harness.peer.raw_share = FaultyShare(network.memory, [full])
    harness.actions[20_000] = lambda: setattr(harness.peer, "raw_share", network.memory)
    ticks = harness.run_for(5 * MINUTE_MS)
    assert [reason for reason, _ in ticks][:3] == ["start", "retry", "retry"]
    assert len(ticks) <= 8
    assert homes.count_waiting(harness.peer, "scout@lab.eu") == 0
    network.tick("scout")
    assert homes.list_processed_texts(network.peers["scout"]) == ["core: one"]


def test_late_attachment_is_downloaded_before_next_scheduled_tick(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ATT-2."""
    harness = LoopHarness(network)
    data = bytes(range(250)) * 40
    ciphertext = bytearray()
    monkeypatch.setattr(download, "MAX_TICK_BYTES", 3_000)
    monkeypatch.setattr(download, "CHUNK_BYTES", 1_000)

    def send() -> None:
        network.send("scout", "core", "see file", files=[AttachmentSource("a", lambda: [data])])
        (blob,) = network.list_files("peers/scout/blobs")
        ciphertext.extend(network.read_file(blob))
        network.memory.remove(blob)
        harness.actions[60_000] = lambda: network.memory.write(blob, bytes(ciphertext))

    harness.actions[10_000] = send
    harness.run_for(300_000)
    assert homes.list_processed_texts(network.peers["core"]) == ["scout: see file"]
    ticks = [event for event in harness.events if event["event"] == "tick"]
    (receiving_tick,) = [event for event in ticks if event["report"]["received"]]
    assert 60_000 < receiving_tick["elapsed_ms"] < 150_000
    retries = [event for event in ticks if event["report"]["fetching"]]
    assert len(retries) < 15, "retries back off while nothing arrives"
    assert sum(event["report"]["fetched_bytes"] for event in ticks) == len(ciphertext)


def test_daemon_recovers_from_empty_mount_without_writing_to_it(network: Network) -> None:
    """RUN-4."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network, scan_interval_ms=2_000)
    empty = MemoryShare()
    harness.actions |= {
        60_000: lambda: setattr(harness.peer, "raw_share", empty),
        400_000: lambda: network.send("scout", "core", "one"),
        500_000: lambda: setattr(harness.peer, "raw_share", network.memory),
    }
    ticks = harness.run_for(20 * MINUTE_MS)
    assert [reason for reason, _ in ticks] == ["start", "share"]
    assert 500_000 <= ticks[1][1] <= 500_000 + MAX_OUTAGE_BACKOFF_MS
    retries = [event["elapsed_ms"] for event in harness.events if event["event"] == "outage"]
    assert retries[0] <= 62_000
    assert len(retries) <= 20
    assert empty.list_names("", 9) == []
    assert homes.list_processed_texts(harness.peer) == ["scout: one"]


def test_daemon_retries_a_tick_that_was_blocked_by_another_process_holding_the_lock(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TICK-1."""
    set_local_time(network, "2026-11-21T07:00:00")
    harness = LoopHarness(network)
    taken = [False]

    @contextmanager
    def try_acquire(folder: str | None, name: str = "lock") -> Any:
        yield not taken[0]

    monkeypatch.setattr(lock, "try_acquire", try_acquire)

    def write() -> None:
        taken[0] = True
        network.send("scout", "core", "one")
        harness.notify_change()

    harness.actions |= {60_000: write, 65_500: lambda: taken.__setitem__(0, False)}
    ticks = harness.run_for(5 * MINUTE_MS)
    assert ticks == [("start", 0), ("change", 66_000)]
    assert homes.list_processed_texts(harness.peer) == ["scout: one"]


def test_unadmitted_peer_is_woken_by_roster_that_admits_it(network: Network) -> None:
    """TICK-7."""
    set_local_time(network, "2026-11-21T07:00:00")
    smith = network.add_peer("smith")
    harness = LoopHarness(network, "smith")

    def admit() -> None:
        network.sign_roster({**network.members(), "smith": {smith.signer.key: "active"}})
        harness.notify_change()

    harness.actions[60_000] = admit
    ticks = harness.run_for(5 * MINUTE_MS)
    assert [reason for reason, _ in ticks] == ["start", "change"]
    assert "not admitted" in harness.events[0]["report"]["required_action"]
    assert harness.events[1]["report"]["required_action"] is None


@pytest.mark.integration
def test_stopped_tick_keeps_processed_messages_and_leaves_the_others_for_the_next_tick(
    network: Network,
) -> None:
    for index in range(4):
        network.send("scout", "core", f"{index}")
    core = network.peers["core"]
    calls = [0]

    def should_continue() -> bool:
        calls[0] += 1
        return calls[0] < 3

    core.should_continue = should_continue
    report = network.tick("core")
    assert (report.received, report.processed, report.seq) == (2, 2, 0)
    assert "stopped early" in report.problems[-1]
    core.should_continue = lambda: True
    assert network.tick("core").processed == 2
    assert homes.list_processed_texts(core) == ["scout: 0", "scout: 1", "scout: 2", "scout: 3"]


def test_stopped_tick_is_not_reported_as_completed(network: Network) -> None:
    set_local_time(network, "2026-11-21T05:00:00")
    network.send("scout", "core", "one")
    harness = LoopHarness(network)
    harness.until_ms = 1
    harness.peer.should_continue = lambda: False
    harness.loop._should_stop = lambda: False
    harness.loop._tick("start")
    harness.loop._should_stop = lambda: True
    harness.loop._tick("schedule")
    assert harness.events[-1]["trigger"] == "start"


def test_daemon_watches_only_inbox_charter_and_orders_folders_by_default(network: Network) -> None:
    """RUN-3."""
    scanner = FolderScanner(network.peers["core"])
    assert set(scanner.folders) == {layout.inbox_folder("core"), "charter", "orders"}
    assert scanner.has_new_files()
    assert not scanner.has_new_files()
    network.memory.remove(layout.inbox_folder("core"))
    assert not scanner.has_new_files(), "a missing folder has no new files"


@pytest.mark.parametrize("is_reopened", [False, True])
def test_loop_requests_a_restart_if_settings_changed_since_its_peer_was_opened(
    tmp_path: Path, is_reopened: bool
) -> None:
    network = FolderNetwork(tmp_path)
    update_settings(network.folder("core"), {"schedule.cron": "10m"})
    if is_reopened:
        network.open("core")
    harness = LoopHarness(network)
    harness.until_ms = MINUTE_MS

    must_restart = harness.loop.run()

    assert must_restart is not is_reopened
