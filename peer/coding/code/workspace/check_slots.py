"""Give each running check a directory, and clean up after a check whose caller was killed.

Workers and `peer task merge` may run checks at once, so each takes the first slot whose lock is
free. A slot's directory records the ID that the check's processes have in their environment. If the
directory exists while the lock is free, those processes are orphans.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

from peer.coding.tasks.storage.rows import Task
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import kill_leftover_processes
from peer.home.storage.paths import make_private_folder
from peer.platform.deletion import delete_tree
from soma_protocol.records import record

_CHECKS_DIR = "checks"  # In the identity's directory.
_ID_FILE = "id"
# A slot's path must be as long as that of a task's directory; see `saved_checkouts`.
_SLOT_PREFIX = "peer-check-directory-"


@record
class CheckSlot:
    """The resources of one running check.

    Attributes:
        directory: A new private directory.
        name: The unique ID of the check's processes.
        lock_fd: A lock for them to inherit, or None if leftover processes still hold it.
    """

    directory: str
    name: str
    lock_fd: int | None


@contextmanager
def open_check_slot(peer: LocalPeer, task: Task | None) -> Iterator[CheckSlot]:
    """Reserve an empty directory for a check of a task, or of a queue; delete it afterwards.

    Raises:
        OSError: The directory cannot be created.
    """
    assert peer.folder is not None
    parent = os.path.join(peer.folder, _CHECKS_DIR)
    make_private_folder(parent)
    for number in count():
        directory = os.path.join(parent, f"{_SLOT_PREFIX}{number:04}")
        with lock.try_acquire(parent, f"{number:04}.lock") as is_locked:
            if not (is_locked and _clear_slot(peer, directory)):
                continue
            name = f"{peer.address}/{task.id if task else '-'}:{peer.entropy.random_bytes(8).hex()}"
            make_private_folder(directory)
            Path(directory, _ID_FILE).write_text(name, encoding="utf-8")
            try:
                with lock.try_acquire_inheritable(parent, f"{number:04}.process.lock") as lock_fd:
                    yield CheckSlot(directory, name, lock_fd)
            finally:
                with suppress(OSError):  # A leftover must not change the check's verdict.
                    delete_tree(directory)
            return


def clean_up_checks(peer: LocalPeer) -> None:
    """Kill the processes and delete the directories of checks whose caller has died."""
    if peer.folder is None:
        return
    parent = os.path.join(peer.folder, _CHECKS_DIR)
    for name in glob.glob(f"{_SLOT_PREFIX}*", root_dir=parent):
        with lock.try_acquire(parent, f"{name.removeprefix(_SLOT_PREFIX)}.lock") as is_orphaned:
            if is_orphaned:
                _clear_slot(peer, os.path.join(parent, name))


def _clear_slot(peer: LocalPeer, directory: str) -> bool:
    """End an earlier check's processes, and return whether its directory could be deleted."""
    with suppress(OSError):
        kill_leftover_processes(peer.folder, Path(directory, _ID_FILE).read_text(encoding="utf-8"))
    with suppress(OSError):
        delete_tree(directory)
    return not os.path.lexists(directory)
