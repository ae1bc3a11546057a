"""`peer status` and `peer message trace`."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from peer.home import lock
from peer.home.clock import SystemClock
from peer.home.local_peer import open_peer
from peer.home.storage import state_keys
from peer.home.storage.paths import select_identity
from peer.service.tick.phases import run_tick
from tests.support import homes
from tests.support.peer_cli import PeerCli, make_network, run_on_terminal

FIVE = ("core", "librarian", "scout", "smith", "warden")


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def fits_screen(screen: str, columns: int = 80, lines: int = 23) -> bool:
    rows = screen.splitlines()
    return len(rows) <= lines and max(map(len, rows)) <= columns


@pytest.mark.integration
def test_status_with_many_problems_fits_80_by_24_terminal(peer: PeerCli) -> None:
    for name in FIVE[3:]:
        peer("join", str(peer.share), "--name", name)
        peer("member", "admit", name)
    for _ in range(2):
        peer("tick", "--all")
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    with core.home.transaction():
        for number in range(6):
            homes.open_problem(
                core,
                f"trouble:{number}",
                "critical" if number % 2 else "warn",
                f"trouble {number} with a long story " + "x" * 100,
                "run `peer doctor --as it` on its own machine, " * 3,
                number,
            )
        homes.pause_peer(core, "heartbeat 99 is signed by my key in my epoch, " * 3)
    core.home.close()
    peer.env["PEER_NAME"] = "core"
    screen = run_on_terminal(peer, ["status"], columns=80)
    assert "paused: heartbeat 99" in screen
    assert fits_screen(screen.replace(str(peer.share), "/mnt/drive/net")), screen
    assert "4 alive" not in screen  # Each peer has its own row.
    for name in FIVE[1:]:
        assert re.search(rf"^  {name} +alive", screen, re.MULTILINE)
    assert "! trouble 1" in screen
    assert "→ run `peer doctor --as it`" in screen
    assert "more: `peer status attention`" in screen
    assert screen.index("trouble 1") < screen.index("trouble 3")
    assert len(peer("status", "--as", "core", "--json").json["action_items"]) == 6


@pytest.mark.integration
@pytest.mark.parametrize("screen", ["show", "attention"])
def test_suggested_commands_are_never_truncated_or_wrapped(peer: PeerCli, screen: str) -> None:
    command = "`peer member admit core --rekey --fingerprint hfjwz-xhum-qyyl-s2yr-ecvr-cjq2`"
    path = f"`peer member repair {'x' * 100}`"
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    with core.home.transaction():
        for key, text, remedy in (
            ("key", "a new key waits " * 8, f"a steward, who has compared it: {command} and so on"),
            ("path", "damaged", f"do {path}"),
            ("text", f"it says in a line of its own that one should {command} soon", "look"),
        ):
            homes.open_problem(core, key, "critical", text, remedy, 1)
        homes.pause_peer(core, f"a reason that takes some of the room first: {command}; ok")
    core.home.close()
    peer.env["PEER_NAME"] = "core"
    args = ["status", screen]
    piped = peer(*args).stdout
    assert "…" not in piped
    for fragment in ("a new key waits " * 8).strip(), path:
        assert sum(fragment in line for line in piped.splitlines()) == 1
    assert sum(command in line for line in piped.splitlines()) == (
        2 if screen == "attention" else 3
    )
    for columns in (50, 80, 132):
        printed = run_on_terminal(peer, args, columns=columns)
        assert printed.count(command) == printed.count("`peer member admit") >= 1, printed
        assert path in printed
        if screen != "attention":
            below = printed[printed.index("! a new key") :]
            long_lines = [line for line in below.splitlines() if len(line.rstrip()) > columns]
            assert all(line.strip().startswith("`") for line in long_lines), long_lines


@pytest.mark.integration
def test_status_uses_full_width_of_wide_terminal(peer: PeerCli) -> None:
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    homes.open_problem(core, "long", "warn", "word " * 24, "word " * 24, 1)
    core.home.close()
    assert "…" in run_on_terminal(peer, ["status", "--as", "core"], columns=80)
    wide = run_on_terminal(peer, ["status", "--as", "core"], columns=132)
    assert wide.count(("word " * 24).strip()) == 2


@pytest.mark.integration
def test_status_shows_last_tick_result_and_next_tick(peer: PeerCli) -> None:
    peer("tick", "--as", "core")
    status = peer("status", "--as", "core", "--json").json
    assert (status["last_tick_result"], status["last_tick_error"]) == ("ok", None)
    assert (status["next_tick"], status["next_tick_s"]) == (None, None)
    with lock.try_acquire(str(peer.get_peer_dir("core")), lock.DAEMON_LOCK):
        status = peer("status", "--as", "core", "--json").json
    assert 0 < status["next_tick_s"] <= 6 * 3600 + 60
    peer.share.rename(peer.base / "away")
    peer("tick", "--as", "core", code=5)
    status = peer("status", "--as", "core", "--json").json
    assert status["last_tick_result"] == "failed"
    assert str(peer.share) in status["last_tick_error"]
    assert status["last_tick_s"] < 60
    screen = peer("status", "--as", "core").stdout
    assert ": failed;" in screen
    assert status["last_tick_error"] in screen


@pytest.mark.integration
def test_status_reports_killed_tick_as_unfinished(peer: PeerCli) -> None:
    peer("tick", "--as", "core")
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    started_ms = core.clock.wall_ms() + 1_000
    homes.set_value(core, state_keys.TICK_STARTED_AT, started_ms)
    core.home.close()
    status = peer("status", "--as", "core", "--json").json
    assert status["last_tick_result"] == "unfinished"
    assert "has not finished" in peer("status", "--as", "core").stdout
    with lock.try_acquire(core.folder):
        assert peer("status", "--as", "core", "--json").json["last_tick_result"] == "ok"


class TwoDaysAgo(SystemClock):
    """A clock that runs two days behind."""

    def wall_ms(self) -> int:
        return super().wall_ms() - 2 * 86_400_000


@pytest.mark.integration
def test_status_reports_overdue_unscheduled_tick(peer: PeerCli) -> None:
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None), clock=TwoDaysAgo())
    run_tick(core)
    core.home.close()
    screen = peer("status", "--as", "core").stdout
    assert "was due" in screen
    assert "not scheduled" in screen


@pytest.mark.integration
def test_status_before_first_tick_suggests_tick(peer: PeerCli) -> None:
    peer("join", str(peer.share), "--name", "newcomer")
    result = peer("status", "--as", "newcomer")
    assert "never" in result.stdout
    assert "`peer tick --as newcomer`" in result.stdout


def list_stages(rows: list[dict[str, str]]) -> list[str]:
    return [row["what"] for row in rows]


@pytest.mark.costly
def test_trace_shows_the_events_of_the_sender_or_the_recipient(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    trace = peer("message", "trace", "--as", "core", item, "--json").json
    assert trace["state"] == "delivered"
    peer("tick", "--as", "librarian")
    trace = peer("message", "trace", "--as", "core", item, "--json").json
    assert list_stages(trace["events"]) == ["queued", "delivered"]
    peer("tick", "--as", "core")
    peer("message", "show", "--as", "librarian", item)
    trace = peer("message", "trace", "--as", "core", item, "--json").json
    assert trace["state"] == "processed"
    recipient_trace = peer("message", "trace", "--as", "librarian", item, "--json").json
    assert recipient_trace["state"] == "read"


def test_trace_shows_local_events_when_shared_folder_is_missing(peer: PeerCli) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    os.rename(peer.share, f"{peer.share}.away")
    trace = peer("message", "trace", "--as", "core", item, "--json").json
    assert list_stages(trace["events"]) == ["queued", "delivered"]
    assert peer("message", "trace", "--as", "core", item).stderr


@pytest.mark.integration
def test_expired_message_is_reported_by_trace_and_status_until_it_is_cancelled(
    peer: PeerCli,
) -> None:
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    homes.make_overdue(core, item)
    core.home.close()
    peer("tick", "--as", "core")
    trace = peer("message", "trace", "--as", "core", item, "--json").json
    assert trace["state"] == "expired"
    assert list_stages(trace["events"]) == ["queued", "expired"]
    assert "next tick" not in peer("message", "trace", "--as", "core", item).stdout
    problem = "1 message to librarian expired before librarian had received it"
    assert problem in peer("status", "--as", "core").stdout
    cancel_output = peer("message", "erase", item, "--as", "core").stdout
    assert "expired" in cancel_output
    assert "removed" in cancel_output
    trace = peer("message", "trace", "--as", "core", item, "--json").json
    assert trace["state"] == "cancelled"
    assert list_stages(trace["events"]) == ["queued", "expired", "cancelled"]
    assert problem not in peer("status", "--as", "core").stdout


def test_commands_report_a_cancelled_message_differently_from_an_unknown_id(peer: PeerCli) -> None:
    peer.share.rename(peer.base / "away")
    item = peer("send", "--as", "core", "librarian", "hello").stdout.strip()
    assert peer("message", "erase", item, "--as", "core", "--json").json["id"] == item
    (peer.base / "away").rename(peer.share)
    trace = peer("message", "trace", "--as", "core", item, "--json").json
    assert (trace["state"], list_stages(trace["events"])) == ("cancelled", ["queued", "cancelled"])
    for args in (
        ["message", "show", item],
        ["message", "erase", item],
        ["send", "scout", "x", "--reply-to", item],
    ):
        assert f"peer message trace {item[:8]}" in peer(*args, "--as", "core", code=3).stderr
    assert "peer inbox --all" in peer("message", "trace", "zzzzzz", "--as", "core", code=3).stderr
    peer("tick", "--as", "core")
    assert peer("message", "trace", "--as", "core", "--json").json == []
