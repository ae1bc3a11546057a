"""Give a task's agent a private checkout, and save the files that it leaves there.

1. `prepare_workspace` brings the checkout to the attempt's base, with the task's saved work applied
   as uncommitted changes. An existing checkout is moved in place, so it keeps its ignored files.
2. `save_setup_changes` and `mark_unsaved` follow once setup has run, just before the agent starts.
3. `save_workspace` snapshots the working directory as one commit on that base. The agent's own
   commits are ignored, but the places with work that the snapshot lacks are recorded.

Both need only the task's record and the mirror. Once an agent has run, all directories of its
checkout are hostile: git never runs with that git directory again, and only confined processes
touch the working directory.

The state is one file in the task's folder, which no agent can write. It is replaced atomically
after the mirror has all commits that it names, so an interrupted step can be repeated. The caller
holds the lock of the task's attempt.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from peer.coding.code.git.snapshot import Confine, move_working_directory, take_snapshot
from peer.coding.code.git.stray_work import find_stray_work
from peer.coding.code.workspace.checkout import (
    attach_git_directory,
    create_checkout,
    delete_checkout,
    replace_git_directory,
)
from peer.coding.code.workspace.setup import (
    list_excluded_paths,
    list_modified_paths,
    locate_workspace,
    refuse_copied_content,
)
from peer.coding.tasks.git.clone.manifest import format_refs
from peer.coding.tasks.git.external_content import list_external_content
from peer.coding.tasks.git.merge_trees import MergeResult, list_leftover_markers
from peer.coding.tasks.git.mirror import open_staging_repository
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.read_only import ChangeRefusedError, check_read_only_paths
from peer.coding.tasks.git.saved_work import merge_saved_work
from peer.coding.tasks.lifecycle.methods import uses_agent
from peer.coding.tasks.repository.detection import read_workspace_rules
from peer.coding.tasks.repository.repositories import (
    find_user_repository,
    has_saved_changes,
    load_clone,
    require_mirror,
)
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.task_paths import AGENT_STATE, OMITTED_DIR, get_task_dir
from peer.coding.tasks.workspace.in_use import register_workspace
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, write_private
from peer.platform.deletion import delete_tree, is_real_directory, make_accessible
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import field_names, record, replace

_STATE_FILE = "workspace.json"
_JUDGED_OUTCOMES = ("landed", "conflict", "check_failed", "rejected")
# No user expects these in a result.
_INSTALLED = (".venv/", ".egg-info/", "node_modules/", "__pycache__/")
_MAX_OMITTED_PATHS = 200
_SAVED_MESSAGE = "Save the work of an attempt"


@record(kw_only=True)
class WorkspaceState:
    """The persistent state of a task's checkout.

    Attributes:
        mirror: The name of the mirror that has the commits.
        source: The task's saved or last landed commit when the checkout was prepared, or "". While
            that stays the same, no other attempt has superseded the work that was done here.
        base: The commit that is checked out.
        clone: The queue's `clone` when the git directory was created.
        content: The `content_fingerprint` of the submodules and LFS files that were filled in.
        commit: A child of `base` with the files as they were last prepared or saved, or "".
        has_directory: Whether the working directory is complete.
        has_unsaved_work: Whether an agent may have changed files since `commit`.
        started_ns: The file system's time at which an agent first ran in this directory, or 0.
        omitted_paths: The first of the paths that the last snapshot left out.
        reserved_paths: A short list of those that an agent wrote or that git does not ignore.
        conflicts: All paths that have had a conflict.
        unmarked_conflicts: Those in which git could not mark it, such as deleted or binary files.
        saved: The commit that `save_workspace` last returned, or "".
        changed_in_attempt: The last attempt in which an agent changed a file here, or 0.
        stray_work: A short list of the places, such as branches, with work that `commit` lacks.
        is_for_forge: Whether the checkout was created after text from a forge reached the task.
    """

    mirror: str
    source: str = ""
    base: str = ""
    clone: str | None = None
    content: str = ""
    commit: str = ""
    has_directory: bool = False
    has_unsaved_work: bool = False
    started_ns: int = 0
    omitted_paths: Sequence[str] = ()
    reserved_paths: str = ""
    conflicts: Sequence[str] = ()
    unmarked_conflicts: Sequence[str] = ()
    saved: str = ""
    changed_in_attempt: int = 0
    stray_work: str = ""
    is_for_forge: bool = False


@record
class PreparedWorkspace:
    """A working directory that is ready for an attempt.

    Attributes:
        directory: Its path.
        has_moved: Whether it has other tasks' or the user's changes that the last attempt lacked.
        marked_conflicts: The paths that now contain conflict markers.
        unmarked_conflicts: The other paths that conflict.
        is_recreated: Whether it replaces a deleted directory in which an agent has worked.
    """

    directory: str
    has_moved: bool = False
    marked_conflicts: tuple[str, ...] = ()
    unmarked_conflicts: tuple[str, ...] = ()
    is_recreated: bool = False


def prepare_workspace(peer: LocalPeer, task: Task, confine: Confine) -> PreparedWorkspace:
    """Bring a task's checkout to the base of its current attempt, with its latest work applied.

    Args:
        peer: The local peer.
        task: A task with a repository, whose attempt has started.
        confine: Provides the sandbox for the processes that touch an existing working directory.

    Raises:
        UsageError: The task cannot continue without the user's help.
        SomaError: Git failed.
    """
    register_workspace(peer, task)
    return _Workspace(peer, task, confine).prepare()


def save_setup_changes(peer: LocalPeer, task: Task, confine: Confine) -> None:
    """Snapshot the tracked files that setup has changed, so that they do not count as work."""
    if list_modified_paths(get_task_dir(peer, task.id)):
        _Workspace(peer, task, confine).save_setup_changes()


def mark_unsaved(task_folder: str) -> None:
    """Record that an agent is about to change the files of a task's checkout, if it has one."""
    if (state := load_state(task_folder)) is not None:
        os.utime(task_folder)
        started_ns = state.started_ns or os.stat(task_folder).st_mtime_ns
        store_state(task_folder, replace(state, has_unsaved_work=True, started_ns=started_ns))


def save_workspace(peer: LocalPeer, task: Task, confine: Confine) -> tuple[str, WorkspaceState]:
    """Store the files of a task's working directory in the mirror. The agent must have ended.

    Args:
        peer: The local peer.
        task: The task that was given to `prepare_workspace`.
        confine: Provides the sandbox for the process that reads the working directory.

    Returns:
        A commit whose only parent is the attempt's base, even if nothing has changed, and the state
        of the checkout.

    Raises:
        ChangeRefusedError: The agent must correct its work. Nothing was stored.
        SomaError: Git failed.
    """
    workspace = _Workspace(peer, task, confine)
    return workspace.save(), workspace.state


def has_state(task_folder: str) -> bool:
    """Return whether a task has a checkout, or the state of one that was deleted."""
    return os.path.exists(os.path.join(task_folder, _STATE_FILE))


def load_state(task_folder: str) -> WorkspaceState | None:
    """Return the state of a task's checkout, or None if it has none.

    Raises:
        UsageError: The state is damaged.
    """
    path = os.path.join(task_folder, _STATE_FILE)
    try:
        with suppress(FileNotFoundError), open(path, encoding="utf-8") as file:
            return WorkspaceState(**json.load(file))
    except (TypeError, ValueError) as error:
        directory = locate_workspace(task_folder).directory
        raise UsageError(
            f"{path} is damaged; copy what you need from {directory}, then delete both"
        ) from error
    return None


def store_state(task_folder: str, state: WorkspaceState) -> None:
    """Replace the state of a task's checkout."""
    fields = {name: getattr(state, name) for name in field_names(WorkspaceState)}
    write_private(os.path.join(task_folder, _STATE_FILE), json.dumps(fields).encode())


def delete_workspace(task_folder: str) -> None:
    """Delete a task's checkout and its state.

    Raises:
        OSError: Something could not be deleted.
    """
    delete_tree(os.path.join(task_folder, _STATE_FILE))
    delete_tree(os.path.join(task_folder, OMITTED_DIR))
    delete_checkout(locate_workspace(task_folder))


class _Workspace:
    """The checkout of one task during one attempt."""

    def __init__(self, peer: LocalPeer, task: Task, confine: Confine) -> None:
        self._peer = peer
        self._task = task
        self._confine = confine
        self._queue: MergeQueue = peer.home[MergeQueueStore].get(task.code.queue)
        self._base = task.code.base or self._queue.state.tip
        self._mirror = require_mirror(peer, self._queue)
        self._folder = get_task_dir(peer, task.id)
        self._checkout = locate_workspace(self._folder)
        make_private_folder(self._folder)
        attach_git_directory(self._checkout)
        state = load_state(self._folder)
        is_usable = state is not None and state.mirror == self._mirror.name
        self.state = state if state and is_usable else WorkspaceState(mirror=self._mirror.name)

    def prepare(self) -> PreparedWorkspace:
        if self._task.origin.forge and not self.state.is_for_forge:
            self._delete_private_files()
        code = self._task.code
        directory = self._checkout.directory
        source = code.saved or (code.landed[-1] if code.landed else "")
        is_latest = bool(self.state.commit) and self.state.source == source
        has_directory = self.state.has_directory and is_real_directory(directory)
        if has_directory:
            make_accessible(directory)
        if has_directory and self.state.has_unsaved_work and is_latest:
            try:
                self._commit_files()
            except ChangeRefusedError:
                self._repair_checkout()
                return PreparedWorkspace(directory)  # The agent corrects it on the old base.
        is_current = is_latest or self.state.saved == source
        if has_directory and is_current and self._must_keep_git_directory():
            self._update(source=source)
            self._repair_checkout()
            return PreparedWorkspace(directory)
        work = self.state.commit if is_latest else code.saved
        commit, result = self._apply_work(work)
        previous = self.state
        if has_directory and not previous.has_unsaved_work and self._move_checkout(commit):
            self._repair_checkout()
        else:
            self._create_checkout(commit)
        unmarked = self._record_conflicts(result)
        self._update(
            source=source,
            base=self._base,
            commit=commit,
            has_directory=True,
            clone=self._queue.state.clone,
            content=load_clone(self._peer, self._queue).content_fingerprint,
        )
        return PreparedWorkspace(
            directory,
            has_moved=previous.base not in ("", self._base),
            marked_conflicts=tuple(path for path in result.conflicts if path not in unmarked),
            unmarked_conflicts=unmarked,
            is_recreated=previous.started_ns != self.state.started_ns,
        )

    def save(self) -> str:
        if self.state.has_unsaved_work:
            self._commit_files()
        commit = self.state.commit
        if self._has_only_setup_changes():
            commit, _ = self._apply_work(None)
        elif self.state.base != self._base:
            commit, result = self._apply_work(commit)
            self._record_conflicts(result)
        self._update(saved=commit)
        return commit

    def save_setup_changes(self) -> None:
        if not self.state.has_unsaved_work:
            with suppress(ChangeRefusedError):  # The agent is told when its own work is saved.
                self._commit_files(is_by_setup=True)

    def _delete_private_files(self) -> None:
        """Delete the checkout and sessions of a task that had more rights, but keep its work."""
        if self.state.has_unsaved_work and is_real_directory(self._checkout.directory):
            self._commit_files()
        self._update(has_directory=False)
        delete_checkout(self._checkout)
        for name in os.listdir(self._folder):
            if name.startswith(f"{AGENT_STATE}-"):
                delete_tree(os.path.join(self._folder, name))
        self._update(is_for_forge=True)

    def _has_only_setup_changes(self) -> bool:
        if self.state.changed_in_attempt or not list_modified_paths(self._folder):
            return False
        return not has_saved_changes(self._peer, self._queue, self._task)

    def _must_keep_git_directory(self) -> bool:
        """Return whether a new base would erase stray work that the user has not given up."""
        # A result with stray work reaches the merge queue only after the user has accepted it.
        return bool(self.state.stray_work) and not any(
            attempt.attempt == self._task.attempt - 1 and attempt.outcome in _JUDGED_OUTCOMES
            for attempt in self._peer.home[TaskStore].list_attempts(self._task)
        )

    def _update(self, **changes: Any) -> None:
        self.state = replace(self.state, **changes)
        store_state(self._folder, self.state)

    def _apply_work(self, work: str | None) -> tuple[str, MergeResult]:
        """Return a child of the attempt's base that has some work, and the merge that led to it."""
        mirror = self._mirror
        result = MergeResult(mirror.git.resolve_tree(self._base))
        if work:
            result = merge_saved_work(mirror, self._task, work, self._base, self._queue.state.root)
        author = self._peer.address
        commit = mirror.git.create_commit(result.tree, [self._base], author, _SAVED_MESSAGE)
        mirror.keep_commits(self._task.id, commit)
        return commit, result

    def _record_conflicts(self, result: MergeResult) -> tuple[str, ...]:
        """Add a merge's conflicts to the unsaved state, and return those without markers."""
        if not result.conflicts:
            return ()
        marked = list_leftover_markers(self._mirror, self._base, result.tree, result.conflicts)
        unmarked = tuple(
            path for path in result.conflicts if path not in marked or "~" in os.path.basename(path)
        )
        self.state = replace(
            self.state,
            conflicts=sorted({*self.state.conflicts, *result.conflicts}),
            unmarked_conflicts=sorted({*self.state.unmarked_conflicts, *unmarked}),
        )
        return unmarked

    def _commit_files(self, *, is_by_setup: bool = False) -> None:
        """Snapshot the working directory, check the result and make it the state's commit."""
        state = self.state
        mirror = self._mirror
        directory = self._checkout.directory
        excluded = list_excluded_paths(self._folder)
        rules = read_workspace_rules(mirror, state.base, self._queue.state.config.check)
        with open_staging_repository(self._folder, rules, mirror) as staging:
            snapshot = take_snapshot(
                directory, state.commit, mirror, staging, self._confine, excluded
            )
            commit = state.commit
            if snapshot.tree != staging.git.resolve_tree(commit):
                refuse_copied_content(self._folder, staging.git, state.base, snapshot.tree)
                repository = find_user_repository(self._queue)
                root = self._queue.state.root
                has_root = root == state.base or mirror.git.resolve_commit(root)
                references = [commit, root] if has_root else [commit]
                check_read_only_paths(staging, state.base, snapshot.tree, references, repository)
                author = self._peer.address
                commit = staging.git.create_commit(
                    snapshot.tree, [state.base], author, _SAVED_MESSAGE
                )
                mirror.fetch_from_staging(staging, commit, owner_id=self._task.id)
            places = []
            if uses_agent(self._peer, self._task.method) and not self._task.discards_changes:
                queue = self._queue._replace(state=replace(self._queue.state, clone=state.clone))
                refs = format_refs(mirror, load_clone(self._peer, queue).top)
                places = find_stray_work(
                    directory,
                    state.base,
                    commit,
                    mirror,
                    staging,
                    self._confine,
                    excluded,
                    user_refs=refs,
                )
        written = [path for path in snapshot.ignored_paths if path not in excluded]
        notable = (*snapshot.reserved_paths, *filter(self._is_agent_output, written))
        has_changed = commit != state.commit and not is_by_setup
        self._update(
            commit=commit,
            changed_in_attempt=self._task.attempt if has_changed else state.changed_in_attempt,
            stray_work=format_paths(places),
            has_unsaved_work=False,
            omitted_paths=(snapshot.reserved_paths + snapshot.ignored_paths)[:_MAX_OMITTED_PATHS],
            reserved_paths=format_paths(
                [path for path in notable if not path.endswith(_INSTALLED)]
            ),
        )

    def _is_agent_output(self, name: str) -> bool:
        """Return whether a path has changed since an agent started, and is not a tagged cache."""
        path = Path(self._checkout.directory, name)
        with suppress(OSError):
            is_cache = name.endswith("/") and os.path.lexists(path / "CACHEDIR.TAG")
            return not is_cache and 0 < self.state.started_ns <= path.lstat().st_ctime_ns
        return False

    def _create_checkout(self, commit: str) -> None:
        """Replace the checkout with one that has a commit's files on top of the attempt's base."""
        if self.state.has_directory:
            self._update(has_directory=False, has_unsaved_work=False)
        self.state = replace(self.state, started_ns=0)
        has_work = len(set(self._mirror.git.resolve_trees(self._base, commit))) > 1
        start = commit if has_work else self._base
        git = create_checkout(self._peer, self._queue, self._mirror, start, self._checkout)
        if has_work:  # Nothing has run in the new checkout yet.
            git.run("reset", "--quiet", self._base)

    def _move_checkout(self, commit: str) -> bool:
        """Change the files of the existing checkout to a commit's; return False if that fails."""
        state = self.state
        mirror = self._mirror
        trees = mirror.git.query("rev-parse", f"{state.commit}^{{tree}}", f"{commit}^{{tree}}")
        if not trees:
            return False
        has_same_files = len(set(trees.split())) == 1
        if has_same_files and (state.base, state.clone) == (self._base, self._queue.state.clone):
            return True
        if state.content != load_clone(self._peer, self._queue).content_fingerprint:
            return False
        content = list_external_content(mirror.git, commit)
        if content != list_external_content(mirror.git, state.commit):
            return False  # Submodules and LFS files can be expanded only in a new checkout.
        self._update(has_directory=False)
        if not has_same_files:
            rules = mirror.read_rules()
            directory = self._checkout.directory
            with open_staging_repository(self._folder, rules, mirror) as staging:
                try:
                    move_working_directory(
                        directory, state.commit, commit, mirror, staging, self._confine
                    )
                except SomaError:
                    return False
        replace_git_directory(self._peer, self._queue, mirror, self._base, self._checkout)
        return True

    def _repair_checkout(self) -> None:
        """Restore a git directory that is gone, and delete the locks of a killed git."""
        checkout = self._checkout
        if not is_real_directory(checkout.git_directory):
            replace_git_directory(self._peer, self._queue, self._mirror, self.state.base, checkout)
        make_accessible(checkout.git_directory)
        for name in ("index.lock", "HEAD.lock"):
            delete_tree(os.path.join(checkout.git_directory, name))
