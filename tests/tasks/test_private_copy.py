"""Saving the files of setup, and restoring them in other directories."""

from __future__ import annotations

import hashlib
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from peer.platform.cloning import CHUNK_BYTES
from peer.tasks.workspace import private_copy
from peer.tasks.workspace.private_copy import (
    CopyError,
    NotRelocatableError,
    restore_files,
    save_files,
)

pytestmark = pytest.mark.posix


class Runs:
    """The directories of a setup, of a later check and of an agent."""

    def __init__(self, root: Path) -> None:
        self.setup = root / "checks/slot-0"
        self.check = root / "checks/slot-1"
        self.agent = root / "tasks/task-id"
        self.saved = root / "saved"
        self.outside = write(root / "outside/secret", b"secret").parent
        for parent in (self.setup, self.check, self.agent):
            (parent / "repo").mkdir(parents=True)
        write(self.setup / "repo/deps/lib/code", b"honest")
        write(self.setup / "repo/deps/tool", b"tool").chmod(0o555)
        write(self.setup / "repo.home/.cache/archive", b"honest")
        (self.setup / "repo/deps/link").symlink_to("tool")

    def save(self) -> None:
        save_files(str(self.setup), ["repo", "repo.home"], str(self.saved))

    def restore(self, parent: Path) -> None:
        restore_files(str(self.saved), str(parent))


@pytest.fixture(params=["packed", "cloned"])
def runs(tmp_path: Path, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Runs:
    if request.param == "cloned":
        monkeypatch.setattr(private_copy, "MAX_PACKED_BYTES", 4)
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
    attributes: list[str] = []
    if sys.platform == "linux":
        attributes = os.listxattr(path)
    metadata = (status.st_mode, status.st_mtime_ns, status.st_nlink, attributes)
    if path.is_dir():
        return metadata, {child.name: describe(child) for child in path.iterdir()}
    return metadata, path.is_file() and path.read_bytes()


def test_copy_equals_the_original_after_another_copy_was_changed(runs: Runs) -> None:
    """DISK-2."""
    write(runs.setup / "repo/deps/empty", b"")
    runs.save()
    runs.restore(runs.agent)
    write(runs.agent / "repo/deps/lib/code", b"forged")
    tracked = write(runs.check / "repo/source", b"result")
    runs.restore(runs.check)
    for name in ("repo/deps", "repo.home"):
        assert describe(runs.check / name) == describe(runs.setup / name)
    assert tracked.read_bytes() == b"result"


@pytest.mark.parametrize("overhang", [-1, 0, 1, 5, 6, 7, 12, 13, 14])
def test_absolute_paths_lead_to_the_copy_also_across_chunks(runs: Runs, overhang: int) -> None:
    def build_content(parent: Path) -> bytes:
        return bytes(parent).rjust(CHUNK_BYTES + overhang, b"\0") + b"/repo\0" + bytes(parent)

    write(runs.setup / "repo/binary", build_content(runs.setup)).chmod(0o444)
    (runs.setup / "repo/link").symlink_to(runs.setup / "repo.home")
    runs.save()
    runs.restore(runs.agent)
    assert (runs.agent / "repo/binary").read_bytes() == build_content(runs.agent)
    assert (runs.agent / "repo/link").readlink() == runs.agent / "repo.home"


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("repo/a.jar", b"PK\3\4 checks/slot-0"),
        ("repo/escaped", b"checks%2Fslot-0"),
        ("repo/file+checks+slot-0", b""),
        ("repo.home/.cache/pypoetry/virtualenvs/shop-AbCd-py3.12/pyvenv.cfg", b""),
    ],
)
def test_files_that_cannot_be_rewritten_are_restored_only_in_place(
    runs: Runs, name: str, content: bytes
) -> None:
    write(runs.setup / name, content)
    runs.save()
    with pytest.raises(NotRelocatableError):
        runs.restore(runs.agent)
    assert not list((runs.agent / "repo").iterdir())
    runs.restore(runs.setup)
    restore_files(str(runs.saved), str(runs.agent), select=lambda path: path.endswith("archive"))
    assert os.listdir(runs.agent / "repo.home/.cache") == ["archive"]


def test_cached_editable_wheel_of_uv_is_moved_unchanged(runs: Runs) -> None:
    name = "repo.home/.cache/uv/sdists-v9/editable/hash/id/shop.whl"
    wheel = write(runs.setup / name, b"PK\3\4 checks/slot-0")
    runs.save()
    runs.restore(runs.agent)
    assert (runs.agent / name).read_bytes() == wheel.read_bytes()


def test_digests_cover_files_of_every_size(runs: Runs) -> None:
    runs.save()
    assert hashlib.sha256(b"honest").hexdigest() in private_copy.list_saved_digests(str(runs.saved))


def test_hostile_content_is_saved_without_following_or_expanding_it(runs: Runs) -> None:
    source = runs.setup / "repo"
    (source / "escape").symlink_to(runs.outside)
    os.mkfifo(source / "fifo")
    write(source / "setuid", b"x").chmod(0o4755)
    os.truncate(write(source / "sparse", b""), 16 * CHUNK_BYTES)
    os.link(source / "setuid", source / "second-name")
    write(source / "locked/file", b"x").parent.chmod(0)
    runs.save()
    runs.restore(runs.check)
    copy = runs.check / "repo"
    assert not any(
        b"secret" in path.read_bytes() for path in runs.saved.rglob("*") if path.is_file()
    )
    assert not (copy / "fifo").exists()
    assert stat.S_IMODE((copy / "setuid").stat().st_mode) == 0o755
    assert (copy / "sparse").stat().st_size == 16 * CHUNK_BYTES
    assert (copy / "sparse").stat().st_blocks <= (source / "sparse").stat().st_blocks
    assert (copy / "locked/file").exists()


def test_hard_link_out_of_the_sandbox_is_refused(runs: Runs) -> None:
    os.link(runs.outside / "secret", runs.setup / "repo/stolen")
    with pytest.raises(CopyError):
        runs.save()


@pytest.mark.parametrize(
    "limit", ["MAX_ENTRIES", "MAX_DEPTH", "MAX_TOTAL_BYTES", "MAX_MANIFEST_BYTES"]
)
def test_files_over_a_limit_are_refused(
    runs: Runs, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(private_copy, limit, 2)
    with pytest.raises(CopyError):
        runs.save()


def test_link_in_the_checkout_is_replaced_but_never_followed(runs: Runs) -> None:
    runs.save()
    (runs.check / "repo/deps").symlink_to(runs.outside)
    runs.restore(runs.check)
    assert os.listdir(runs.outside) == ["secret"]


@pytest.mark.parametrize("pattern", ["*.json", "pack", "blobs/*"])
def test_truncated_store_is_refused(runs: Runs, pattern: str) -> None:
    write(runs.setup / "repo/large", bytes(CHUNK_BYTES))
    runs.save()
    next(runs.saved.glob(pattern)).write_bytes(b"")
    with pytest.raises(CopyError):
        runs.restore(runs.check)


@pytest.mark.integration
def test_moved_virtual_environment_imports_the_code_of_its_own_checkout(runs: Runs) -> None:
    venv = runs.setup / "repo/.venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    site = next(venv.glob("lib/*/site-packages"))
    write(site / "finder.py", b"import sys; sys.path.append('%b')" % bytes(venv.parent))
    write(site / "editable.pth", b"import finder")
    write(venv / "bin/shop", b"#!%b/bin/python\nimport shop" % bytes(venv)).chmod(0o755)
    subprocess.run([venv / "bin/python", "-m", "compileall", "-q", site], check=True)
    runs.save()
    write(runs.setup / "repo/shop.py", b"raise SystemExit(3)")
    write(runs.agent / "repo/shop.py", b"raise SystemExit(4)")
    runs.restore(runs.agent)
    assert subprocess.run([runs.agent / "repo/.venv/bin/shop"], check=False).returncode == 4
