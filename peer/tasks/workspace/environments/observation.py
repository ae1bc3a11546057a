"""Observe what the stages of a setup read and leave behind in a new checkout."""

from __future__ import annotations

import hashlib
import os
import posixpath
import re
import stat
from collections.abc import Collection

from peer.core.clock import sleep_ms
from peer.core.task_environment import TASK_VARIABLE
from peer.git.command import Git
from peer.git.path_text import format_paths
from peer.platform.deletion import open_accessible_directory
from peer.platform.file_access import AccessTimeWatcher, InotifyWatcher
from peer.platform.process_trees import add_related_processes
from peer.platform.processes import find_processes_by_variable, is_process_running
from peer.tasks.workspace.environments.inputs import SetupInputs
from peer.tasks.workspace.environments.stages import Stage
from peer.tasks.workspace.private_copy import MAX_DEPTH, CopyError
from soma_protocol.records import replace

_BACKDATE_NS = 2 * 10**9
_EXIT_POLLS = 10  # The proxy's helper for a connection outlives its client by half a second.
_EXIT_POLL_MS = 100
_HISTORY = re.compile(r"\.git/(objects/.*|refs/.*|packed-refs|index)")
_GIT_FILE = re.compile(r"(?:.*/)?\.git/(.*)")
_SAVED_GIT_FILE = re.compile(r"config|(hooks|info|lfs|modules)(/.*)?")
_TEMPORARY_CACHE = re.compile(
    r"(node|v8)-compile-cache.*|hsperfdata_.*|uv-.*\.lock|yarn--.*|xcrun_db"
)


class SetupObserver:
    """The observation of one checkout, in which nothing has run yet. Close it after use.

    Attributes:
        inputs: The inputs of the stages that have ended.
    """

    def __init__(self, directory: str, tree: str, run_name: str) -> None:
        self.inputs = SetupInputs(tree=tree)
        self._directory = directory
        self._run_name = run_name
        self._processes: set[int] = set()
        self._temporary_files: set[str] = set()
        self._obstacle = ""
        self._digests: dict[str, str] = {}
        entries = _scan_directory(directory, None)
        self._directories = {"", *(path for path in entries if stat.S_ISDIR(entries[path].st_mode))}
        self._watcher = self._start_watcher(entries)
        self._initial = {path: os.lstat(os.path.join(directory, path)) for path in entries}

    def close(self) -> None:
        """Stop observing."""
        self._watcher.close()

    def start_stage(self, scratch: str) -> None:
        """Note the state before a stage. `scratch` is the sandbox's TMPDIR, or ""."""
        self._processes = self._processes or self._list_processes()
        self._temporary_files = _list_temporary_files(scratch)
        self._watcher.collect()

    def end_stage(self, stage: Stage, scratch: str) -> None:
        """Add the inputs of a stage that has succeeded."""
        accessed = self._watcher.collect()
        files = accessed - self._directories
        if not stage.is_scanner and any(map(_HISTORY.fullmatch, files)):
            self._obstacle = "it reads git's history or index"
        if not stage.is_installer and _list_temporary_files(scratch) - self._temporary_files:
            self._obstacle = "it leaves files in TMPDIR"
        self._extend("read", files)
        self._extend("scanned" if stage.is_scanner else "listed", accessed - files)
        self.inputs = replace(self.inputs, command=f"{self.inputs.command}\n{stage.command}")

    def list_outputs(self) -> list[str]:
        """Return the outermost paths that were created or changed, and add them to the inputs.

        Raises:
            CopyError: A copy of these paths cannot stand in for setup.
            OSError: The checkout cannot be read.
        """
        if self._obstacle:
            raise CopyError(self._obstacle)
        self._require_no_server()
        current = _scan_directory(self._directory, self._directories)
        outputs = []
        for path in sorted(current.keys() | self._initial.keys()):
            git_file = _GIT_FILE.fullmatch(path)
            is_same = _fingerprint_file(current.get(path)) == _fingerprint_file(
                self._initial.get(path)
            )
            if is_same or (git_file and git_file[1] == "index"):
                continue
            is_history = git_file and not _SAVED_GIT_FILE.fullmatch(git_file[1])
            if path not in current or path in self._directories or is_history:
                raise CopyError(f"it deletes or changes {format_paths([path])}")
            outputs.append(path)
        self._extend("read", self._initial.keys() & outputs)
        self._extend("created", outputs - self._initial.keys())
        return outputs

    def add_cloned_files(self, saved_digests: Collection[str]) -> None:
        """Count files as read if an output has their SHA-256, because clones leave no trace."""
        self._extend(
            "read", [path for path in self._digests if self._digests[path] in saved_digests]
        )

    def _extend(self, field: str, paths: Collection[str]) -> None:
        added = {path for path in paths if not _GIT_FILE.fullmatch(path)}
        self.inputs = replace(
            self.inputs, **{field: sorted(added.union(getattr(self.inputs, field)))}
        )

    def _start_watcher(
        self, entries: dict[str, os.stat_result]
    ) -> InotifyWatcher | AccessTimeWatcher:
        root = self._directory
        files = [path for path in entries if stat.S_ISREG(entries[path].st_mode)]
        sources = [path for path in files if not _GIT_FILE.fullmatch(path)]
        # `git status` would read every file that is as new as the index.
        for path in sources:
            time_ns = entries[path].st_mtime_ns - _BACKDATE_NS
            os.utime(os.path.join(root, path), ns=(time_ns, time_ns))
        git = Git.isolated(root, GIT_DIR=os.path.join(root, ".git"), GIT_WORK_TREE=root)
        git.run("update-index", "-q", "--ignore-submodules", "--refresh", max_status=1)
        paths = [*files, *self._directories]
        try:
            return InotifyWatcher(root, paths, self._directories)
        except OSError:
            git.run("config", "core.trustctime", "false")  # Resetting an access time changes it.
        for path in sources:
            if entries[path].st_size:
                with open(os.path.join(root, path), "rb") as file:
                    self._digests[path] = hashlib.file_digest(file, "sha256").hexdigest()
        return AccessTimeWatcher(root, paths)

    def _list_processes(self) -> set[int]:
        return add_related_processes(find_processes_by_variable(TASK_VARIABLE, self._run_name))

    def _require_no_server(self) -> None:
        if not self._processes:
            raise CopyError("its processes cannot be observed")
        for _ in range(_EXIT_POLLS):
            if not any(map(is_process_running, self._list_processes() - self._processes)):
                return
            sleep_ms(_EXIT_POLL_MS)
        raise CopyError("it leaves a process running")


def _fingerprint_file(status: os.stat_result | None) -> tuple[int, ...]:
    """Return values that change if a file is written, linked or replaced. No process sets ctime."""
    if status is None:
        return ()
    if stat.S_ISDIR(status.st_mode):
        return status.st_mode, status.st_ino
    return status.st_mode, status.st_ino, status.st_nlink, status.st_mtime_ns, status.st_ctime_ns


def _list_temporary_files(scratch: str) -> set[str]:
    names = _scan_directory(scratch, ()) if scratch else {}
    return {name for name in names if not _TEMPORARY_CACHE.fullmatch(name)}


def _scan_directory(root: str, entered: Collection[str] | None) -> dict[str, os.stat_result]:
    """Return the entries of a hostile directory, and of the `entered` subdirectories or of all."""
    entries: dict[str, os.stat_result] = {}

    def visit(name: str, parent: int | None, prefix: str) -> None:
        if prefix.count("/") > MAX_DEPTH:
            raise CopyError("its directories are nested too deeply")
        descriptor = open_accessible_directory(name, parent)
        try:
            for child in os.listdir(descriptor):
                path = posixpath.join(prefix, child)
                entries[path] = os.lstat(child, dir_fd=descriptor)
                if stat.S_ISDIR(entries[path].st_mode) and (entered is None or path in entered):
                    visit(child, descriptor, path)
        finally:
            os.close(descriptor)

    visit(root, None, "")
    return entries
