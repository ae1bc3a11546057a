"""Reading a shared folder without joining."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.governance.steward_cli import run_as
from tests.support.inspection import read_all_files
from tests.support.peer_cli import make_network


@pytest.mark.costly
def test_non_member_reads_a_folder_without_writing_anything(tmp_path: Path) -> None:
    command = ("network", "show")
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


def test_member_of_another_network_views_the_sample(root: Path, tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    shutil.copytree(root / "sample_network", tmp_path / "sample")
    options = ("--network", "sample", "--json")
    assert len(peer("network", "show", *options).json["members"]) == 5
    assert peer("charter", "show", *options).json["goals"]


def test_member_does_not_read_a_replaced_folder_as_a_non_member(root: Path, tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    shutil.rmtree(peer.share)
    shutil.copytree(root / "sample_network", peer.share)
    peer("network", "show", "--network", str(peer.share), code=5)
