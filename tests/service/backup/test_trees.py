"""Directories are archived faithfully while an agent changes them."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from peer.platform import sqlite_files
from peer.platform.untrusted_trees import open_parent
from peer.service.backup.trees import END_OF_ARCHIVE, Omissions, TreePacker, unpack_member
from tests.support.homes.ledger import OWNER, TRANSFER, sum_accounts
from tests.support.processes import ChildProcess

pytestmark = pytest.mark.posix


@pytest.fixture
def source(tmp_path: Path) -> Path:
    for name in ("source", "copy"):
        (tmp_path / name).mkdir()
    return tmp_path / "source"


def copy_tree(
    source: Path, on_chunk: Callable[[], object] = lambda: None
) -> tuple[Path, Omissions]:
    omissions, data, copy = Omissions(), bytearray(), source.with_name("copy")
    for chunk in TreePacker(str(source), "x", str(source.parent), omissions).pack():
        data += chunk
        on_chunk()
    with tarfile.open(fileobj=io.BytesIO(data + END_OF_ARCHIVE)) as archive:
        for member in archive:
            unpack_member(archive, member, str(copy), member.name.removeprefix("x/"))
    return copy, omissions


def test_links_are_kept_and_never_followed(source: Path) -> None:
    """BACKUP-4."""
    key = source.with_name("key")
    key.write_text("private")
    (source / "link").symlink_to(key)
    (source / "loop").symlink_to(".")
    (source / "outside").hardlink_to(key)
    (source / "empty").mkdir()
    (source / "run").write_text("script")
    (source / "run").chmod(0o750)
    (source / "twin").hardlink_to(source / "run")
    os.mkfifo(source / "pipe")
    copy, omissions = copy_tree(source)
    assert sorted(os.listdir(copy)) == ["empty", "link", "loop", "outside", "run", "twin"]
    assert ((copy / "link").readlink(), (copy / "twin").read_text()) == (key, "script")
    assert (copy / "run").stat().st_mode == (source / "run").stat().st_mode
    assert (len(omissions.describe()), omissions.describe_failures()) == (1, [])


@pytest.mark.parametrize("new_size_bytes", [0, 3 << 20])
def test_files_that_change_meanwhile_are_reported(source: Path, new_size_bytes: int) -> None:
    """BACKUP-4."""
    (source / "a").write_bytes(bytes(2 << 20))
    for name in "bcd":
        (source / name).write_text(name)

    def change() -> None:
        if (source / "b").exists():
            os.truncate(source / "a", new_size_bytes)
            (source / "b").unlink()
            (source / "c").rename(source / "e")

    copy, omissions = copy_tree(source, change)
    assert sorted(os.listdir(copy)) == ["a", "d", "e"]
    assert len(list(omissions.describe())) == 2


@pytest.mark.integration
@pytest.mark.parametrize("mode", ["WAL", "DELETE"])
def test_database_is_consistent_although_it_is_written_during_each_copy(
    source: Path, monkeypatch: pytest.MonkeyPatch, mode: str
) -> None:
    """BACKUP-3."""
    path, copy_file = source / "books.db", sqlite_files._copy

    def write_and_copy(*arguments: Any) -> Any:
        subprocess.run([sys.executable, "-c", TRANSFER, path], check=True)
        return copy_file(*arguments)

    monkeypatch.setattr(sqlite_files, "_copy", write_and_copy)
    command: list[Any] = [sys.executable, "-c", OWNER, path, mode]
    with ChildProcess(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        owner.stdout.readline()
        copy, omissions = copy_tree(source)
    assert not list(omissions.describe())
    assert sum_accounts(copy / "books.db") == (2, 0)


def test_file_beyond_the_longest_path_is_restored(source: Path) -> None:
    """BACKUP-6."""
    path = "/".join(["d" * 200] * 25)
    with open_parent(str(source), f"{path}/note", creates=True) as (parent, name):
        parent.write(name, b"deep", 0o600)
    copy, _ = copy_tree(source)
    with open_parent(str(copy), f"{path}/note") as (parent, name):
        assert parent.read(name, 10) == b"deep"


@pytest.mark.parametrize(("name", "is_late"), [("objects", False), ("books.db", True)])
def test_log_that_comes_before_its_database_is_stored_once(
    source: Path, name: str, is_late: bool
) -> None:
    """BACKUP-3."""
    (source / f"{name}-wal").write_text("log")

    def create_database() -> None:
        if not (source / name).exists():
            (source / name).write_bytes(b"SQLite format 3\0")

    if not is_late:
        create_database()
    copy, omissions = copy_tree(source, create_database)
    assert sorted(os.listdir(copy)) == [name, f"{name}-wal"]
    assert len(list(omissions.describe())) == is_late


def test_holes_of_a_file_take_no_room_after_a_restore(source: Path) -> None:
    with (source / "image").open("wb") as file:
        file.seek(4 << 20)
        file.write(b"middle")
        file.truncate(12 << 20)
    copy, _ = copy_tree(source)
    assert (copy / "image").read_bytes() == (source / "image").read_bytes()
    assert (copy / "image").stat().st_blocks <= (source / "image").stat().st_blocks + (
        2 << 20
    ) / 512


def test_huge_sparse_file_makes_the_archive_incomplete(source: Path) -> None:
    """BACKUP-4."""
    with (source / "image").open("wb") as file:
        file.truncate(2 << 30)
    assert "image" in str(copy_tree(source)[1].describe_failures())
