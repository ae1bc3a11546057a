"""Tick reports, their exit codes, and the liveness in `peer member list` and `peer status`."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.home import lock
from tests.support.peer_cli import NAMES, PeerCli, make_network

TICK = {
    "peer",
    "seq",
    "received",
    "processed",
    "quarantined",
    "delivered",
    "published",
    "state",
    "peers",
    "problems",
}
PEER = {"name", "state", "phi", "last_seen_s", "lifecycle", "reputation"}


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_tick_report_has_documented_fields(peer: PeerCli) -> None:
    peer("send", "--as", "core", "librarian", "hello")
    report = peer("tick", "--as", "librarian", "--json").json
    assert report.keys() >= TICK
    assert (report["state"], report["received"], report["problems"]) == ("idle", 1, [])
    assert [row["name"] for row in report["peers"]] == ["core", "scout"]
    assert all(row.keys() >= PEER and row["state"] == "alive" for row in report["peers"])
    stdout = peer("tick", "--as", "librarian").stdout
    assert "nothing new" in stdout
    assert "2 alive" in stdout


def test_tick_reports_busy_and_exits_0_while_another_tick_is_running(peer: PeerCli) -> None:
    with lock.try_acquire(str(peer.get_peer_dir("core"))):
        assert peer("tick", "--as", "core", "--json").json["state"] == "busy"
        assert "another tick" in peer("tick", "--as", "core").stdout


@pytest.mark.integration
def test_ticking_all_peers_exits_with_the_highest_of_their_exit_codes(peer: PeerCli) -> None:
    reports = peer("tick", "--all", "--json").json
    assert [report["peer"] for report in reports] == list(NAMES)
    assert [r["peer"] for r in peer("tick", "--all", "--as", "core", "--json").json] == ["core"]
    (peer.get_peer_dir("librarian") / "key").unlink()
    result = peer("tick", "--all", "--json", code=1)
    assert [bool(report.get("error")) for report in result.json] == [False, True, False]
    assert str(peer.get_peer_dir("librarian") / "key") in result.stderr
    peer("join", str(peer.share), "--name", "newcomer")
    result = peer("tick", "--all", "--json", code=6)
    assert {r["peer"]: r.get("state") for r in result.json}["newcomer"] == "paused"
    peer("tick", "--all", "--as", "nobody", code=3)


@pytest.mark.integration
def test_tick_of_unadmitted_peer_pauses_with_exit_6(peer: PeerCli) -> None:
    peer("join", str(peer.share), "--name", "newcomer")
    result = peer("tick", "--as", "newcomer", "--json", code=6)
    assert result.json["state"] == "paused"
    assert "peer member admit newcomer --fingerprint" in result.json["required_action"]
    assert "peer member admit newcomer" in result.stderr
    assert (
        "peer member admit newcomer" in peer("send", "--as", "newcomer", "core", "x", code=6).stderr
    )
    assert "peer member admit newcomer" in peer("status", "--as", "newcomer").stdout
    rows = peer("member", "list", "--as", "newcomer", "--json").json
    assert [(row["state"], row["last_seen_s"]) for row in rows[:-1]] == [("unknown", None)] * 3
    assert "never" in peer("member", "list", "--as", "newcomer").stdout


@pytest.mark.integration
def test_peers_and_status_show_healthy_network(peer: PeerCli) -> None:
    rows = peer("member", "list", "--as", "core", "--json").json
    assert [(row["name"], row["state"]) for row in rows] == [
        ("librarian", "alive"),
        ("scout", "alive"),
        ("core", "alive"),
    ]
    assert [row["is_local"] for row in rows] == [False, False, True]
    assert all(row.keys() >= PEER and row["reputation"] == 0.5 for row in rows)
    assert "librarian" in peer("member", "list", "--as", "core").stdout
    status = peer("status", "--as", "core", "--json").json
    assert (
        status.items()
        >= {
            "peer": "core",
            "admitted": True,
            "unread": 0,
            "outbox": 0,
            "quarantined": 0,
            "peers": {"alive": 2},
            "action_items": [],
            "paused": None,
        }.items()
    )
    screen = peer("status", "--as", "core").stdout
    assert "peer member admit" not in screen
    assert len(screen.splitlines()) < 24
    assert peer("status", "attention", "--as", "core", "--json").json == []


@pytest.mark.integration
def test_peer_that_left_is_paused_until_it_rejoins(peer: PeerCli) -> None:
    assert peer("member", "leave", "--as", "scout", "--json").json["state"] == "left"
    peer("tick", "--as", "core")
    row = peer("member", "list", "--as", "core", "--json").json[1]
    assert (row["name"], row["state"], row["lifecycle"]) == ("scout", "unknown", "paused")
    assert "peer join" in peer("tick", "--as", "scout", code=6).stderr
    assert "peer join" in peer("send", "--as", "scout", "core", "x", code=6).stderr
    assert peer("status", "--as", "scout", "--json").json["left"] is True
    assert peer("join", str(peer.share), "--name", "scout", "--json").json["admitted"]
    peer("tick", "--as", "scout")
    assert "left" in peer("member", "leave", "--as", "scout").stdout
