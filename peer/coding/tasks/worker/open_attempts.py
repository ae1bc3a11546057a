"""Clean up after an attempt whose worker was killed, whatever has become of its task since.

Each running attempt has a record, named after its task. The first line is the ID that its processes
have in their environment. The other lines are its temporary directories, which may hold a copy of a
login. If the record exists while the task's `ATTEMPT_LOCK` is free, these are orphans.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from peer.coding.tasks.storage.worker_files import (
    OPEN_ATTEMPTS,
)
from peer.coding.tasks.task_paths import get_task_dir
from peer.engines.file_names import AGENT_LOGIN
from peer.home.local_peer import LocalPeer
from peer.home.processes.child_process import kill_leftover_processes
from peer.home.storage.paths import make_private_folder
from peer.platform.deletion import delete_tree
from peer.platform.temporary import delete_temporary_directory


@contextmanager
def record_attempt(peer: LocalPeer, task_id: str, attempt_id: str) -> Iterator[None]:
    """Keep an attempt's record during the `with` block. The caller holds `ATTEMPT_LOCK`."""
    clear_orphans(peer, task_id)
    path = _locate_record(peer, task_id)
    make_private_folder(str(path.parent))
    with suppress(OSError):  # A full disk must not abort the task.
        path.write_text(f"{attempt_id}\n", encoding="utf-8")
    try:
        yield
    finally:
        _delete_files(peer, task_id, [])


def record_directory(peer: LocalPeer, task_id: str, directory: str) -> None:
    """Add a temporary directory to the record of a task's running attempt, if it has one."""
    with suppress(OSError), _locate_record(peer, task_id).open("r+", encoding="utf-8") as file:
        if file.read():
            file.write(f"{directory}\n")


def clear_orphans(peer: LocalPeer, task_id: str) -> None:
    """Kill the processes and delete the files in a task's record. The caller holds its lock."""
    try:
        text = _locate_record(peer, task_id).read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return
    attempt_id, *lines = text.split("\n")
    # A damaged record must not lead to the deletion of anything else.
    directories = [line for line in lines if task_id[:8] in os.path.basename(line)]
    kill_leftover_processes(peer.folder, attempt_id)
    _delete_files(peer, task_id, directories)


def _delete_files(peer: LocalPeer, task_id: str, directories: list[str]) -> None:
    for directory in directories:
        delete_temporary_directory(directory)
    with suppress(OSError):
        delete_tree(os.path.join(get_task_dir(peer, task_id), AGENT_LOGIN))
    with suppress(OSError):
        _locate_record(peer, task_id).unlink()


def _locate_record(peer: LocalPeer, task_id: str) -> Path:
    assert peer.folder is not None
    return Path(peer.folder, OPEN_ATTEMPTS, task_id)
