"""Wait for the processes of an earlier version, and keep it from starting more (FORMAT-30)."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

from peer.home import lock
from peer.home.storage import paths
from peer.service.scheduling.service import wait_until
from soma_protocol.errors import HumanNeededError

_STOP_TIMEOUT_MS = 10_000  # The old service stops by itself once its installation is replaced.
# The locks of every release's processes that end by themselves, by the work that each stands for.
_OLD_LOCKS = {
    "lock": "a tick",
    "run.lock": "the service",
    "turn.lock": "a turn",
    "calls.lock": "an approved call",
    "check-*.lock": "a routine's check",
    "copies.lock": "an exchange of copies",
    "notify.lock": "a notification",
    "forge.lock": "a poll of a forge",
    "tasks/*/attempt.lock": "a task",  # An idle worker is ignored, since it may wait for an hour.
    "merge*.lock": "a merge",
}


def lock_peer(folder: str, release: str, locks: ExitStack) -> None:
    """Take a peer's locks until `locks` closes, or raise `HumanNeededError` if one stays held."""
    for pattern, work in _OLD_LOCKS.items():
        for path in sorted(Path(folder).glob(pattern)):
            if "*" in pattern and not lock.is_held(str(path.parent), path.name):
                continue  # There can be too many of these to keep them open.
            if not _take_lock(str(path.parent), path.name, locks):
                raise HumanNeededError(
                    f"version {release} is still running {work} for "
                    f"{paths.read_identity(folder).name}, so the home cannot be upgraded yet",
                    "try again when that has ended, or stop it with that version's `peer "
                    f"uninstall`, which keeps your data; its process holds {path}",
                )


def _take_lock(folder: str, name: str, locks: ExitStack) -> bool:
    wait_until(lambda: not lock.is_held(folder, name), _STOP_TIMEOUT_MS)
    return locks.enter_context(lock.hold_lock(folder, name))
