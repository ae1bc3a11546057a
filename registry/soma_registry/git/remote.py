"""The interface through which `GitShare` exchanges objects with a git remote, and its errors.

A host grants or denies access to a whole repository. All errors are therefore kinds of
`ShareUnavailableError`: after a `ShareDeniedError`, callers would try another path in vain.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from soma_protocol.errors import ShareUnavailableError


class GitError(ShareUnavailableError):
    """The git remote cannot be used."""


class UnreachableError(GitError):
    """The host did not answer, or the connection broke."""


class RateLimitError(UnreachableError):
    """The host asked for fewer requests."""


class LoginError(GitError):
    """The host has no such repository, or did not accept this machine's credentials."""


class PushRefusedError(GitError):
    """The host rejected a push because of its permissions, rules or quota."""


class MissingRefError(GitError):
    """The repository exists, but the ref does not."""


class InvalidRefError(GitError):
    """The ref leads to objects that are malformed or too large."""


class MissingObjectError(GitError):
    """The local mirror lacks an object, because it was pruned or the mirror is damaged."""


class LargeFile(NamedTuple):
    """A file that is stored on a ref of its own: the id of that ref's commit, and its bytes."""

    commit: str
    size: int


class Upload(NamedTuple):
    """A large file whose ref this home has to delete once the file is no longer at `path`.

    Attributes:
        is_recent: Whether another process may still be about to add the file to the tree.
        is_refused: Whether the host has refused a push that would have deleted the ref.
    """

    commit: str
    path: str
    is_recent: bool
    is_refused: bool


class LargeFileStore(Protocol):
    """The transfer of large files, which are never held in memory or in the mirror."""

    def upload(self, path: str, chunks: Iterable[bytes]) -> LargeFile:
        """Push the content for a shared-folder path to a ref of its own, and track that ref."""
        ...

    def read_range(self, file: LargeFile, offset: int, bytes_max: int) -> bytes:
        """Read part of a file, or raise `MissingRefError` or `InvalidRefError` if it is lost."""
        ...

    def track(self, commit: str, path: str) -> None:
        """Add a file to `list_uploads`."""
        ...

    def list_uploads(self) -> list[Upload]:
        """Return the tracked files whose refs have not been deleted."""
        ...


class Remote(Protocol):
    """One ref of a git remote, with a local mirror of it. Every method may raise `GitError`.

    Attributes:
        on_progress: Called regularly during a transfer, which has its own timeout.
        unchanged_fetches: How many of this process's fetches in a row have found no new commit.
    """

    unchanged_fetches: int
    on_progress: Callable[[], object]

    @property
    def large_files(self) -> LargeFileStore:
        """The files that are stored on refs of their own."""
        ...

    def lock(self) -> AbstractContextManager[None]:
        """Keep the home's other processes from fetching and pushing. The lock is reentrant."""
        ...

    def fetch(self) -> str:
        """Update the mirror, and return the id of the ref's commit."""
        ...

    def get_mirrored_tip(self) -> str | None:
        """Return the id of the commit that this home last fetched or pushed, if any."""
        ...

    def get_mirror_age_ms(self, *, any_process: bool) -> float:
        """Return the time since this process, or any, last fetched or pushed. May be infinite."""
        ...

    def push(
        self, commit: str, expected: str, objects: Mapping[str, bytes], unused: Sequence[str] = ()
    ) -> None:
        """Move the ref atomically. After an error, the ref may have moved nevertheless.

        Args:
            commit: The ref's new commit.
            expected: The commit at which the ref must be, or "" if it must not exist.
            objects: The encoded objects that the mirror lacks, by id.
            unused: The commits of large files whose refs are to be deleted as well.
        """
        ...

    def get_object_size(self, object_id: str) -> int:
        """Return the size in bytes of an object in the mirror."""
        ...

    def read_object(self, object_id: str, kind: str) -> bytes:
        """Read an object; raise `InvalidRefError` if it is not of this kind or is too large."""
        ...

    def discard_mirror(self) -> None:
        """Delete a damaged mirror, so that the next fetch starts afresh."""
        ...

    def back_off(self, max_ms: int) -> None:
        """Sleep for a random time of up to `max_ms`."""
        ...
