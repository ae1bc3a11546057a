"""Saving download caches from a hostile HOME, and restoring them in another."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from peer.coding.code.workspace import private_copy
from peer.coding.code.workspace.private_copy import (
    CopyError,
    restore_files,
    save_files,
)

pytestmark = pytest.mark.posix


class Runs:
    """The homes of a setup, of a later check and of an agent."""

    def __init__(self, root: Path) -> None:
        self.setup = root / "setup"
        self.check = root / "check"
        self.agent = root / "agent"
        self.saved = root / "saved"
        self.outside = write(root / "outside/secret", b"secret").parent
        self.check.mkdir()
        self.agent.mkdir()
        write(self.setup / "cache/deps/lib/code", b"honest")
        write(self.setup / "cache/deps/tool", b"tool").chmod(0o555)
        (self.setup / "cache/deps/link").symlink_to("tool")

    def save(self) -> None:
        save_files(str(self.setup), ["cache", "other/selected", "missing"], str(self.saved))

    def restore(self, home: Path) -> None:
        restore_files(str(self.saved), str(home))


@pytest.fixture
def runs(tmp_path: Path) -> Runs:
    return Runs(tmp_path)


def write(path: Path, content: bytes) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


def describe(path: Path) -> object:
    """Return everything about a tree that a program could depend on."""
    status = path.lstat()
    if path.is_symlink():
        return os.readlink(path)
    metadata = (status.st_mode, status.st_mtime_ns, status.st_nlink)
    if path.is_dir():
        return {child.name: describe(child) for child in path.iterdir()}
    return metadata, path.is_file() and path.read_bytes()


def test_copy_equals_the_original_after_another_copy_was_changed(runs: Runs) -> None:
    """SETUP-8."""
    write(runs.setup / "cache/deps/empty", b"")
    runs.save()
    runs.restore(runs.agent)
    write(runs.agent / "cache/deps/lib/code", b"forged")
    runs.restore(runs.check)
    assert describe(runs.check / "cache") == describe(runs.setup / "cache")


def test_only_selected_paths_are_saved_and_links_lead_to_the_copy(runs: Runs) -> None:
    write(runs.setup / "other/build", b"")
    write(runs.setup / "other/selected/archive", b"")
    (runs.setup / "cache/link").symlink_to(runs.setup / "other/selected")
    runs.save()
    runs.restore(runs.agent)
    assert os.listdir(runs.agent / "other") == ["selected"]
    assert (runs.agent / "cache/link").resolve() == runs.agent / "other/selected"


def test_hostile_content_is_saved_without_following_it(runs: Runs) -> None:
    source = runs.setup / "cache"
    (source / "escape").symlink_to(runs.outside)
    (runs.setup / "other").symlink_to(write(runs.outside / "selected", b"secret").parent)
    os.mkfifo(source / "fifo")
    write(source / "setuid", b"x").chmod(0o4755)
    os.link(source / "setuid", source / "second-name")
    write(source / "locked/file", b"x").parent.chmod(0)
    runs.save()
    runs.restore(runs.check)
    copy = runs.check / "cache"
    assert b"secret" not in runs.saved.read_bytes()
    assert not (copy / "fifo").exists()
    assert stat.S_IMODE((copy / "setuid").stat().st_mode) == 0o755
    assert (copy / "locked/file").exists()


def test_file_that_shrinks_while_it_is_saved_is_refused(
    runs: Runs, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the content of the next file could forge an entry outside the copy."""
    monkeypatch.setattr(private_copy, "CHUNK_BYTES", 2)

    def shrink(path: str, _: os.stat_result, chunk: bytes) -> bytes:
        if path.endswith("code"):
            os.truncate(runs.setup / path, 3)
        return chunk

    with pytest.raises(CopyError):
        save_files(str(runs.setup), ["cache"], str(runs.saved), shrink)


def test_sparse_file_is_refused(runs: Runs) -> None:
    os.truncate(write(runs.setup / "cache/sparse", b""), 16 << 20)
    with pytest.raises(CopyError):
        runs.save()


def test_hard_link_out_of_the_sandbox_is_refused(runs: Runs) -> None:
    os.link(runs.outside / "secret", runs.setup / "cache/stolen")
    with pytest.raises(CopyError):
        runs.save()


@pytest.mark.parametrize("limit", ["MAX_ENTRIES", "MAX_DEPTH", "MAX_TOTAL_BYTES"])
def test_files_over_a_limit_are_refused(
    runs: Runs, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(private_copy, limit, 2)
    with pytest.raises(CopyError):
        runs.save()


def test_link_in_the_way_is_never_followed(runs: Runs) -> None:
    runs.save()
    (runs.check / "cache").symlink_to(runs.outside)
    with pytest.raises(CopyError):
        runs.restore(runs.check)
    assert os.listdir(runs.outside) == ["secret"]


@pytest.mark.parametrize("lost_bytes", [1, 1 << 19])
def test_truncated_store_is_refused(runs: Runs, lost_bytes: int) -> None:
    write(runs.setup / "cache/large", bytes(1 << 20))
    runs.save()
    os.truncate(runs.saved, runs.saved.stat().st_size - lost_bytes)
    with pytest.raises(CopyError):
        runs.restore(runs.check)
