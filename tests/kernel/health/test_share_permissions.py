"""`peer doctor` checks and repairs the modes that other accounts need in the shared folder."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import Any

import pytest

from peer.kernel.storage.paths import select_identity
from peer.service.doctor.share_permissions import check_share_permissions
from peer.service.findings import apply_fixes
from tests.support.peer_cli import PeerCli, make_network

pytestmark = pytest.mark.skipif(os.name != "posix", reason="needs POSIX modes")
OTHER_USER = 54321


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


@pytest.mark.integration
@pytest.mark.parametrize("mode", [0o2770, 0o3770, 0o2775], ids=oct)
def test_doctor_only_warns_about_a_directory_restricted_to_a_group(cli: PeerCli, mode: int) -> None:
    """LAYOUT-13."""
    peers = cli.share / "peers"
    peers.chmod(mode)
    (cli.share / "orders").chmod(0o700)
    [problem] = list_problems(cli("doctor", "--fix", "--json").json)
    assert (problem["severity"], problem["fixable"]) == ("warn", False)
    assert f"chmod 3777 {peers}" in problem["remedy"]
    assert (get_mode(peers), get_mode(cli.share / "orders")) == (mode, 0o1777)


@pytest.mark.integration
@pytest.mark.parametrize("mode", [0o700, 0o750, 0o770, 0o2750], ids=oct)
def test_doctor_reports_and_repairs_a_peers_directory_closed_to_other_users(
    cli: PeerCli, mode: int
) -> None:
    """LAYOUT-13."""
    peers = cli.share / "peers"
    peers.chmod(mode)
    [problem] = list_problems(cli("doctor", "--json", code=1).json)
    assert (problem["severity"], problem["fixable"]) == ("critical", True)
    assert get_mode(peers) == mode
    assert list_problems(cli("doctor", "--fix", "--json").json) == []
    assert get_mode(peers) == mode | 0o1777


@pytest.mark.integration
def test_doctor_restores_the_mode_of_everything_that_peers_write(cli: PeerCli) -> None:
    """LAYOUT-13."""
    (cli.base / "attachment").write_text("data")
    cli("knowledge", "add", "--as", "core", "copper conducts")
    cli("send", "scout", "received", "--as", "core")
    cli.tick_all()
    cli("send", "scout", "waiting", "--attach", "attachment", "--as", "core")
    cli("halt", "librarian")
    modes = {path: get_mode(path) for path in cli.share.rglob("*")}
    for path, mode in modes.items():
        path.chmod(mode & 0o700)
    assert list_problems(cli("doctor", "--fix", "--json").json) == []
    assert {path: get_mode(path) for path in modes} == modes


def test_doctor_repairs_shared_folder_permissions_from_a_home_with_only_a_steward_key(
    cli: PeerCli,
) -> None:
    (cli.home / "peers").rename(cli.base / "peers")
    (cli.share / "orders").chmod(0o2755)
    cli("doctor", "--fix")
    assert get_mode(cli.share / "orders") == 0o3777


@pytest.mark.integration
def test_doctor_fix_does_not_expose_private_or_linked_files(cli: PeerCli) -> None:
    """LAYOUT-13."""
    inbox = cli.share / "peers" / "core" / "inbox"
    files = [cli.base / "linked", cli.base / "hard-linked", cli.share / "notes.txt"]
    for file in files:
        file.touch(mode=0o600)
    (inbox / "scout.aaaaaaaa.1.page").symlink_to(files[0])
    (inbox / "scout.aaaaaaaa.2.page").hardlink_to(files[1])
    cli.share.chmod(0o700)
    [problem] = list_problems(cli("doctor", "--fix", "--json").json)
    assert (problem["severity"], problem["fixable"]) == ("warn", False)
    assert [get_mode(path) for path in (*files, cli.share)] == [0o600, 0o600, 0o600, 0o700]


def test_permission_repair_does_not_follow_a_symlink_planted_after_the_check(cli: PeerCli) -> None:
    """LAYOUT-13."""
    folder = cli.share / "peers" / "core"
    (folder / "card.json").chmod(0o600)
    _, identity = select_identity(str(cli.home), "peers", "core", None)
    findings = list(check_share_permissions(identity))
    folder.rename(cli.base / "private")
    folder.symlink_to(cli.base / "private")
    [repair] = apply_fixes(findings)
    assert repair.error is not None
    assert get_mode(cli.base / "private" / "card.json") == 0o600


@pytest.mark.integration
def test_doctor_prints_a_chmod_command_for_a_directory_owned_by_another_user(cli: PeerCli) -> None:
    """LAYOUT-13."""
    if os.geteuid() != 0:
        pytest.skip("only root can give a directory to another account")
    peers = cli.share / "peers"
    os.chown(peers, OTHER_USER, OTHER_USER)
    peers.chmod(0o700)
    [problem] = list_problems(cli("doctor", "--fix", "--json", code=1).json)
    assert not problem["fixable"]
    assert f"chmod 1777 {peers}" in problem["remedy"]
    assert get_mode(peers) == 0o700
