"""Decide whether a file in an agent's directory still has the content that a commit names.

Git cannot tell this for a Git LFS file without running `git-lfs`, so the file is hashed here. No
link is followed, and only the answer leaves this module, never any content.
"""

from __future__ import annotations

import hashlib
import os
import stat

from peer.core.clock import SystemClock
from peer.git.command import BOUNDED_TIMEOUT_S, infer_object_format
from peer.git.external_content import LfsFile, TreeEntry, format_lfs_pointer
from peer.git.read_only import REGULAR_FILE_MODES, ChangeRefusedError, format_paths
from peer.platform.files import HAS_PERMISSION_BITS
from peer.sandbox.files import open_untrusted_file
from soma_protocol.errors import UsageError

_CHUNK_BYTES = 1 << 20


class FileMatcher:
    """Compares the files of one directory with git's hashes, within one limit on the total time."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._clock = SystemClock()
        self._deadline_ms = self._clock.monotonic_ms() + BOUNDED_TIMEOUT_S * 1_000

    def has_content(self, file: LfsFile) -> bool:
        """Return whether an LFS file has the content that its pointer names, and its mode."""
        return self._hash_file(file.entry, "sha256", b"") == (file.sha256, file.size)

    def is_unchanged(self, entry: TreeEntry) -> bool:
        """Return whether a file holds an entry's blob, or the LFS content that the blob names.

        Git also reports a file with the blob's exact bytes as modified if an attribute would
        convert its line endings.
        """
        content = self._hash_file(entry, "sha256", b"")
        if content is None:
            return False
        algorithm = infer_object_format(entry.hash)
        sha256, size = content
        pointer = format_lfs_pointer(sha256, size)
        if hashlib.new(algorithm, _format_header(len(pointer)) + pointer).hexdigest() == entry.hash:
            return True
        return self._hash_file(entry, algorithm, _format_header(size)) == (entry.hash, size)

    def _hash_file(self, entry: TreeEntry, algorithm: str, header: bytes) -> tuple[str, int] | None:
        """Return the hash of a header and a file, and the file's size; None if its mode differs.

        Raises:
            ChangeRefusedError: The time limit has passed.
        """
        if entry.mode not in REGULAR_FILE_MODES:
            return None
        try:
            file = open_untrusted_file(self._directory, entry.path)
        except UsageError:
            return None
        with file:
            is_executable = bool(os.fstat(file.fileno()).st_mode & stat.S_IXUSR)
            if HAS_PERMISSION_BITS and is_executable != (entry.mode == "100755"):
                return None
            digest = hashlib.new(algorithm, header)
            while chunk := file.read(_CHUNK_BYTES):
                digest.update(chunk)
                if self._clock.monotonic_ms() > self._deadline_ms:
                    raise ChangeRefusedError(
                        f"read-only files cannot be verified within {BOUNDED_TIMEOUT_S} seconds;"
                        f" delete or restore large files such as {format_paths([entry.path])}"
                    )
            return digest.hexdigest(), file.tell()


def _format_header(size: int) -> bytes:
    """Return the header that git hashes before the content of a blob with this size in bytes."""
    return b"blob %d\0" % size
