"""Tests of failure detection, including local clock jumps and stale mounts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from peer.bus.delivery.write_heartbeat import build_heartbeat
from peer.home.storage import state_keys
from peer.membership.join import leave_network
from peer.membership.stewards.delegation import revoke_key
from peer.membership.stewards.halts import sign_halt, sign_resume
from soma_protocol import HOUR_MS
from soma_registry import layout
from tests.support import homes
from tests.support.heartbeats import sign_heartbeat
from tests.support.network import (
    CLUSTER,
    DAY_MS,
    FIVE_PEERS,
    FakeClock,
    Network,
    fail_always,
    hide_path,
    make_network,
)
from tests.support.peer_cli import make_network as make_cli_network

SIX_PEERS = (*FIVE_PEERS, "zoe")


def _track_scout_states(
    network: Network, hours: float, *, every: float = 0.5
) -> list[tuple[float, str]]:
    """Tick only core, and return (hours, state) for each change in its view of scout."""
    changes: list[tuple[float, str]] = []
    elapsed_hours = 0.0
    while elapsed_hours < hours:
        elapsed_hours += every
        network.run_rounds(1, hours=every, only=["core"])
        state = network.neighbour_states("core")["scout"]
        if not changes or changes[-1][1] != state:
            changes.append((elapsed_hours, state))
    return changes


def _make_synced_network() -> Network:
    """Return a network in which core has just seen scout's heartbeat, with six-hour intervals."""
    network = make_network()
    network.tick("scout")
    network.tick("core")
    return network


@pytest.mark.integration
def test_silent_neighbour_becomes_late_then_suspect_then_dead() -> None:
    """The thresholds are 1.3, 1.8 and 2.4 announced intervals (HEALTH-2)."""
    changes = _track_scout_states(_make_synced_network(), 24)
    assert [state for _, state in changes] == ["alive", "late", "suspect", "dead"]
    for (hours, _), periods in zip(changes[1:], (1.3, 1.8, 2.4), strict=True):
        assert abs(hours / 6 - periods) < 0.15


@pytest.mark.integration
def test_dead_neighbour_opens_one_problem_that_clears_on_return() -> None:
    """HEALTH-2."""
    network = _make_synced_network()
    _track_scout_states(network, 60)
    assert network.problem_keys("core") == ["dead_peer:scout"]
    since = homes.list_problems(network.peers["core"])[0].since_ms
    _track_scout_states(network, 60)
    assert homes.list_problems(network.peers["core"])[0].since_ms == since
    network.tick("scout")
    network.tick("core")
    assert network.neighbour_states("core") == {"scout": "alive"}
    assert network.problem_keys("core") == []
    _track_scout_states(network, 120)
    assert network.problem_keys("core") == ["dead_peer:scout"]


def test_wrong_timestamp_in_heartbeat_does_not_affect_liveness() -> None:
    """HEALTH-2."""
    network = _make_synced_network()
    scout = network.peers["scout"]
    for timestamp_ms in (0, network.clock.wall - DAY_MS, network.clock.wall + DAY_MS, 2**53 - 1):
        with scout.home.transaction():
            seq = homes.get_value(scout, state_keys.HEARTBEAT_SEQ) + 1
            homes.set_value(scout, state_keys.HEARTBEAT_SEQ, seq)
        heartbeat = replace(build_heartbeat(scout, "idle", seq, False), at=timestamp_ms)
        network.files.write(
            layout.heartbeat_path("scout"),
            sign_heartbeat(scout, heartbeat),
        )
        network.run_rounds(1, hours=6, only=["core"])
        assert network.neighbour_states("core") == {"scout": "alive"}


@pytest.mark.integration
@pytest.mark.parametrize("hours", [24, -24, 24 * 365, -24 * 365])
def test_local_wall_clock_jump_leaves_neighbours_alive(hours: int) -> None:
    """HEALTH-2, HEALTH-5."""
    network = _make_synced_network()
    network.clock.shift_wall_clock(hours * HOUR_MS)
    for _ in range(3):
        network.run_rounds(1, hours=0.2, only=["core"])
        assert network.neighbour_states("core") == {"scout": "alive"}
    changes = _track_scout_states(network, 24)
    assert [state for _, state in changes] == ["alive", "late", "suspect", "dead"]


@pytest.mark.integration
@pytest.mark.parametrize("hours", [24, -24, 24 * 365, -24 * 365])
@pytest.mark.parametrize("downtime_hours", [0.01, 2])
def test_reboot_with_wrong_clock_leaves_neighbours_alive(hours: int, downtime_hours: float) -> None:
    """HEALTH-2, HEALTH-5."""
    network = _make_synced_network()
    network.run_rounds(1, hours=1, only=["core"])
    network.clock.reboot(round(downtime_hours * HOUR_MS))
    network.clock.shift_wall_clock(hours * HOUR_MS)
    for _ in range(5):
        network.run_rounds(1, hours=0.2, only=["core"])
        assert network.neighbour_states("core") == {"scout": "alive"}
    changes = _track_scout_states(network, 30)
    assert [state for _, state in changes] == ["alive", "late", "suspect", "dead"]


def test_heartbeat_age_is_preserved_across_reboot() -> None:
    """HEALTH-2."""
    network = _make_synced_network()
    network.run_rounds(1, hours=5, only=["core"])
    network.clock.reboot(round(0.5 * HOUR_MS))
    network.run_rounds(1, hours=0.5, only=["core"])
    changes = _track_scout_states(network, 24)
    assert changes[-1][1] == "dead"
    assert abs((changes[-1][0] + 6) / 6 - 2.4) < 0.2


def test_heartbeat_age_is_not_negative_after_reboot_with_earlier_clock() -> None:
    """HEALTH-2."""
    network = _make_synced_network()
    network.clock.reboot()
    network.clock.shift_wall_clock(-20 * 60_000)
    [report] = network.run_rounds(1, hours=0.1, only=["core"])
    [row] = report.peers
    assert row["state"] == "alive"
    assert row["phi"] < 0.1
    assert row["last_seen_s"] >= 0


def test_clock_jump_delays_suspecting_a_silent_peer_by_only_one_tick() -> None:
    """HEALTH-5."""
    network = _make_synced_network()
    network.clock.advance(13 * HOUR_MS)
    network.clock.shift_wall_clock(DAY_MS)
    network.tick("core")
    assert network.neighbour_states("core")["scout"] in ("alive", "late")
    network.run_rounds(1, hours=0.1, only=["core"])
    assert network.neighbour_states("core")["scout"] in ("suspect", "dead")


def test_neighbours_are_still_considered_alive_after_the_local_machine_wakes_from_sleep() -> None:
    """The wall clock advances nine hours while the monotonic clock stops (HEALTH-5)."""
    network = make_network(*FIVE_PEERS)
    network.run_rounds(1)
    network.clock.shift_wall_clock(9 * HOUR_MS)
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"alive"}


def test_peers_that_all_go_silent_at_once_are_not_declared_dead_for_three_ticks() -> None:
    """HEALTH-5."""
    network = make_network(*SIX_PEERS)
    network.tick("core")
    network.clock.advance(16 * HOUR_MS)
    for _ in range(3):
        network.run_rounds(1, hours=0.1, only=["core"])
        assert set(network.neighbour_states("core").values()) <= {"alive", "late"}
        assert network.problem_keys("core") == []
    network.run_rounds(1, hours=0.1, only=["core"])
    assert set(network.neighbour_states("core").values()) == {"dead"}


def test_peers_that_all_go_silent_at_once_are_eventually_declared_dead() -> None:
    """HEALTH-5."""
    network = make_network(*SIX_PEERS)
    network.run_rounds(1)
    for _ in range(12):
        network.run_rounds(1, only=["core"])
    assert set(network.neighbour_states("core").values()) == {"dead"}
    assert len(network.problem_keys("core")) == 5


def test_silent_peers_are_declared_dead_without_grace_period_if_only_half_are_silent() -> None:
    """HEALTH-5."""
    network = make_network(*FIVE_PEERS)
    network.run_rounds(1)
    for _ in range(5):
        network.run_rounds(1, only=["core", "librarian", "scout"])
    assert network.neighbour_states("core") == {
        "librarian": "alive",
        "scout": "alive",
        "smith": "dead",
        "warden": "dead",
    }


def test_silent_peers_are_declared_dead_without_grace_period_in_a_four_peer_cluster() -> None:
    """HEALTH-5."""
    network = make_network("core", "scout", "smith", "warden")
    network.tick("core")
    network.clock.advance(30 * HOUR_MS)
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"dead"}


def test_stale_mount_does_not_mark_neighbours_dead() -> None:
    """HEALTH-5."""
    network = make_network(*SIX_PEERS)
    network.run_rounds(1)
    stale = {name: network.read_file(layout.heartbeat_path(name)) for name in SIX_PEERS}
    for _ in range(3):
        network.clock.advance(14 * HOUR_MS)
        for name in SIX_PEERS[1:]:
            network.tick(name)
        current = {name: network.read_file(layout.heartbeat_path(name)) for name in SIX_PEERS}
        for name in SIX_PEERS[1:]:
            network.memory.write(layout.heartbeat_path(name), stale[name])
        network.tick("core")
        assert set(network.neighbour_states("core").values()) <= {"alive", "late"}
        for name in SIX_PEERS[1:]:
            network.memory.write(layout.heartbeat_path(name), current[name])
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"alive"}
    assert network.problem_keys("core") == []


@pytest.mark.integration
@pytest.mark.parametrize("fault", ["unavailable", "denied", "missing"])
def test_unreadable_heartbeats_neither_fail_tick_nor_mark_peers_dead(fault: str) -> None:
    """HEALTH-5."""
    network = make_network(*SIX_PEERS)
    network.run_rounds(1)
    for _ in range(3):
        network.clock.advance(15 * HOUR_MS)
        report = network.tick("core", fail_always(fault, "read", "peers/[!c]*/heartbeat.json"))
        assert report.state == "idle"
        assert len(report.problems) == (0 if fault == "missing" else 5)
        assert "dead" not in network.neighbour_states("core").values()
    network.run_rounds(1, hours=0.1)
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"alive"}


def test_halted_neighbour_is_shown_as_dead_while_it_is_silent() -> None:
    """HEALTH-7."""
    network = make_network("core", "scout", "smith")
    sign_halt(network.signing, f"scout@{CLUSTER}", "")
    for _ in range(8):
        network.run_rounds(1, only=["core", "smith"])
    assert network.neighbour_states("core")["scout"] == "dead"
    network.run_rounds(2)
    assert network.neighbour_states("core")["scout"] == "halted"
    assert network.problem_keys("core") == []


def test_revoked_neighbour_is_reported_once_and_recovers_with_new_key() -> None:
    """It stays revoked while a thief signs heartbeats with the old key (HEALTH-7)."""
    network = make_network("core", "scout", "smith")
    scout = network.peers["scout"]
    reports = []
    revoke_key(network.signing, scout.signer.key, CLUSTER, "stolen")
    for number in range(6):
        heartbeat = build_heartbeat(scout, "idle", 100 + number, False)
        network.files.write(
            layout.heartbeat_path("scout"),
            sign_heartbeat(scout, heartbeat),
        )
        reports.append(network.run_rounds(1, only=["core", "smith"])[0])
    assert [len(report.problems) for report in reports] == [1, 0, 0, 0, 0, 0]
    assert "scout is revoked" in reports[0].problems[0]
    assert {row["name"]: row["state"] for row in reports[-1].peers}["scout"] == "revoked"
    assert [report.quarantined for report in reports] == [0] * 6
    assert network.problem_keys("core") == []
    network.rekey("scout", "compromised")
    network.run_rounds(2)
    assert network.neighbour_states("core")["scout"] == "alive"


@pytest.mark.integration
def test_liveness_of_other_peers_is_unknown_while_shared_folder_is_unavailable(
    tmp_path: Path,
) -> None:
    """HEALTH-7."""
    cli = make_cli_network(tmp_path)
    cli.share.rename(tmp_path / "away")
    rows = cli("member", "list", "--as", "core", "--json").json[:-1]
    assert {row["state"] for row in rows} == {"unknown"}
    assert all(row["last_seen_s"] is not None for row in rows)
    (tmp_path / "away").rename(cli.share)
    report = cli("tick", "--as", "core", "--json").json
    assert {row["state"] for row in report["peers"]} == {"alive"}


def test_silent_neighbour_is_dead_once_its_halt_is_lifted() -> None:
    """HEALTH-7."""
    network = make_network("core", "scout", "smith")
    sign_halt(network.signing, f"scout@{CLUSTER}", "")
    network.run_rounds(2)
    assert network.read_heartbeat("scout")["halted"] is True
    sign_resume(network.signing, "*")
    for _ in range(8):
        network.run_rounds(1, only=["core", "smith"])
    assert network.neighbour_states("core")["scout"] == "dead"


def test_silent_peer_is_declared_dead_even_if_its_heartbeat_claimed_it_was_halted() -> None:
    """HEALTH-7."""
    network = make_network("core", "scout", "smith")
    scout = network.peers["scout"]
    heartbeat = replace(build_heartbeat(scout, "idle", 99, True), halted=True)
    network.files.write(layout.heartbeat_path("scout"), sign_heartbeat(scout, heartbeat))
    for _ in range(8):
        network.run_rounds(1, only=["core", "smith"])
    assert network.neighbour_states("core")["scout"] == "dead"


def test_peer_that_left_has_unknown_liveness_and_raises_no_problem() -> None:
    """HEALTH-7."""
    network = make_network("core", "scout", "smith")
    leave_network(network.peers["scout"])
    for _ in range(8):
        network.run_rounds(1, only=["core", "smith"])
    assert network.neighbour_states("core")["scout"] == "unknown"
    assert network.problem_keys("core") == []
    [row] = [row for row in network.tick("core").peers if row["name"] == "scout"]
    assert row["left"] is True
    assert network.tick("scout").state == "paused"


def test_problem_about_a_dead_member_clears_when_it_is_removed_from_the_roster() -> None:
    """HEALTH-2."""
    network = make_network("core", "scout", "smith")
    for _ in range(8):
        network.run_rounds(1, only=["core", "scout"])
    assert network.problem_keys("core") == ["dead_peer:smith"]
    members = network.members()
    members.pop("smith")
    network.sign_roster(members)
    network.run_rounds(1, only=["core", "scout"])
    assert network.problem_keys("core") == []


def test_liveness_of_a_new_member_is_unknown_until_its_first_heartbeat() -> None:
    """HEALTH-7."""
    network = make_network("core", "scout")
    members = network.members()
    members["late"] = {network.add_peer("late").signer.key: "active"}
    network.sign_roster(members)
    for _ in range(6):
        report = network.run_rounds(1, only=["scout", "core"])[1]
    states = {row["name"]: row["state"] for row in report.peers}
    assert states == {"late": "unknown", "scout": "alive"}
    network.run_rounds(2, only=["late", "scout", "core"])
    assert network.neighbour_states("core")["late"] == "alive"


def test_liveness_of_other_peers_is_unknown_while_the_latest_roster_is_missing() -> None:
    """HEALTH-7."""
    network = make_network("core", "scout", "smith")
    roster = network.sign_roster(network.members())
    network.tick("scout")
    report = network.tick("core", hide_path(layout.document_path("soma/roster/1", 3, roster.hash)))
    assert {row["state"] for row in report.peers} == {"unknown"}


def test_peer_announcing_a_longer_heartbeat_interval_is_suspected_dead_later() -> None:
    """HEALTH-2."""
    network = make_network()
    network.peers["scout"].next_tick_ms = 3 * DAY_MS
    network.tick("scout")
    network.tick("core")
    changes = _track_scout_states(network, 10 * 24, every=6)
    assert [state for _, state in changes] == ["alive", "late", "suspect", "dead"]
    assert changes[1][0] > 72
    assert changes[-1][0] > 150


def test_heartbeat_written_to_announce_a_waiting_message_marks_its_sender_alive() -> None:
    """HEALTH-2, SEND-6."""
    network = _make_synced_network()
    _track_scout_states(network, 9)
    assert network.neighbour_states("core")["scout"] == "late"
    network.send("scout", "core", "hello", fail_always("denied", "place", "peers/core/inbox*"))
    network.tick("core")
    assert network.neighbour_states("core")["scout"] == "alive"


@pytest.mark.integration
def test_peers_with_skewed_clocks_never_suspect_each_other() -> None:
    """HEALTH-2."""
    network = make_network(*FIVE_PEERS)
    clocks = {}
    for number, name in enumerate(FIVE_PEERS):
        clock = FakeClock()
        clock.wall += (number - 2) * DAY_MS
        network.peers[name].clock = clocks[name] = clock
    for turn in range(12):
        for number, name in enumerate(FIVE_PEERS):
            clocks[name].advance(6 * HOUR_MS)
            if name == "smith":
                clocks[name].shift_wall_clock(-7 * HOUR_MS)
            if turn % 4 == number % 4:
                clocks[name].reboot(1_000)
            network.tick(name)
        for name in FIVE_PEERS:
            assert "dead" not in network.neighbour_states(name).values()
            assert "suspect" not in network.neighbour_states(name).values()
