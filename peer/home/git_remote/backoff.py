"""Pause all requests of a home to a git remote after a costly failure, with exponential backoff."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peer.home.clock import Clock
from peer.home.git_remote.repository import Repository
from soma_registry.git.remote import GitError, RateLimitError

MIN_PAUSE_MS = 15_000
MAX_PAUSE_MS = 15 * 60_000
_PAUSE_FILE = "pause"


@contextmanager
def pausing_after(mirror: Repository, clock: Clock, *causes: type[GitError]) -> Iterator[None]:
    """Run a request unless a pause is in effect, and start one if it fails.

    Args:
        mirror: The repository that holds the record of the pause.
        clock: The source of time.
        *causes: The errors that start a pause.

    Raises:
        RateLimitError: A pause is in effect.
    """
    until_ms, pause_ms, reason = _read_pause(mirror)
    remaining_ms = until_ms - clock.wall_ms()
    if 0 < remaining_ms <= pause_ms:
        raise RateLimitError(f"{reason} (next attempt in {remaining_ms // 1000 + 1} s)")
    try:
        yield
    except causes as error:
        # Time resets the backoff. A success does not, since a host may limit only pushes.
        is_repeated = abs(remaining_ms) < MAX_PAUSE_MS
        pause_ms = min(2 * pause_ms, MAX_PAUSE_MS) if is_repeated else MIN_PAUSE_MS
        mirror.write_file(_PAUSE_FILE, f"{clock.wall_ms() + pause_ms} {pause_ms} {error}".encode())
        raise


def end_pause(mirror: Repository) -> None:
    """Allow requests again, and reset the backoff."""
    (mirror.path / _PAUSE_FILE).unlink(missing_ok=True)


def _read_pause(mirror: Repository) -> tuple[int, int, str]:
    """Return the last pause's end as Unix time, its length and its reason."""
    with suppress(OSError, ValueError):
        until_ms, pause_ms, reason = (mirror.path / _PAUSE_FILE).read_bytes().decode().split(" ", 2)
        return int(until_ms), int(pause_ms), reason
    return 0, 0, ""
