"""A home whose own disk takes nothing: every command says so in one line, and what to do."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.drives.mounts import Mounts, needs_root, run
from tests.support.peer_cli import PeerCli, make_network

pytestmark = pytest.mark.slow

READING = (
    "inbox --as core",
    "outbox --as core",
    "feed --as core",
    "peers --as core",
    "status --as core",
    "attention --as core",
    "quarantine list --as core",
    "recall --as core known",
    "search --as core known",
    "recall --for-restart --as core",
    "network show --as core",
)
WRITING = (
    "send --as core librarian hello",
    "tick --as core",
    "share --as core known",
    "repair --as core",
    "leave --as core",
    "export --as core core.zip",
    "import scout.zip",
    "network create other --cluster lab --steward eve --no-passphrase",
    "join share --name another",
    "join share --name core",
)


def _read_only(home: Path) -> None:
    run("mount", "-o", "remount,ro", home)


def _full(home: Path) -> None:
    file = os.open(home / "filling", os.O_WRONLY | os.O_CREAT)
    try:
        while os.write(file, b"x" * 4096):
            pass
    except OSError:
        os.close(file)


def _without_names(home: Path) -> None:
    disk = os.statvfs(home)
    run("mount", "-o", f"remount,nr_inodes={disk.f_files - disk.f_ffree}", home)


@pytest.fixture
def peer(mounts: Mounts, tmp_path: Path) -> PeerCli:
    """A typist whose home is a small disk of its own."""
    needs_root()
    base = tmp_path / "base"
    base.mkdir()
    peer = make_network(base)
    peer("export", "--as", "scout", "scout.zip")
    peer.home.rename(base / "before")
    peer.home.mkdir()
    mounts.mount(peer.home, "-t", "tmpfs", "-o", "size=4m,mode=700", "drive")
    for part in (base / "before").iterdir():
        shutil.move(part, peer.home)
    return peer


@pytest.mark.parametrize(
    ("refuse", "mend"),
    [(_read_only, "mount it"), (_full, "make room"), (_without_names, "make room")],
)
def test_a_home_whose_disk_takes_nothing_says_what_to_do(
    peer: PeerCli, refuse: Callable[[Path], None], mend: str
) -> None:
    """SEND-1: nothing is called done, and a sound database is not called damaged."""
    before = {path: path.read_bytes() for path in peer.home.rglob("home.db")}
    refuse(peer.home)
    for command in (*WRITING, *(READING if refuse != _read_only else ())):
        said = peer(*command.split(), code=1)
        assert said.stderr.startswith("peer: "), said.stderr
        assert said.stderr.count("\n") == 1, said.stderr
        assert mend in said.stderr, (command, said.stderr)
        assert "damaged" not in said.stderr
    doctor = peer("doctor", "--as", "core", code=1)
    assert "nothing can be written" in doctor.stdout
    assert mend in doctor.stdout
    halted = peer("halt", "librarian", code=1)
    assert "stands in the shared folder, and holds" in halted.stderr
    assert mend in halted.stderr
    assert {path: path.read_bytes() for path in peer.home.rglob("home.db")} == before
    run("mount", "-o", "remount,rw,size=8m,nr_inodes=1000", peer.home)
    assert "halted" in peer("tick", "--as", "librarian").stdout
    peer("resume", "librarian")
    peer("send", "--as", "core", "librarian", "hello")
    peer("tick", "--as", "librarian")
    assert len(peer("inbox", "--as", "librarian", "--json").json) == 1


def test_a_home_that_cannot_be_written_is_read_all_the_same(peer: PeerCli) -> None:
    """So it is in the sandbox of an agent; what a person has to mend is said."""
    peer("send", "--as", "librarian", "core", "known to all")
    peer("inbox", "--as", "core")
    _read_only(peer.home)
    for command in READING:
        peer(*command.split())
    assert "known to all" in peer("search", "--as", "core", "known").stdout
    assert "paused: its disk is read-only" in peer("status", "--as", "core").stdout
    shown = peer("inbox", "--as", "core", "--mark-read", code=1)
    assert "known to all" in shown.stdout
    assert "mount it" in shown.stderr
