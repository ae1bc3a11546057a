"""Health: what silence means, told once, and never because my own clock or mount is wrong."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from peer.delivery.write_heartbeat import build_heartbeat
from peer.membership.join import leave_network
from peer.stewards.delegation import revoke_key
from peer.stewards.halts import sign_halt, sign_resume
from soma_protocol import HOUR_MS, peer_documents
from soma_registry import layout
from tests.support import homes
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
from tests.support.peer_cli import make_network as typed

SIX = (*FIVE_PEERS, "zoe")


def _watch(network: Network, hours: float, *, every: float = 0.5) -> list[tuple[float, str]]:
    """What core thinks of scout while only core ticks: (hours, state) where it changes."""
    found: list[tuple[float, str]] = []
    passed = 0.0
    while passed < hours:
        passed += every
        network.run_rounds(1, hours=every, only=["core"])
        state = network.neighbour_states("core")["scout"]
        if not found or found[-1][1] != state:
            found.append((passed, state))
    return found


def _fresh() -> Network:
    """Core has just seen scout's newest beat; both announce six hours."""
    network = make_network()
    network.tick("scout")
    network.tick("core")
    return network


def test_states_over_time() -> None:
    """HEALTH-4: late at 1.3, suspect at 1.8, dead at 2.4 announced periods (DESIGN §10)."""
    found = _watch(_fresh(), 24)
    assert [state for _, state in found] == ["alive", "late", "suspect", "dead"]
    for (hours, _), periods in zip(found[1:], (1.3, 1.8, 2.4), strict=True):
        assert abs(hours / 6 - periods) < 0.15


def test_a_death_is_told_once_and_taken_back_when_it_returns() -> None:
    """HEALTH-4: one concern, however often it is looked at; gone with the first new beat."""
    network = _fresh()
    _watch(network, 60)
    assert network.notice_keys("core") == ["dead:scout"]
    since = homes.list_notices(network.peers["core"])[0].since_ms
    _watch(network, 60)
    assert homes.list_notices(network.peers["core"])[0].since_ms == since
    network.tick("scout")
    network.tick("core")
    assert network.neighbour_states("core") == {"scout": "alive"}
    assert network.notice_keys("core") == []
    _watch(network, 120)
    assert network.notice_keys("core") == ["dead:scout"]


def test_the_neighbours_clock_counts_nothing() -> None:
    """HEALTH-4: `at` of a beat may be a day off, in either direction, or 1970."""
    network = _fresh()
    scout = network.peers["scout"]
    for at in (0, network.clock.wall - DAY_MS, network.clock.wall + DAY_MS, 2**53 - 1):
        with scout.home.transaction():
            seq = homes.get_int(scout, "beat_seq") + 1
            homes.set_value(scout, "beat_seq", seq)
        beat = replace(build_heartbeat(scout, "idle", seq, False), at=at)
        network.memory.write(
            layout.heartbeat_path("scout"), peer_documents.sign_peer_document(beat, scout.signer)
        )
        network.run_rounds(1, hours=6, only=["core"])
        assert network.neighbour_states("core") == {"scout": "alive"}


@pytest.mark.parametrize("hours", [24, -24, 24 * 365, -24 * 365])
def test_a_jump_of_my_wall_clock_kills_nobody(hours: int) -> None:
    """HEALTH-4, HEALTH-5: elapsed time is monotonic; three ticks after the jump all are alive."""
    network = _fresh()
    network.clock.shift_wall_clock(hours * HOUR_MS)
    for _ in range(3):
        network.run_rounds(1, hours=0.2, only=["core"])
        assert network.neighbour_states("core") == {"scout": "alive"}
    found = _watch(network, 24)
    assert [state for _, state in found] == ["alive", "late", "suspect", "dead"]


@pytest.mark.parametrize("hours", [24, -24, 24 * 365, -24 * 365])
@pytest.mark.parametrize("down", [0.01, 2])
def test_a_reboot_with_a_wrong_clock_kills_nobody(hours: int, down: float) -> None:
    """HEALTH-4, HEALTH-5: the wall clock is all there is, and it lies."""
    network = _fresh()
    network.run_rounds(1, hours=1, only=["core"])
    network.clock.reboot(round(down * HOUR_MS))
    network.clock.shift_wall_clock(hours * HOUR_MS)
    for _ in range(5):
        network.run_rounds(1, hours=0.2, only=["core"])
        assert network.neighbour_states("core") == {"scout": "alive"}
    found = _watch(network, 30)
    assert [state for _, state in found] == ["alive", "late", "suspect", "dead"]


def test_a_reboot_keeps_the_time_that_passed() -> None:
    """HEALTH-4: across a reboot with a true clock the silence goes on."""
    network = _fresh()
    network.run_rounds(1, hours=5, only=["core"])
    network.clock.reboot(round(0.5 * HOUR_MS))
    network.run_rounds(1, hours=0.5, only=["core"])
    found = _watch(network, 24)
    assert found[-1][1] == "dead"
    assert abs((found[-1][0] + 6) / 6 - 2.4) < 0.2


def test_a_clock_set_back_across_a_reboot_never_counts_below_zero() -> None:
    """HEALTH-4: elapsed is never negative, so φ is 0 and not a complaint."""
    network = _fresh()
    network.clock.reboot()
    network.clock.shift_wall_clock(-20 * 60_000)
    [report] = network.run_rounds(1, hours=0.1, only=["core"])
    [row] = report.peers
    assert row["state"] == "alive"
    assert row["phi"] < 0.1
    assert row["last_seen_s"] >= 0


def test_a_jump_delays_suspicion_by_one_tick_only() -> None:
    """HEALTH-5: who is really silent is suspect at the next look."""
    network = _fresh()
    network.clock.advance(13 * HOUR_MS)
    network.clock.shift_wall_clock(DAY_MS)
    network.tick("core")
    assert network.neighbour_states("core")["scout"] in ("alive", "late")
    network.run_rounds(1, hours=0.1, only=["core"])
    assert network.neighbour_states("core")["scout"] in ("suspect", "dead")


def test_a_laptop_that_slept_kills_nobody() -> None:
    """HEALTH-5: the wall clock moved by nine hours, the monotonic clock stood still."""
    network = make_network(*FIVE_PEERS)
    network.run_rounds(1)
    network.clock.shift_wall_clock(9 * HOUR_MS)
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"alive"}


# ------------------------------------------------------------------------------ own fault


def test_mass_silence_is_my_own_fault_first() -> None:
    """HEALTH-6: five of five fall silent in one tick: nobody becomes suspect for three ticks."""
    network = make_network(*SIX)
    network.tick("core")
    network.clock.advance(16 * HOUR_MS)
    for _ in range(3):
        network.run_rounds(1, hours=0.1, only=["core"])
        assert set(network.neighbour_states("core").values()) <= {"alive", "late"}
        assert network.notice_keys("core") == []
    network.run_rounds(1, hours=0.1, only=["core"])
    assert set(network.neighbour_states("core").values()) == {"dead"}


def test_when_all_really_died_it_is_said_in_the_end() -> None:
    """HEALTH-6: patience ends, and is not begun again for the same silence."""
    network = make_network(*SIX)
    network.run_rounds(1)
    for _ in range(12):
        network.run_rounds(1, only=["core"])
    assert set(network.neighbour_states("core").values()) == {"dead"}
    assert len(network.notice_keys("core")) == 5


def test_half_of_them_is_no_fault_of_mine() -> None:
    """HEALTH-6: more than half it must be; two of four are just dead."""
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


def test_three_neighbours_are_too_few_to_blame_myself() -> None:
    """HEALTH-6: of three all may be dead at once."""
    network = make_network("core", "scout", "smith", "warden")
    network.tick("core")
    network.clock.advance(30 * HOUR_MS)
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"dead"}


def test_a_mount_that_shows_old_heartbeats_kills_nobody() -> None:
    """HEALTH-6: the drive shows nothing new for three ticks, then all at once."""
    network = make_network(*SIX)
    network.run_rounds(1)
    stale = {name: network.read_file(layout.heartbeat_path(name)) for name in SIX}
    for _ in range(3):
        network.clock.advance(14 * HOUR_MS)
        for name in SIX[1:]:
            network.tick(name)
        now = {name: network.read_file(layout.heartbeat_path(name)) for name in SIX}
        for name in SIX[1:]:
            network.memory.write(layout.heartbeat_path(name), stale[name])
        network.tick("core")
        assert set(network.neighbour_states("core").values()) <= {"alive", "late"}
        for name in SIX[1:]:
            network.memory.write(layout.heartbeat_path(name), now[name])
    network.tick("core")
    assert set(network.neighbour_states("core").values()) == {"alive"}
    assert network.notice_keys("core") == []


@pytest.mark.parametrize("fault", ["unavailable", "denied", "missing"])
def test_heartbeats_that_cannot_be_read_are_silence_and_no_news(fault: str) -> None:
    """HEALTH-6: errors are said; the tick goes on; after they end all are alive."""
    network = make_network(*SIX)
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


# ------------------------------------------------------------------------------ not silent


def test_a_halted_neighbour_is_halted_and_not_dead() -> None:
    """HEALTH-7: shown halted while the halt is in force, whether it ticks or not."""
    network = make_network("core", "scout", "smith")
    sign_halt(network.signing, f"scout@{CLUSTER}", "")
    for _ in range(8):
        network.run_rounds(1, only=["core", "smith"])
    assert network.neighbour_states("core")["scout"] == "halted"
    assert network.notice_keys("core") == []


def test_a_revoked_neighbour_is_revoked_and_that_is_told_once() -> None:
    """HEALTH-7: also while whoever stole its key goes on beating; a new key brings it back."""
    network = make_network("core", "scout", "smith")
    scout = network.peers["scout"]
    reports = []
    revoke_key(network.signing, scout.signer.key, CLUSTER, "stolen")
    for number in range(6):
        beat = build_heartbeat(scout, "idle", 100 + number, False)
        network.memory.write(
            layout.heartbeat_path("scout"), peer_documents.sign_peer_document(beat, scout.signer)
        )
        reports.append(network.run_rounds(1, only=["core", "smith"])[0])
    assert [len(report.problems) for report in reports] == [1, 0, 0, 0, 0, 0]
    assert "scout is revoked" in reports[0].problems[0]
    assert {row["name"]: row["state"] for row in reports[-1].peers}["scout"] == "revoked"
    assert [report.quarantined for report in reports] == [0] * 6
    assert network.notice_keys("core") == []
    network.rekey("scout", "compromised")
    network.run_rounds(2)
    assert network.neighbour_states("core")["scout"] == "alive"


def test_nobody_is_alive_in_a_folder_that_is_away(tmp_path: Path) -> None:
    """HEALTH-8: when they were last seen is all that is known."""
    typist = typed(tmp_path)
    typist.share.rename(tmp_path / "away")
    rows = typist("peers", "--as", "core", "--json").json
    assert {row["state"] for row in rows} == {"unknown"}
    assert all(row["last_seen_s"] is not None for row in rows)
    (tmp_path / "away").rename(typist.share)
    report = typist("tick", "--as", "core", "--json").json
    assert {row["state"] for row in report["peers"]} == {"alive"}


def test_after_the_resume_a_dead_neighbour_is_dead() -> None:
    """HEALTH-7: what it said of itself while it was halted does not hide its death."""
    network = make_network("core", "scout", "smith")
    sign_halt(network.signing, f"scout@{CLUSTER}", "")
    network.run_rounds(2)
    assert network.read_heartbeat("scout")["halted"] is True
    sign_resume(network.signing, "*")
    for _ in range(8):
        network.run_rounds(1, only=["core", "smith"])
    assert network.neighbour_states("core")["scout"] == "dead"


def test_a_claim_to_be_halted_hides_no_death() -> None:
    """HEALTH-7: halted is whom an order covers, not who says so."""
    network = make_network("core", "scout", "smith")
    scout = network.peers["scout"]
    beat = replace(build_heartbeat(scout, "idle", 99, True), halted=True)
    network.memory.write(
        layout.heartbeat_path("scout"), peer_documents.sign_peer_document(beat, scout.signer)
    )
    for _ in range(8):
        network.run_rounds(1, only=["core", "smith"])
    assert network.neighbour_states("core")["scout"] == "dead"


def test_who_left_is_unknown_and_not_dead() -> None:
    """HEALTH-7: a last heartbeat says goodbye; nobody is alarmed, ever."""
    network = make_network("core", "scout", "smith")
    leave_network(network.peers["scout"])
    for _ in range(8):
        network.run_rounds(1, only=["core", "smith"])
    assert network.neighbour_states("core")["scout"] == "unknown"
    assert network.notice_keys("core") == []
    [row] = [row for row in network.tick("core").peers if row["name"] == "scout"]
    assert row["left"] is True
    assert network.tick("scout").state == "paused"


def test_who_was_dropped_while_dead_is_no_concern_any_more() -> None:
    """HEALTH-4: a steward took the dead one off the roster; that was the cure."""
    network = make_network("core", "scout", "smith")
    for _ in range(8):
        network.run_rounds(1, only=["core", "scout"])
    assert network.notice_keys("core") == ["dead:smith"]
    members = network.members()
    members.pop("smith")
    network.sign_roster(members)
    network.run_rounds(1, only=["core", "scout"])
    assert network.notice_keys("core") == []


def test_a_newcomer_is_unknown_until_it_beats() -> None:
    """HEALTH-7, HEALTH-8: admitted, never seen: unknown, however long that takes."""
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


def test_everybody_is_unknown_while_a_document_is_hidden() -> None:
    """HEALTH-8: who cannot know the roster cannot judge its members."""
    network = make_network("core", "scout", "smith")
    roster = network.sign_roster(network.members())
    network.tick("scout")
    report = network.tick(
        "core", hide_path(layout.document_path("soma/roster/1", 3, roster.digest))
    )
    assert {row["state"] for row in report.peers} == {"unknown"}


def test_an_announced_longer_wait_is_respected() -> None:
    """HEALTH-4: quiet hours are announced; nobody is late before they end."""
    network = make_network()
    network.peers["scout"].next_beat_ms = 3 * DAY_MS
    network.tick("scout")
    network.tick("core")
    found = _watch(network, 10 * 24, every=6)
    assert [state for _, state in found] == ["alive", "late", "suspect", "dead"]
    assert found[1][0] > 72
    assert found[-1][0] > 150


def test_a_beat_that_only_flags_mail_is_a_sign_of_life() -> None:
    """HEALTH-4, SEND-6: its seq is new, so it is first seen now."""
    network = _fresh()
    _watch(network, 9)
    assert network.neighbour_states("core")["scout"] == "late"
    network.send("scout", "core", "hello", fail_always("denied", "place", "peers/core/inbox*"))
    network.tick("core")
    assert network.neighbour_states("core")["scout"] == "alive"


def test_every_machine_has_a_clock_of_its_own() -> None:
    """HEALTH-4: five clocks, each hours or days off and one running backwards: nobody dies."""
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
