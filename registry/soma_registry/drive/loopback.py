"""Show a page to the other processes of its machine while it is being written to the drive.

The sender leaves the stored bytes in a local directory, and then writes the page as usual. Its
recipient on the same machine need not wait for that write. A copy is only a hint: it is not synced,
is verified like any page, and is ignored and deleted after `SNAPSHOT_LIFETIME_MS`. No failure here
is therefore reported.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from zlib import crc32

from soma_registry.batch import SNAPSHOT_LIFETIME_MS

_SEPARATOR = "+"  # It replaces `/` in the name of a copy, and no safe name contains it.


class Loopback:
    """The local copies of the pages on their way to one shared folder."""

    def __init__(self, directory: str, root: str, wall_ms: Callable[[], int]) -> None:
        """Use a private directory, created on demand, for the shared folder at the path `root`."""
        self._directory = directory
        self._prefix = f"{crc32(os.fsencode(root)):08x}"
        self._wall_ms = wall_ms

    def put(self, path: str, data: bytes) -> None:
        """Leave a copy of a file that is about to be written."""
        draft = os.path.join(self._directory, f"draft.{os.getpid()}.{id(data)}")
        with suppress(OSError):
            os.makedirs(self._directory, 0o700, exist_ok=True)
            with open(draft, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
                file.write(data)
            os.replace(draft, self._locate(path))

    def read(self, path: str) -> bytes | None:
        """Return the copy of a file, or None if there is no recent one."""
        with suppress(OSError), open(self._locate(path), "rb") as file:
            return file.read() if self._is_recent(os.fstat(file.fileno())) else None
        return None

    def list_sizes(self, folder: str) -> dict[str, int]:
        """Return the sizes in bytes of a folder's copies by name, and delete all old copies."""
        prefix = self._get_name(f"{folder}/")
        sizes = {}
        with suppress(OSError), os.scandir(self._directory) as entries:
            for entry in entries:
                with suppress(OSError):
                    if not self._is_recent(status := entry.stat()):
                        os.unlink(entry.path)
                    elif entry.name.startswith(prefix):
                        sizes[entry.name.removeprefix(prefix)] = status.st_size
        return sizes

    def discard(self, path: str) -> None:
        """Delete the copy of a file, if there is one."""
        with suppress(OSError):
            os.unlink(self._locate(path))

    def _locate(self, path: str) -> str:
        return os.path.join(self._directory, self._get_name(path))

    def _get_name(self, path: str) -> str:
        return f"{self._prefix}/{path}".replace("/", _SEPARATOR)

    def _is_recent(self, status: os.stat_result) -> bool:
        return abs(self._wall_ms() - status.st_mtime_ns // 1_000_000) < SNAPSHOT_LIFETIME_MS
