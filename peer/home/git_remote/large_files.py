"""Transfer large attachments on refs of their own, named `REF-files/COMMIT`.

Each transfer uses a temporary repository, so it holds no lock and leaves nothing in the mirror. The
commit depends only on the path and the content, so repeating an upload creates no second ref.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from peer.home.clock import Clock
from peer.home.git_remote.backoff import pausing_after
from peer.home.git_remote.repository import (
    Repository,
    converting_local_errors,
    open_temporary_repository,
)
from peer.platform.deletion import delete_tree
from soma_protocol import HOUR_MS, limits
from soma_registry.git import objects
from soma_registry.git.remote import InvalidRefError, LargeFile, RateLimitError, Upload

_CONTENT = "content"  # The only file in the commit's tree.
_REFUSED = ".refused"
_MAX_TRANSFER_MS = HOUR_MS  # An older leftover belongs to no running transfer.


class LargeFiles:
    """The `LargeFileStore` of one remote, with its files in a directory next to the mirror."""

    def __init__(self, folder: Path, mirror: Repository, clock: Clock) -> None:
        self._uploads = folder / "uploads"  # One file per commit, which contains its path.
        self._transfers = folder / "transfers"
        self._mirror = mirror
        self._clock = clock

    def get_ref(self, commit: str) -> str:
        """Return the name of the ref that holds a large file's commit."""
        return f"{self._mirror.location.ref}-files/{commit}"

    def upload(self, path: str, chunks: Iterable[bytes]) -> LargeFile:
        """Push a file to a ref of its own; see `LargeFileStore.upload`."""
        with self._open_transfer() as repository:
            source = repository.path / _CONTENT
            with source.open("wb") as file:
                size = sum(map(file.write, chunks))
            blob = repository.read_output("hash-object", "-w", "--no-filters", "--", str(source))
            new_objects: dict[str, bytes] = {}
            tree = objects.add_tree(new_objects, {_CONTENT: objects.Node(objects.FILE, blob)})
            commit = objects.add_commit(new_objects, tree, "", 0, path)
            repository.store_objects(new_objects)
            self.track(commit, path)
            repository.push([f"+{commit}:{self.get_ref(commit)}"])
        return LargeFile(commit, size)

    @converting_local_errors()
    def read_range(self, file: LargeFile, offset: int, bytes_max: int) -> bytes:
        """Read part of a file, whose download is kept until its end has been read."""
        download = self._transfers / file.commit
        if not download.exists():
            self._download(file, download)
        with download.open("rb") as content:
            content.seek(offset)
            data = content.read(bytes_max)
        if len(data) < bytes_max or offset + len(data) >= file.size:
            with suppress(OSError):
                download.unlink()
        return data

    @converting_local_errors()
    def track(self, commit: str, path: str) -> None:
        """Remember to delete a ref once its file is unused; see `LargeFileStore.track`."""
        self._uploads.mkdir(exist_ok=True)
        (self._uploads / commit).with_suffix(_REFUSED).unlink(missing_ok=True)
        (self._uploads / commit).write_bytes(path.encode())

    def untrack(self, commits: Iterable[str]) -> None:
        """Forget files whose refs are deleted."""
        for commit in commits:
            (self._uploads / commit).unlink(missing_ok=True)
            (self._uploads / commit).with_suffix(_REFUSED).unlink(missing_ok=True)

    def mark_refused(self, commits: Iterable[str]) -> None:
        """Record that the host refused a push that would have deleted these files' refs."""
        for commit in commits:
            (self._uploads / commit).with_suffix(_REFUSED).touch()

    @converting_local_errors()
    def list_uploads(self) -> list[Upload]:
        """Return the tracked files; see `LargeFileStore.list_uploads`."""
        return [
            Upload(
                file.name,
                file.read_bytes().decode(errors="replace"),
                self._is_recent(file),
                file.with_suffix(_REFUSED).exists(),
            )
            for file in sorted(self._uploads.glob("[0-9a-f]" * 40))
        ]

    def delete_leftovers(self) -> None:
        """Delete the temporary files of transfers that were interrupted long ago."""
        for path in self._transfers.glob("*"):
            with suppress(OSError):
                if not self._is_recent(path):
                    delete_tree(str(path))

    def _is_recent(self, path: Path) -> bool:
        return self._clock.wall_ms() - path.stat().st_mtime * 1000 < _MAX_TRANSFER_MS

    def _download(self, file: LargeFile, destination: Path) -> None:
        with self._open_transfer() as repository:
            commit = repository.fetch(self.get_ref(file.commit))
            # The size is checked first, because a small pack can expand to fill the disk.
            entry = repository.read_output("ls-tree", "--long", commit, _CONTENT).split()
            is_expected = commit == file.commit and entry[3:4] == [str(file.size)]
            if not is_expected or file.size > limits.blob_bytes_max:
                raise InvalidRefError(f"{self.get_ref(file.commit)} has the wrong content")
            with (repository.path / _CONTENT).open("wb") as output:
                repository.run(["cat-file", "blob", entry[2]], output=output)
            (repository.path / _CONTENT).replace(destination)

    @contextmanager
    def _open_transfer(self) -> Iterator[Repository]:
        with converting_local_errors(), pausing_after(self._mirror, self._clock, RateLimitError):
            self._transfers.mkdir(exist_ok=True)
            with open_temporary_repository(self._mirror.location, self._transfers) as repository:
                repository.on_progress = self._mirror.on_progress
                yield repository
