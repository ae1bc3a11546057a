"""The commands that a new user runs first."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli


@pytest.mark.integration
def test_create_join_admit_and_send_deliver_a_first_message(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(peer.share)
    created = peer(
        "network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase"
    )
    assert "peer join" in created.stdout, "it says what to do next"
    joined = peer("join", share, "--name", "core")
    fingerprint = joined.stdout.split()[1]
    assert fingerprint.count("-") == 5
    assert fingerprint in joined.stdout.splitlines()[1], "it is part of the steward's command"
    root = peer("network", "show", "--json").json["root"]
    assert root in joined.stderr, "an unverified network is reported with its root"
    pinned = peer("join", share, "--name", "librarian", "--fingerprint", root, "--json")
    assert (pinned.json["pinned"], pinned.stderr) == (True, "")
    for name in ("core", "librarian"):
        assert peer("member", "admit", name, "--json").json["changed"] is True
    assert (peer.share / "peers" / "core" / "card.json").is_file()

    sent = peer("send", "--as", "core", "librarian", "text")
    (item,) = sent.stdout.split()
    assert len(item) == 26
    ticked = peer("tick", "--as", "librarian", "--json").json
    assert (ticked["peer"], ticked["received"], ticked["processed"]) == ("librarian", 1, 1)
    assert "core" in peer("tick", "--all").stdout
    (row,) = peer("inbox", "--as", "librarian", "--json").json
    assert (
        row.items()
        >= {
            "id": item,
            "from": "core",
            "kind": "note",
            "text": "text",
            "thread": item,
            "read": False,
            "auto": False,
            "encrypted": True,
        }.items()
    )
    assert row["at"].endswith("Z")
    assert len(row["at"]) == len("2026-11-21T09:00:00Z")
    assert "text" in peer("inbox", "--as", "librarian").stdout


@pytest.mark.costly
def test_environment_variables_and_options_select_the_same_peer(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "nobody"), "PEER_NAME": "stranger"})
    home = ("--home", str(tmp_path / "mine"))
    share = str(peer.share)
    peer(
        "network", "create", share, *home, "--cluster", "lab", "--steward", "kay", "--no-passphrase"
    )
    env = {"PEER_HOME": str(tmp_path / "mine"), "PEER_NETWORK": share, "PEER_NAME": "core"}
    assert peer("join", "--json", env=env).json["name"] == "core", "the name comes from PEER_NAME"
    peer("member", "admit", "core", env=env)
    peer("member", "admit", "core", *home, "--network", share)
    peer("tick", env=env)
    peer("tick", *home, "--as", "core", "--network", share)
    peer("tick", *home, code=3)
    assert not (tmp_path / "nobody").exists()


@pytest.mark.costly
def test_as_option_is_required_only_with_several_peers_of_which_none_is_the_stewards(
    tmp_path: Path,
) -> None:
    peer = PeerCli(tmp_path)
    share = str(peer.share)
    peer("network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    peer("join", share, "--name", "core")
    assert peer("inbox", "--json").json == []
    peer("join", share, "--name", "scout")
    assert peer("status", "--json").json["peer"] == "kay"
    (peer.home / "stewards").rename(tmp_path / "stewards")
    assert "--as" in peer("inbox", code=2).stderr
    # Common options may also come before the command.
    assert peer("--as", "core", "--json", "message", "trace").json == []
    assert peer("message", "trace", "--as", "core", "--json").json == []


@pytest.mark.costly
def test_rejoining_keeps_key_and_updates_shared_folder_path(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(peer.share)
    moved = tmp_path / "moved"
    peer("network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    before = peer("join", share, "--name", "core", "--json").json
    peer.env["PEER_NAME"] = "core"
    peer.share.rename(moved)
    # The marker identifies a moved folder for one command; joining saves the new path.
    assert peer("inbox", "--network", str(moved), "--json").json == []
    assert share in peer("inbox").stderr
    after = peer("join", str(moved), "--name", "core", "--json").json
    assert after["fingerprint"] == before["fingerprint"]
    assert peer("inbox").stderr == ""


def test_json_option_prints_only_one_document_on_stdout(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    share = str(peer.share)
    created = peer(
        *("network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase"),
        "--json",
    )
    assert created.stdout.count("\n") == 1
    assert created.json["cluster"] == "lab"
    joined = peer("join", share, "--name", "core", "--json")
    assert json.loads(joined.stdout).keys() >= {"name", "fingerprint", "root", "pinned", "admitted"}
    assert joined.stderr, "warnings go to stderr"


def test_network_create_names_missing_parent_folder(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    missing = str(tmp_path / "drive" / "net")
    stderr = peer(
        "network",
        "create",
        missing,
        "--cluster",
        "lab",
        "--steward",
        "kay",
        "--no-passphrase",
        code=5,
    ).stderr
    assert str(tmp_path / "drive") in stderr.split()
    assert "mount its drive" in stderr
    assert "may appear later" not in stderr


@pytest.mark.integration
def test_tick_all_distinguishes_same_name_in_two_networks(tmp_path: Path) -> None:
    peer = PeerCli(tmp_path)
    shares = [str(tmp_path / name) for name in ("first", "second")]
    for share in shares:
        peer("network", "create", share, "--cluster", "lab", "--steward", "kay", "--no-passphrase")
        peer("join", share, "--name", "core")
        peer("member", "admit", "core", "--network", share)
    peer("join", shares[0], "--name", "scout")
    peer("member", "admit", "scout", "--network", shares[0])
    stdout = peer("tick", "--all").stdout
    assert {line.partition("  tick")[0] for line in stdout.splitlines()} == {
        f"core on {shares[0]}",
        f"core on {shares[1]}",
        "scout",
        f"kay on {shares[0]}",
        f"kay on {shares[1]}",
    }
    rows = peer("tick", "--all", "--json").json
    assert len({(row["peer"], row["network"]) for row in rows}) == 5
    (tmp_path / "second").rename(tmp_path / "away")
    assert f"core on {shares[1]}: " in peer("tick", "--all", code=5).stderr
