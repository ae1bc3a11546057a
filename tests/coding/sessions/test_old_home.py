"""The fast hook in a home of an unsupported version."""

from __future__ import annotations

from pathlib import Path

from peer.coding.sessions.hooks.fast_hook import can_skip_hook

OLD_FILES = {
    "identity.json": b'{"cluster":"lab","key":"k","name":"kay","network":"abababab","share":"/"}',
    "key": b"{}",
    "home.db": b"",
    "home.db-wal": b"SQLite would delete this file",
}


def write_old_identity(parent: Path) -> Path:
    folder = parent / "kay.lab.abababab"
    folder.mkdir(parents=True)
    for name, data in OLD_FILES.items():
        (folder / name).write_bytes(data)
    return folder


def test_hook_in_an_old_home_is_not_skipped_and_changes_nothing(tmp_path: Path) -> None:
    folder = write_old_identity(tmp_path / "peers")
    assert not can_skip_hook(["hook", "PreToolUse", "--home", str(tmp_path), "--as", "kay"])
    assert {file.name: file.read_bytes() for file in folder.iterdir()} == OLD_FILES
