"""Keep the packages that a repository's setup has downloaded in the sandbox.

A cache is an archive named `KEY-TREE`, after the result of `hash_setup_inputs` and the tree on
which setup ran. It is published by one rename and never changes. It serves only commits that have
that tree in their history, so nothing that a failed or rejected result has left reaches another
one. Runs work on copies, so a cache can be deleted at any time.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from contextlib import suppress

from peer.coding.code.workspace.checkout import Checkout
from peer.coding.code.workspace.home import prepare_home
from peer.coding.code.workspace.private_copy import CopyError, restore_files, save_files
from peer.coding.code.workspace.runner import CommandRunner
from peer.coding.tasks.ecosystems.table import is_dependency_file
from peer.coding.tasks.git.command import split_paths
from peer.coding.tasks.repository.copies import CopiedFile
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.repository.repository_data import (
    ENVIRONMENTS,
    SECRET_ENVIRONMENTS,
    locate_repository_data,
)
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.engines.sandbox.registries import CACHE_DIRECTORIES
from peer.engines.settings import WORK
from peer.home.storage.paths import make_private_folder
from peer.platform.deletion import delete_tree
from soma_protocol import DAY_MS

MAX_CACHES = 4  # Per repository.
MAX_AGE_MS = 7 * DAY_MS  # Dependencies without a lock file change on their own.
MAX_HISTORY_COMMITS = 1_000


def hash_setup_inputs(
    runner: CommandRunner, queue: MergeQueue, commit: str, copies: Sequence[CopiedFile]
) -> str:
    """Return a hash of setup's command and rights, and of a commit's manifests and lock files."""
    entries = split_paths(open_mirror(runner.peer, queue).git.run("ls-tree", "-r", "-z", commit))
    inputs = (
        queue.state.config.setup,
        [entry for entry in entries if is_dependency_file(entry.partition("\t")[2])],
        *list_setup_rights(runner, queue, copies),
    )
    return hashlib.sha256(ascii(inputs).encode()).hexdigest()[:32]


def list_setup_rights(
    runner: CommandRunner, queue: MergeQueue, copies: Sequence[CopiedFile]
) -> tuple[object, ...]:
    """Return setup's rights as part of a key, because its files can have anything it may read."""
    config = queue.state.config
    return (
        [(copy.name, copy.mode, hashlib.sha256(copy.content).hexdigest()) for copy in copies],
        (runner.sandbox_mode, runner.is_trusted, runner.peer.settings[WORK].read),
        [*config.hosts, *config.ports],
        # A pull request must not disclose anything about unpushed commits.
        bool(queue.state.pull_request),
    )


class DownloadCache:
    """The cache for one run of setup on a commit. If it fails, setup only downloads again."""

    def __init__(
        self, runner: CommandRunner, queue: MergeQueue, commit: str, copies: Sequence[CopiedFile]
    ) -> None:
        self._runner = runner
        kind = SECRET_ENVIRONMENTS if copies else ENVIRONMENTS
        self._directory = locate_repository_data(runner.peer, queue, kind)
        key = hash_setup_inputs(runner, queue, commit, copies)
        git = open_mirror(runner.peer, queue).git
        trees = git.run("log", f"-{MAX_HISTORY_COMMITS}", "--format=%T", commit, "--").split()
        self._names = [f"{key}-{tree}" for tree in trees]  # The commit's own comes first.

    def restore(self, checkout: Checkout) -> bool:
        """Copy a cache into the HOME of an unused checkout, and return whether there was one."""
        stored = self._prune()
        name = next(filter(stored.__contains__, self._names), None)
        if name is None:
            return False
        prepare_home(checkout.home)
        try:
            restore_files(os.path.join(self._directory, name), checkout.home)
        except CopyError as error:
            self._runner.log(f"--- {error}")
            delete_tree(checkout.home)
            self._discard(name)
            return False
        self._runner.log("--- reusing the downloads of an earlier setup")
        return True

    def save(self, checkout: Checkout) -> None:
        """Store the downloads in a checkout's HOME. Nothing but setup may have run in it."""
        # After a kill, this file is deleted together with the checkout.
        staging = os.path.join(checkout.setup_directory, "staging")
        try:
            make_private_folder(checkout.setup_directory)
            make_private_folder(self._directory)
            save_files(checkout.home, CACHE_DIRECTORIES, staging)
            os.rename(staging, os.path.join(self._directory, self._names[0]))
        except (CopyError, OSError) as error:
            self._runner.log(f"--- the downloads are not kept: {error}")
        finally:
            delete_tree(staging)
        self._prune()

    def _prune(self) -> list[str]:
        """Delete the caches that are too old or too many, and return the names of the others."""
        ages_ms = {}
        now_ms = self._runner.peer.clock.wall_ms()
        with suppress(FileNotFoundError):
            for entry in list(os.scandir(self._directory)):
                ages_ms[entry.name] = now_ms - 1000 * entry.stat().st_mtime
        newest = sorted(ages_ms, key=ages_ms.__getitem__)[:MAX_CACHES]
        kept = [name for name in newest if ages_ms[name] < MAX_AGE_MS]
        for name in ages_ms.keys() - kept:
            self._discard(name)
        return kept

    def _discard(self, name: str) -> None:
        with suppress(OSError):  # A later run finds it damaged, and tries again.
            delete_tree(os.path.join(self._directory, name))
