"""Steward commands on a compacted history, and reading a shared folder without joining."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from peer.core.shared_folder import open_share
from peer.stewards.admission import sign_next_roster
from peer.stewards.history import MAX_RECENT_ROSTERS
from peer.stewards.signing import get_roster_and_draft
from tests.support.governance.steward_cli import run_as
from tests.support.inspection import read_all_files
from tests.support.network import FolderNetwork
from tests.support.peer_cli import PeerCli, make_network


def sign_rosters(network: FolderNetwork, number: int) -> None:
    signing = network.signing()
    signing.share = open_share(signing.identity.share, "kay")
    for _ in range(number):
        sign_next_roster(signing, *get_roster_and_draft(signing, signing.load_catalog()))


@pytest.mark.parametrize(
    "command",
    [
        (
            "steward",
            "audit",
        ),
        ("network", "show"),
    ],
)
def test_non_member_reads_a_folder_without_writing_anything(
    tmp_path: Path, command: tuple[str, ...]
) -> None:
    peer = make_network(tmp_path)
    expected = peer(*command, "--json").json
    (peer.share / "orders").rmdir()  # A checkout from git has no empty folders.
    before = (sorted(tmp_path.rglob("*")), read_all_files(peer.share))
    result = run_as(peer, "guest", *command, "--network", str(peer.share), "--json")
    assert result.json == expected
    assert (sorted(tmp_path.rglob("*")), read_all_files(peer.share)) == before
    summary = peer("network", "show", "--json").json
    assert result.json["network"] == summary["network"]
    assert summary["root"] in result.stderr


def test_member_of_another_network_views_and_audits_the_sample(root: Path, tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    shutil.copytree(root / "sample_network", tmp_path / "sample")
    options = ("--network", "sample", "--json")
    assert len(peer("network", "show", *options).json["members"]) == 5
    assert peer("charter", "show", *options).json["goals"]
    assert peer("charter", "goal", "list", *options).json
    assert peer("steward", "audit", *options).json["problems"] == []
    next((tmp_path / "sample/charter").glob("3.roster.*")).unlink()
    assert len(peer("steward", "audit", *options, code=1).json["problems"]) == 1


def test_member_does_not_read_a_replaced_folder_as_a_non_member(root: Path, tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    shutil.rmtree(peer.share)
    shutil.copytree(root / "sample_network", peer.share)
    peer("steward", "audit", "--network", str(peer.share), code=5)
    peer("network", "show", "--network", str(peer.share), code=5)


@pytest.mark.integration
def test_packed_history_survives_a_move_and_a_new_steward_key(tmp_path: Path) -> None:
    network = FolderNetwork(tmp_path, ("core", "scout"))
    peer = PeerCli(tmp_path)
    sign_rosters(network, MAX_RECENT_ROSTERS + 4)
    network.close()
    assert len(list(peer.share.glob("charter/*.roster.*"))) == MAX_RECENT_ROSTERS
    assert len(list(peer.home.rglob("*.roster.*"))) == MAX_RECENT_ROSTERS
    destination = tmp_path / "moved"
    peer("network", "move", str(destination))
    peer("tick", "--as", "core")
    peer("tick", "--as", "core")
    sign_rosters(network, MAX_RECENT_ROSTERS + 4)
    assert peer("network", "show", "--json").json["unmoved_members"] == ["scout"]
    assert len(list(destination.glob("charter/history.*"))) == 1
    peer("steward", "rotate", "--new-key")
    run_as(peer, "guest", "join", str(destination), "--name", "guest")
    rows = run_as(peer, "reader", "steward", "audit", "--network", str(destination), "--json").json[
        "history"
    ]
    newest = peer("network", "show", "--json").json["roster"]
    versions = {row["number"] for row in rows if row["document"] == "roster"}
    assert versions == set(range(1, newest + 1))


@pytest.mark.integration
def test_key_rotations_leave_no_more_rosters_than_one_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.stewards.history.MAX_RECENT_BYTES", 0)
    network = FolderNetwork(tmp_path, ("core", "scout"))
    network.close()
    peer = PeerCli(tmp_path)
    for _ in range(3):
        peer("steward", "rotate", "--new-key")
        sign_rosters(network, 3)
        assert len(list(peer.share.glob("charter/*.roster.*"))) == 3
    run_as(peer, "reader", "steward", "audit", "--network", str(peer.share))


@pytest.mark.integration
def test_reset_returns_to_a_roster_that_the_thief_packed_and_the_history_stays_complete(
    tmp_path: Path,
) -> None:
    peer = PeerCli(tmp_path)
    peer("init", "share", "--cluster", "lab", "--as", "kay", "--no-passphrase", "--every", "never")
    peer("member", "invite", "core")
    peer("charter", "goal", "add", "ship", "Ship it.")
    members = peer("network", "show", "--json").json["members"]
    shutil.copytree(peer.home, tmp_path / "thief")
    for number in range(MAX_RECENT_ROSTERS + 2):
        run_as(peer, "thief", "member", "invite", f"mole{number}")
    peer("halt", "--reason", "a key was stolen")
    assert not list(peer.home.rglob("*.3.roster.*"))
    peer("steward", "reset", "kay")
    for location in (peer.share, tmp_path / "moved"):
        peer("network", "move", str(location))
        options = ("--network", str(location), "--json")
        assert run_as(peer, "reader", "network", "show", *options).json["members"] == members
        assert run_as(peer, "reader", "steward", "audit", *options).json["problems"] == []
