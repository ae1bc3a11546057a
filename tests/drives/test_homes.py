"""Commands report a full or read-only home disk in one line that includes the fix."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from peer.home.lock import DAEMON_LOCK
from tests.drives.mounts import Mounts, require_root, run_command
from tests.support.peer_cli import PeerCli, make_network

pytestmark = pytest.mark.slow

READ_COMMANDS = (
    "inbox --as core",
    "message trace --as core",
    "knowledge feed --as core",
    "member list --as core",
    "status --as core",
    "agent sessions --as core",
    "status attention --as core",
    "message quarantine list --as core",
    "knowledge search --as core known",
    "network show --as core",
)
WRITE_COMMANDS = (
    "send --as core librarian hello",
    "tick --as core",
    "knowledge add --as core known",
    "member repair --as core",
    "member leave --as core",
    "network create other --cluster lab --steward eve --no-passphrase",
    "join share --name another",
    "join share --name core",
)


def _make_read_only(home: Path) -> None:
    run_command("mount", "-o", "remount,ro", home)


def _fill_disk(home: Path) -> None:
    file = os.open(home / "filling", os.O_WRONLY | os.O_CREAT)
    try:
        while os.write(file, b"x" * 4096):
            pass
    except OSError:
        os.close(file)


def _exhaust_inodes(home: Path) -> None:
    disk = os.statvfs(home)
    run_command("mount", "-o", f"remount,nr_inodes={disk.f_files - disk.f_ffree}", home)


@pytest.fixture
def peer(mounts: Mounts, tmp_path: Path) -> PeerCli:
    """Return a CLI whose home is on its own small tmpfs."""
    require_root()
    base = tmp_path / "base"
    base.mkdir()
    peer = make_network(base)
    peer.home.rename(base / "before")
    peer.home.mkdir()
    mounts.mount(peer.home, "-t", "tmpfs", "-o", "size=4m,mode=700", "drive")
    for entry in (base / "before").iterdir():
        shutil.move(entry, peer.home)
    return peer


@pytest.mark.parametrize(
    ("break_disk", "fix"),
    [(_make_read_only, "mount it"), (_fill_disk, "free up"), (_exhaust_inodes, "free up")],
)
def test_commands_on_unwritable_home_fail_with_a_suggested_fix_and_change_nothing(
    peer: PeerCli, break_disk: Callable[[Path], None], fix: str
) -> None:
    """No command reports success, and the intact database is not reported as damaged (SEND-1)."""
    before = {path: path.read_bytes() for path in peer.home.rglob("home.db")}
    break_disk(peer.home)
    for command in (*WRITE_COMMANDS, *(READ_COMMANDS if break_disk != _make_read_only else ())):
        result = peer(*command.split(), code=1)
        assert result.stderr.startswith("peer: "), result.stderr
        assert result.stderr.count("\n") == 1, result.stderr
        assert fix in result.stderr, (command, result.stderr)
        assert "damaged" not in result.stderr
    doctor = peer("doctor", "--as", "core", code=1)
    assert "is not writable" in doctor.stdout
    assert fix in doctor.stdout
    halted = peer("halt", "librarian", code=1)
    assert "was published and is in effect" in halted.stderr
    assert fix in halted.stderr
    assert {path: path.read_bytes() for path in peer.home.rglob("home.db")} == before
    run_command("mount", "-o", "remount,rw,size=8m,nr_inodes=1000", peer.home)
    assert "halted" in peer("tick", "--as", "librarian").stdout
    peer("resume", "librarian")
    peer("send", "--as", "core", "librarian", "hello")
    peer("tick", "--as", "librarian")
    assert len(peer("inbox", "--as", "librarian", "--json").json) == 1


def test_read_commands_work_on_a_read_only_home(peer: PeerCli) -> None:
    """An agent's sandbox sees the home this way."""
    peer("send", "--as", "librarian", "core", "known to all")
    peer("inbox", "--as", "core")
    for database in peer.home.rglob("home.db"):
        database.with_name(DAEMON_LOCK).touch()  # An earlier `peer run` leaves this file.
    _make_read_only(peer.home)
    for command in READ_COMMANDS:
        peer(*command.split())
    assert "known to all" in peer("inbox", "--as", "core").stdout
    assert "paused: the disk is read-only" in peer("status", "--as", "core").stdout
    result = peer("inbox", "--as", "core", "--mark-read", code=1)
    assert "known to all" in result.stdout
    assert "mount it" in result.stderr
