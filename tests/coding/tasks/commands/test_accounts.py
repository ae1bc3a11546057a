"""Homes that belong to another user, and `~` in paths."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.file_modes import remove_mode_bits, run_unprivileged
from tests.support.peer_cli import PeerCli, make_network

OTHER_UID = 4001


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.costly
@pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="only root can try this")
def test_running_as_root_user_is_refused_in_a_home_owned_by_another_user(peer: PeerCli) -> None:
    """HOST-2: the owner could not change files written by root, so no receipt would be sent."""
    before = (peer.share / "peers" / "core" / "heartbeat.json").read_bytes()
    os.chown(peer.home / "peers", OTHER_UID, OTHER_UID)
    for args in (("tick", "--as", "core"), ("tick", "--all"), ("join", "share", "--name", "new")):
        stderr = peer(*args, code=1).stderr
        assert f"`sudo -u '#{OTHER_UID}'`" in stderr
    assert (peer.share / "peers" / "core" / "heartbeat.json").read_bytes() == before
    assert not (peer.share / "peers" / "new").exists()


@pytest.mark.integration
@pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="only root can give files away")
def test_doctor_reports_key_owned_by_another_user(peer: PeerCli) -> None:
    key = peer.get_peer_dir("core") / "key"
    os.chown(key, OTHER_UID, OTHER_UID)
    checks = peer("doctor", "--as", "core", "--json", code=1).json["checks"]
    (check,) = [
        row
        for row in checks
        if (row["check"], row["severity"]) == ("core: permissions", "critical")
    ]
    assert str(key) in check["text"]
    assert f"`sudo chown -R 0 {peer.get_peer_dir('core')}`" in check["remedy"]


@pytest.mark.integration
def test_doctor_reports_unwritable_receipts_folder(peer: PeerCli) -> None:
    receipts = peer.share / "peers" / "core" / "receipts"
    with remove_mode_bits(0o222, receipts):
        result = run_unprivileged(peer, "doctor", "--as", "core", "--json")
    assert result.exit_code == 1
    (check,) = [row for row in result.json["checks"] if str(receipts) in row["text"]]
    assert (check["check"], check["severity"]) == ("core: folder", "critical")


@pytest.mark.costly
def test_tilde_in_path_expands_to_home_directory(peer: PeerCli) -> None:
    """Unit files and containers do not expand `~`, so the key would be misplaced."""
    at_home = {"HOME": str(peer.base / "me")}
    peer("join", "share", "--name", "one", env={**at_home, "PEER_HOME": "~/agents"})
    peer("join", "share", "--name", "two", "--home=~/agents", env=at_home)
    names = sorted(path.name.split(".")[0] for path in (peer.base / "me/agents/peers").iterdir())
    assert names == ["one", "two"]
    peer("tick", "--as", "two", "--network=~/../share", "--home", "~/agents", env=at_home, code=6)
    result = peer(
        "join", "share", "--name", "three", env={"PEER_HOME": "~no.such.user/agents"}, code=2
    )
    assert "PEER_HOME" in result.stderr
    assert not [path for path in peer.base.iterdir() if path.name.startswith("~")]
