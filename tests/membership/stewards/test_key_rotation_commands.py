"""Tests of the cluster key through commands, with separate homes and several clusters."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.peer_cli import PeerCli

pytestmark = pytest.mark.integration


def open_home(base: Path, name: str) -> PeerCli:
    return PeerCli(base, {"PEER_HOME": str(base / name)})


@pytest.fixture
def kay(tmp_path: Path) -> PeerCli:
    home = open_home(tmp_path, "kay")
    home("network", "create", "share", "--cluster", "lab", "--steward", "kay", "--no-passphrase")
    return home


def add_member(steward: PeerCli, name: str, folder: str = "share") -> PeerCli:
    home = open_home(steward.base, name)
    fingerprint = home("join", folder, "--name", name, "--json").json["fingerprint"]
    steward("member", "admit", name, "--fingerprint", fingerprint, "--network", folder)
    home("tick")
    return home


def read_texts(home: PeerCli) -> set[str]:
    home("tick")
    return {message["text"] for message in home("inbox", "--all", "--json").json}


def test_restored_steward_without_a_peer_passes_on_the_history(kay: PeerCli) -> None:
    core = add_member(kay, "core")
    core("send", "all", "first")
    kay("steward", "offline", "vault")
    kay("steward", "rotate", "--new-key", "--root-key", "vault")
    core("send", "all", "second")
    kay("steward", "backup", "usb")
    restored = open_home(kay.base, "restored")
    restored("steward", "restore", "usb")
    restored("steward", "rotate", "--cluster-key", "--new-key", code=2)
    restored("steward", "rotate", "--cluster-key")
    assert read_texts(add_member(restored, "nova")) == {"first", "second"}


@pytest.mark.parametrize("command", [("rotate", "--remove", "ann"), ("reset",)])
def test_removing_a_steward_rotates_every_cluster_of_the_home(
    kay: PeerCli, command: tuple[str, ...]
) -> None:
    kay("network", "create", "second", "--cluster", "ops", "--parent", "share")
    core = add_member(kay, "core", "second")
    ann = open_home(kay.base, "ann")
    key = ann("steward", "create", "second", "--name", "ann", "--no-passphrase", "--json").json[
        "key"
    ]
    kay("steward", "rotate", "--add", f"ann:{key}", "--network", "share")
    core("send", "all", "first")
    assert key in max((kay.base / "second" / "charter").glob("*.roster.*")).read_text()
    arguments = ("steward", *command, "--network", "share")
    if command == ("reset",):
        arguments += ("--confirm", kay(*arguments, code=6).stderr.split()[-1])
    kay(*arguments)
    assert key not in max((kay.base / "second" / "charter").glob("*.roster.*")).read_text()
    core("send", "all", "second")
    assert read_texts(add_member(kay, "nova", "second")) == {"first", "second"}
