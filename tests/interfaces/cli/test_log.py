"""`peer status log`."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def test_log_prints_entries_as_text_and_as_json(peer: PeerCli) -> None:
    assert "No log entries" in peer("status", "log", "--as", "core").stdout
    peer("send", "--as", "core", "librarian", "hello")
    peer("tick", "--all")
    (entry,) = peer("status", "log", "--as", "librarian", "--json").json
    assert (entry["event"], entry["received"], entry["result"]) == ("tick", 1, "ok")
    (line,) = peer("status", "log", "--as", "librarian").stdout.splitlines()
    assert "info" in line
    assert "received=1" in line
    assert "published" not in line  # Zero counters are omitted.
    raw = (peer.get_peer_dir("librarian") / "log" / "peer.jsonl").read_text()
    assert json.loads(raw) == entry


def test_log_filters_by_count_level_and_age(peer: PeerCli) -> None:
    peer.share.rename(peer.base / "away")
    peer("tick", "--as", "core", code=5)
    (peer.base / "away").rename(peer.share)
    peer("tick", "--as", "core")
    assert len(peer("status", "log", "--as", "core", "--json").json) == 3
    assert len(peer("status", "log", "--as", "core", "-n", "1", "--json").json) == 1
    (error_entry,) = peer(
        "status", "log", "--as", "core", "--level", "warning", "--since", "1h", "--json"
    ).json
    assert (error_entry["level"], error_entry["exit"]) == ("error", 5)
    assert "failure" in peer("status", "log", "--as", "core", "--level", "error").stdout
    assert peer("status", "log", "--as", "core", "--since", "0s", "--json").json == []
    assert "2d" in peer("status", "log", "--as", "core", "--since", "soon", code=2).stderr


def test_log_escapes_control_characters(peer: PeerCli) -> None:
    name = "peers/librarian/inbox/core.aaaaaaaa.1.page"
    (peer.share / name).write_bytes(b"\x1b[2Jnonsense")
    peer("tick", "--as", "librarian")
    peer("tick", "--as", "librarian")
    path = peer.get_peer_dir("librarian") / "log" / "peer.jsonl"
    with path.open("a") as file:
        file.write(json.dumps({"time": "2026-11-21T00:00:00.000Z", "text": "\x1b[2J"}) + "\n")
    assert "\x1b" not in peer("status", "log", "--as", "librarian").stdout


def test_log_works_without_shared_folder(peer: PeerCli) -> None:
    peer("tick", "--as", "core")
    os.rename(peer.share, f"{peer.share}.away")
    assert peer("status", "log", "--as", "core").stdout
