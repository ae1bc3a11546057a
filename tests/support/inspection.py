"""Helpers with which the demo and sample tests inspect files, homes and commands."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from peer.home.tick_report import TickReport
from peer.service.tick.phases import run_tick
from soma_protocol import canonical
from tests.support import homes


def read_all_files(folder: Path) -> dict[str, bytes]:
    """Return the content of every file under a folder, by relative path."""
    return {
        file.relative_to(folder).as_posix(): file.read_bytes()
        for file in sorted(folder.rglob("*"))
        if file.is_file()
    }


def copy_like_git_clone(source: Path, target: Path) -> None:
    """Copy only the file contents, dropping empty directories and modes as git does."""
    for path, data in read_all_files(source).items():
        (target / path).parent.mkdir(parents=True, exist_ok=True)
        (target / path).write_bytes(data)


def open_named_peer(home: Path, name: str) -> LocalPeer:
    folder, identity = select_identity(str(home), "peers", name, None)
    return open_peer(folder, identity)


def tick_once(home: Path, name: str) -> TickReport:
    peer = open_named_peer(home, name)
    try:
        return run_tick(peer)
    finally:
        peer.home.close()


def list_inbox_texts(home: Path, name: str) -> list[tuple[str, str]]:
    """Return the author and text of every message in a peer's inbox."""
    peer = open_named_peer(home, name)
    try:
        messages = homes.list_inbox(peer)
    finally:
        peer.home.close()
    return [
        (message.author, canonical.decode(message.data)["body"]["text"]) for message in messages
    ]


def run_python(*arguments: str, cwd: Path, code: int = 0, **environment: str) -> str:
    """Run Python in a subprocess, assert its exit code, and return its standard output."""
    result = subprocess.run(
        [sys.executable, *arguments],
        cwd=cwd,
        env=os.environ | environment,
        capture_output=True,
        text=True,
    )
    assert result.returncode == code, result.stdout + result.stderr
    return result.stdout


def run_shell(command: str, cwd: Path) -> str:
    """Run a shell command, assert that it succeeds, and return its standard output."""
    result = subprocess.run(["sh", "-c", command], cwd=cwd, capture_output=True, text=True)
    assert result.returncode == 0, f"{command}\n{result.stdout}{result.stderr}"
    return result.stdout
