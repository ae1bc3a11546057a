"""Whose home it is: root who works for somebody else, accounts without a home directory."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.cli.test_errors import ordinary, without
from tests.support.peer_cli import PeerCli, make_network

SOMEBODY = 4001


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="only root can try this")
def test_root_does_not_work_in_the_home_of_somebody_else(peer: PeerCli) -> None:
    """HOST-2: what root writes its owner can never change: no receipt would go out."""
    before = (peer.share / "peers" / "core" / "heartbeat.json").read_bytes()
    os.chown(peer.home / "peers", SOMEBODY, SOMEBODY)
    for words in (("tick", "--as", "core"), ("tick", "--all"), ("join", "share", "--name", "new")):
        said = peer(*words, code=1).stderr
        assert f"belongs to #{SOMEBODY}" in said
        assert f"`sudo -u '#{SOMEBODY}'`" in said
    assert (peer.share / "peers" / "core" / "heartbeat.json").read_bytes() == before
    assert not (peer.share / "peers" / "new").exists()


@pytest.mark.skipif(os.name != "posix" or os.geteuid() != 0, reason="only root can give files away")
def test_the_doctor_names_what_belongs_to_somebody_else(peer: PeerCli) -> None:
    key = peer.get_peer_dir("core") / "key"
    os.chown(key, SOMEBODY, SOMEBODY)
    said = peer("doctor", "--as", "core", code=1).stdout
    assert f"{key} belongs to somebody else" in said
    assert f"`sudo chown -R 0 {peer.get_peer_dir('core')}`" in said


def test_the_doctor_names_a_folder_that_takes_nothing(peer: PeerCli) -> None:
    receipts = peer.share / "peers" / "core" / "receipts"
    with without(0o222, receipts):
        said = ordinary(peer, "doctor", "--as", "core")
    assert said.exit_code == 1
    assert f"{receipts} takes nothing that I write" in said.stdout


def test_a_tilde_is_the_home_directory_and_never_a_folder_of_that_name(peer: PeerCli) -> None:
    """HOST-3: unit files and containers expand nothing; the key would be gone from elsewhere."""
    at_home = {"HOME": str(peer.base / "me")}
    peer("join", "share", "--name", "one", env={**at_home, "PEER_HOME": "~/agents"})
    peer("join", "share", "--name", "two", "--home=~/agents", env=at_home)
    found = sorted(path.name.split(".")[0] for path in (peer.base / "me/agents/peers").iterdir())
    assert found == ["one", "two"]
    peer("tick", "--as", "two", "--network=~/../share", "--home", "~/agents", env=at_home, code=6)
    said = peer(
        "join", "share", "--name", "three", env={"PEER_HOME": "~no.such.user/agents"}, code=2
    )
    assert "PEER_HOME" in said.stderr
    assert not [path for path in peer.base.iterdir() if path.name.startswith("~")]
