"""`peer doctor` checks the modes that other accounts need in the shared folder."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import Any

import pytest

from tests.support.peer_cli import PeerCli, make_network

pytestmark = pytest.mark.skipif(os.name != "posix", reason="needs POSIX modes")


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def get_mode(path: Path) -> int:
    return stat.S_IMODE(path.lstat().st_mode)


def list_problems(report: Any) -> list[dict[str, Any]]:
    return [
        check
        for check in report["checks"]
        if check["severity"] != "ok" and "folder" in check["check"]
    ]


@pytest.mark.costly
def test_doctor_names_the_missing_modes_and_changes_nothing(cli: PeerCli) -> None:
    """LAYOUT-5, LAYOUT-13."""
    cli("send", "scout", "waiting", "--as", "core")
    assert list_problems(cli("doctor", "--json").json) == []
    peers, card = cli.share / "peers", cli.share / "peers" / "core" / "card.json"
    peers.chmod(0o2770)
    card.chmod(0o600)
    [problem] = list_problems(cli("doctor", "--fix", "--json").json)
    assert f"chmod 3777 {peers} && chmod 644 {card}" in problem["remedy"]
    assert (get_mode(peers), get_mode(card)) == (0o2770, 0o600)


@pytest.mark.costly
def test_doctor_does_not_advise_exposing_private_or_linked_files(cli: PeerCli) -> None:
    inbox = cli.share / "peers" / "core" / "inbox"
    files = [cli.base / "linked", cli.base / "hard-linked", cli.share / "notes.txt"]
    for file in files:
        file.touch(mode=0o600)
    (inbox / "scout.aaaaaaaa.1.page").symlink_to(files[0])
    (inbox / "scout.aaaaaaaa.2.page").hardlink_to(files[1])
    assert list_problems(cli("doctor", "--json").json) == []
