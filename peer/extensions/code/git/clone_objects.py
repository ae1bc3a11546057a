"""Give a new repository its objects, from the mirror's history and from a manifest's blobs.

A checkout gets copies, never links or alternates: it works with every implementation of git, and
cannot reach the work of other tasks.
"""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from peer.extensions.tasks.git import pack_size
from peer.extensions.tasks.git.bundles import format_revisions
from peer.extensions.tasks.git.command import Git, quote_path
from peer.extensions.tasks.git.mirror import TaskMirror
from soma_protocol.errors import SomaError

_CHUNK_BYTES = 1 << 20


def install_history(mirror: TaskMirror, base: str, commit: str, git_directory: str) -> None:
    """Copy the history of the user's commit `base` and of `commit` from the mirror."""
    target = Path(git_directory, "objects", "pack")
    mirror.git.run(
        *("-c", "core.fsync=none", "pack-objects", "--quiet", "--revs"),
        *("--window=0", "--delta-base-offset", str(target / "pack")),
        stdin=format_revisions({base, commit}),
        # Git writes its temporary file here, and the mirror may be on another file system.
        GIT_OBJECT_DIRECTORY=str(target.parent),
        GIT_ALTERNATE_OBJECT_DIRECTORIES=quote_path(mirror.objects),
    )


def install_pack(
    mirror: TaskMirror, blob: str, git: Git, git_directory: str, *, is_trusted: bool
) -> None:
    """Add the pack in a blob of the mirror to a repository. Git computes the objects' hashes.

    Raises:
        SomaError: The pack is damaged, or is untrusted and unpacks to an excessive size.
    """
    target = Path(git_directory, "objects", "pack")
    pack = target / f"pack-{blob}.pack"
    with pack.open("wb") as file:
        mirror.git.run_to_file(file, "cat-file", "blob", blob)
    if not is_trusted:
        pack_size.check_size(pack.read_bytes(), 20 if git.read_object_format() == "sha1" else 32)
    git.run("index-pack", str(pack))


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
