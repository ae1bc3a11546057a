"""Give a new repository its objects, from the mirror's history and from a manifest's blobs.

A checkout gets copies, never links or alternates: it works with every implementation of git, and
cannot reach the work of other tasks. Listing a long history and indexing a pack are slow, so their
results are cached in the mirror. A cache entry is a directory that appears and disappears
atomically and never changes. If it disappears during a copy, its files are built again.
"""

from __future__ import annotations

import glob
import hashlib
import os
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO

from peer.extensions.engines.git.command import Git, quote_path
from peer.extensions.tasks.git import pack_size
from peer.extensions.tasks.git.bundles import format_revisions
from peer.extensions.tasks.git.mirror import TaskMirror, read_shallow_commits
from peer.kernel.platform.cloning import copy_file
from peer.kernel.platform.deletion import delete_tree
from peer.kernel.platform.files import sync_file
from soma_protocol.errors import SomaError

MIN_CACHED_INDEX_BYTES = 16 << 10  # About 550 objects. A shorter history is packed each time.
_MAX_UNCACHED_COMMITS = 200
_MAX_CACHED_HISTORIES = 3
_KEEP_UNUSED_S = 7 * 86_400
_CACHE = "checkout-packs"  # In the mirror.
_CHUNK_BYTES = 1 << 20


def install_history(mirror: TaskMirror, base: str, commit: str, git_directory: str) -> None:
    """Copy the history of the user's commit `base` and of `commit` from the mirror."""
    target = Path(git_directory, "objects", "pack")
    boundary = " ".join(sorted(read_shallow_commits(mirror.path)))
    prefix = f"history-{hashlib.sha256(boundary.encode()).hexdigest()[:8]}-"
    for name in glob.glob(f"{prefix}*", root_dir=Path(mirror.path, _CACHE)):
        known = name.removeprefix(prefix)
        if _is_recent_ancestor(mirror.git, known, base) and _copy_cached(mirror, name, target):
            break
    else:
        known = base
        index = _pack_history(mirror, format_revisions([base]), target)
        if index.stat().st_size >= MIN_CACHED_INDEX_BYTES:
            _add_to_cache(mirror, prefix + base, index)
    if heads := {base, commit} - {known}:
        _pack_history(mirror, format_revisions(heads, [known]), target)


def install_pack(
    mirror: TaskMirror, blob: str, git: Git, git_directory: str, *, is_trusted: bool
) -> None:
    """Add the pack in a blob of the mirror to a repository. Git computes the objects' hashes.

    Raises:
        SomaError: The pack is damaged, or is untrusted and unpacks to an excessive size.
    """
    target = Path(git_directory, "objects", "pack")
    if _copy_cached(mirror, blob, target):
        return
    pack = target / f"pack-{blob}.pack"
    with pack.open("wb") as file:
        mirror.git.run_to_file(file, "cat-file", "blob", blob)
    if not is_trusted:
        pack_size.check_size(pack.read_bytes(), 20 if git.read_object_format() == "sha1" else 32)
    git.run("index-pack", str(pack))
    _add_to_cache(mirror, blob, pack)


def measure_blobs(mirror: TaskMirror, blobs: Collection[str]) -> list[int]:
    """Return the size in bytes of each blob, or raise SomaError if the mirror lacks one."""
    if not blobs:
        return []
    stdin = "".join(f"{blob}\n" for blob in blobs)
    listing = mirror.git.run("cat-file", "--batch-check", stdin=stdin)
    rows = [line.split() for line in listing.split("\n")]
    if any(row[1] != "blob" for row in rows):
        raise SomaError("the repository's submodules or tags are incomplete; submit the task again")
    return [int(row[2]) for row in rows]


@contextmanager
def open_blobs(mirror: TaskMirror, blobs: Sequence[str]) -> Iterator[IO[bytes]]:
    """Yield a stream from which `extract_blob` reads some blobs of the mirror, in their order."""
    with tempfile.TemporaryFile(dir=mirror.path) as stream:
        stdin = "".join(f"{blob}\n" for blob in blobs)
        mirror.git.run_to_file(stream, "cat-file", "--batch=%(objectsize)", stdin=stdin)
        stream.seek(0)
        yield stream


def extract_blob(stream: IO[bytes], path: Path) -> tuple[str, int]:
    """Write the next blob of `open_blobs` to a file; return its SHA-256 and its size in bytes."""
    size = int(stream.readline())
    digest = hashlib.sha256()
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        while chunk := stream.read(min(size - file.tell(), _CHUNK_BYTES)):
            digest.update(chunk)
            file.write(chunk)
    stream.readline()
    return digest.hexdigest(), size


def _is_recent_ancestor(git: Git, ancestor: str, commit: str) -> bool:
    if ancestor == commit:
        return True
    counts = git.query("rev-list", "--count", "--left-right", f"{ancestor}...{commit}").split()
    return counts[:1] == ["0"] and int(counts[1]) <= _MAX_UNCACHED_COMMITS


def _pack_history(mirror: TaskMirror, revisions: str, target: Path) -> Path:
    """Write a pack without compressing anything again, and return the path of its index."""
    name = mirror.git.run(
        *("-c", "core.fsync=none", "pack-objects", "--quiet", "--revs"),
        *("--window=0", "--delta-base-offset", str(target / "pack")),
        stdin=revisions,
        # Git writes its temporary file here, and the mirror may be on another file system.
        GIT_OBJECT_DIRECTORY=str(target.parent),
        GIT_ALTERNATE_OBJECT_DIRECTORIES=quote_path(mirror.objects),
    )
    return target / f"pack-{name}.idx"


def _copy_cached(mirror: TaskMirror, name: str, target: Path) -> bool:
    """Copy the pack and the index of a cache entry, and return whether there is such an entry."""
    entry = Path(mirror.path, _CACHE, name)
    with suppress(FileNotFoundError):
        os.utime(entry)
        for pack in entry.glob("*.pack"):
            _copy_pack(pack, target)
            return True
    return False


def _copy_pack(source: Path, target: Path) -> None:
    for path in (source.with_suffix(".pack"), source.with_suffix(".idx")):
        path.chmod(0o600)  # Git writes packs read-only.
        copy_file(str(path), str(target / path.name))


def _add_to_cache(mirror: TaskMirror, name: str, pack: Path) -> None:
    cache = Path(mirror.path, _CACHE)
    with suppress(OSError):  # Another process was faster, or the next checkout tries again.
        cache.mkdir(exist_ok=True)
        staging = Path(tempfile.mkdtemp(dir=cache))
        try:
            _copy_pack(pack, staging)
            for path in staging.iterdir():
                with path.open("rb+") as file:
                    sync_file(file.fileno())
            staging.rename(cache / name)
        finally:
            delete_tree(str(staging))
        _expire_entries(cache)


def _expire_entries(cache: Path) -> None:
    used_s = {entry: entry.stat().st_mtime for entry in cache.iterdir()}
    oldest_s = max(used_s.values()) - _KEEP_UNUSED_S
    histories = sorted(cache.glob("history-*"), key=os.path.getmtime)[:-_MAX_CACHED_HISTORIES]
    for entry in {*histories, *(entry for entry in used_s if used_s[entry] < oldest_s)}:
        delete_tree(str(entry.rename(cache / f"old-{entry.name}")))
