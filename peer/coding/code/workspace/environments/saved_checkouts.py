"""Give agents a copy of the checkout that was set up for the check of their base commit.

A task starts from a commit that has just been checked, so its setup would repeat the same command
on the same files. The check therefore saves its checkout and HOME between setup and its first
command. Only a new workspace of that queue and that commit, with the same rights, gets a copy.
Checks never get one, and nothing is saved from a workspace.

Tools record absolute paths, as in an editable install. The paths of two runs differ only in their
*location*, `checks/SLOT` or `tasks/ID`, which have the same length. The archive has a placeholder
for it in text and Python bytecode. If it occurs anywhere else, agents run setup themselves.

A queue has at most two archives, of its tip and of the batch above it, while tasks can use them.
"""

from __future__ import annotations

import glob
import hashlib
import os
import re
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from peer.coding.code.workspace.checkout import Checkout, locate_checkout
from peer.coding.code.workspace.environments.store import list_setup_rights
from peer.coding.code.workspace.home import prepare_additions
from peer.coding.code.workspace.private_copy import CopyError, restore_files, save_files
from peer.coding.code.workspace.runner import CheckStoppedError, CommandRunner
from peer.coding.tasks.repository.copies import CopiedFile
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.repository.repository_data import (
    CHECKOUTS,
    list_repository_data,
    locate_repository_data,
)
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import WORKSPACE
from peer.engines.sandbox.registries import CACHE_DIRECTORIES
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder
from peer.platform.deletion import delete_tree
from soma_protocol import HOUR_MS

MIN_SETUP_MS = 2_000  # A shorter setup is not worth a copy.
MAX_AGE_MS = 12 * HOUR_MS  # The machine's toolchains can change.
MAX_TIME_SHARE = 0.5  # Of setup's time. If saving takes longer, a copy would be no faster.
MAX_DISK_SHARE = 0.125  # Of the free space.
_STOP_CHECK_INTERVAL_MS = 250
_HOME = Checkout(WORKSPACE).home
_CACHES = tuple(f"{_HOME}/{path}/" for path in CACHE_DIRECTORIES)  # These work at any location.
# Poetry, Pipenv, PDM and Hatch find an environment in HOME by a hash of the checkout's path.
_HOME_ENVIRONMENT = re.compile(rf"{re.escape(_HOME)}/.*/pyvenv\.cfg")


class SavedCheckout:
    """The archive for one commit, as one run sees it. If it fails, setup only runs again."""

    def __init__(
        self,
        runner: CommandRunner,
        queue: MergeQueue,
        commit: str,
        checkout: Checkout,
        copies: Sequence[CopiedFile],
    ) -> None:
        self._runner = runner
        self._queue = queue
        self._commit = commit
        self._checkout = checkout
        self._root = Path(checkout.directory).parent
        self._location = os.fsencode("/".join(self._root.parts[-2:]))
        inputs = (
            queue.id,
            queue.state.clone,
            queue.state.config.setup,
            list_setup_rights(runner, queue, copies),
            sorted(prepare_additions(runner.peer, queue, checkout).private),
            len(self._location),
        )
        self._key = hashlib.sha256(ascii(inputs).encode()).hexdigest()[:32]
        # No file of a commit can contain a hash of that commit.
        digest = hashlib.shake_256(f"{self._key}{commit}".encode())
        self._placeholder = digest.digest(len(self._location))
        self._directory = Path(locate_repository_data(runner.peer, queue, CHECKOUTS), queue.id)
        self._archive = self._directory / f"{self._key}-{commit}"
        self._refusal = self._directory / self._key  # Exists if saving has failed.
        # After a kill, this is deleted together with the checkout.
        self._staging = os.path.join(checkout.setup_directory, "copy")
        self._started_ms = self._polled_ms = self._started_ns = 0

    def is_wanted(self) -> bool:
        """Return whether a check should save its checkout, because a task has yet to start."""
        # Through a port, setup can change a database, which a copy does not restore.
        if self._queue.state.config.ports or self._refusal.exists() or self._is_available():
            return False
        return _has_task(self._runner.peer, self._queue.id, "waiting", "open")

    def record_start(self) -> None:
        """Note that setup begins. Files that it does not touch are copied unchanged."""
        self._started_ms = self._runner.peer.clock.monotonic_ms()
        os.utime(self._root)
        self._started_ns = self._root.stat().st_ctime_ns

    def save(self) -> None:
        """Store the checkout and its HOME. Nothing but a successful setup may have run in them.

        Raises:
            CheckStoppedError: The runner was stopped.
        """
        setup_ms = self._runner.peer.clock.monotonic_ms() - self._started_ms
        if setup_ms < MIN_SETUP_MS:
            return
        try:
            make_private_folder(self._checkout.setup_directory)
            make_private_folder(str(self._directory))
            for name in glob.glob("*-*", root_dir=self._directory):
                if name != f"{self._key}-{self._queue.state.tip}":
                    delete_tree(str(self._directory / name))
            self._write_archive(MAX_TIME_SHARE * setup_ms)
            os.rename(self._staging, self._archive)
        except (CopyError, OSError) as error:
            self._runner.log(f"--- agents will run setup themselves: {error}")
            with suppress(OSError):
                self._refusal.touch(0o600)
        finally:
            delete_tree(self._staging)

    def restore(self, files_commit: str) -> bool:
        """Replace an unused workspace with a copy, and return whether there was one.

        Args:
            files_commit: The commit with the workspace's files, which may include earlier work.

        Raises:
            CheckStoppedError: The runner was stopped.
            OSError: The workspace cannot be replaced.
        """
        if not self._is_available():
            return False
        git = open_mirror(self._runner.peer, self._queue).git
        if len(set(git.resolve_trees(self._commit, files_commit))) > 1:
            return False
        copy = locate_checkout(self._staging, WORKSPACE)
        try:
            make_private_folder(self._staging)
            restore_files(str(self._archive), self._staging, self._insert_location)
            # Until the last step the workspace is missing, so after a kill it is created anew.
            os.rename(self._checkout.directory, os.path.join(self._staging, "replaced"))
            delete_tree(self._checkout.home)
            os.rename(copy.home, self._checkout.home)
            os.rename(copy.directory, self._checkout.directory)
        except CopyError as error:
            self._runner.log(f"--- {error}")
            delete_tree(str(self._archive))
            return False
        finally:
            delete_tree(self._staging)
        self._runner.log("--- copied the files of setup from the check of this commit")
        return True

    def _is_available(self) -> bool:
        with suppress(OSError):
            saved_ms = 1000 * self._archive.stat().st_mtime
            return self._runner.peer.clock.wall_ms() - saved_ms < MAX_AGE_MS
        return False

    def _write_archive(self, timeout_ms: float) -> None:
        deadline_ms = self._poll() + timeout_ms
        free_bytes = MAX_DISK_SHARE * shutil.disk_usage(self._root).free
        name = self._root.name
        encoded_name = os.fsencode(name)
        tail = b""

        def remove_location(path: str, status: os.stat_result, chunk: bytes) -> bytes:
            nonlocal free_bytes, tail
            free_bytes -= len(path) + len(chunk)
            if self._poll() > deadline_ms or free_bytes < 0:
                raise CopyError("copying would take too much time or disk space")
            if status.st_ctime_ns < self._started_ns or path.startswith(_CACHES):
                return chunk
            if path.endswith(".pyc") or (b"\0" not in chunk and len(chunk) == status.st_size):
                chunk = chunk.replace(self._location, self._placeholder)
            if encoded_name in tail + chunk or name in path or _HOME_ENVIRONMENT.fullmatch(path):
                raise CopyError(f"{path!a} depends on the directory in which setup ran")
            tail = chunk[-len(name) :]
            return chunk

        save_files(str(self._root), (WORKSPACE, _HOME), self._staging, remove_location)

    def _insert_location(self, chunk: bytes) -> bytes:
        self._poll()
        return chunk.replace(self._placeholder, self._location)

    def _poll(self) -> int:
        """Raise CheckStoppedError if the runner was stopped, or return the monotonic time in ms."""
        now_ms = self._runner.peer.clock.monotonic_ms()
        if now_ms - self._polled_ms >= _STOP_CHECK_INTERVAL_MS:
            self._polled_ms = now_ms
            if self._runner.should_stop():
                raise CheckStoppedError("setup was stopped")
        return now_ms


def delete_unneeded_checkouts(peer: LocalPeer) -> None:
    """Delete the archives of the queues in which no agent is about to start."""
    for directory in list_repository_data(peer, CHECKOUTS):
        if not _has_task(peer, os.path.basename(directory), "waiting", "open", "running"):
            with suppress(OSError):  # The next call tries again.
                delete_tree(directory)


def _has_task(peer: LocalPeer, queue_id: str, *states: str) -> bool:
    return any(task.state in states for task in peer.home[TaskStore].list_by_queue(queue_id))
