"""Keep one bare mirror for each submitter and repository in the peer's home.

A mirror holds the commits of all tasks that one submitter has in one repository. No agent or check
can see it; they get clones of a single branch. Its refs are:

- `refs/heads/peer/ID`: the latest commit of a task, named as in the user's repository.
- `refs/tasks/TASK/NAME`: other commits that a task still needs.

Untrusted objects never go directly into a mirror. They are unpacked and checked in a temporary
*staging repository*, and only accepted commits are fetched. For a local snapshot, that repository
borrows the mirror's objects; for another peer's bundle, it never does.

Every write holds the mirror's lock. Reads need none, because a mirror is deleted only when none of
its tasks has a folder any more.
"""

from __future__ import annotations

import glob
import hashlib
import json
import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress

from peer.core import lock
from peer.core.deletion import delete_tree
from peer.storage.paths import make_private_folder, write_private
from peer.tasks.git import Git, split_paths
from peer.tasks.git_rules import GitRules, install_rules
from peer.tasks.paths import MIRRORS
from peer.tasks.user_repository import UserRepository, name_branch
from soma_protocol.errors import SomaError
from soma_protocol.records import field_names, record

_STAGING_REPOSITORY = "staging.git"  # In a task's folder.
_KEPT_REFS = "refs/kept/"
_RULES_FILE = "rules.json"
_TASK_REFS = "refs/tasks/"


def name_mirror(submitter: str, repository_id: str) -> str:
    """Return the directory name of the peer's private git copy of one submitter's repository.

    Args:
        submitter: The full address of the peer that submitted the tasks.
        repository_id: The path of a local git directory, or the root commit of a remote repository.
    """
    digest = hashlib.sha256(os.fsencode(f"{submitter}\0{repository_id}")).hexdigest()
    return f"{digest[:32]}.git"


class Mirror:
    """The peer's private bare git repository with the commits of one submitter's tasks.

    There is one for each submitter and repository. It may not exist on disk yet.
    """

    def __init__(self, peer_folder: str, name: str) -> None:
        self.name = name
        self._parent = os.path.join(peer_folder, MIRRORS)
        self.path = os.path.join(self._parent, name)
        self.objects = os.path.join(self.path, "objects")
        self.git = Git.isolated(self._parent, GIT_DIR=self.path)
        self._lock_name = f"{name}.lock"

    @property
    def exists(self) -> bool:
        """Whether the repository has been created."""
        return os.path.isdir(self.path)

    def create(self, object_format: str) -> None:
        """Create an empty repository with the hash function `sha1` or `sha256`, if none exists."""
        if self.exists:
            return
        make_private_folder(self._parent)
        with self._lock():
            if not self.exists:
                _create_bare_repository(f"{self.path}.tmp", object_format)
                os.rename(f"{self.path}.tmp", self.path)

    def read_rules(self) -> GitRules:
        """Return the submitter's git rules that no commit contains."""
        try:
            with open(os.path.join(self.path, _RULES_FILE), encoding="ascii") as file:
                fields = json.load(file)
        except FileNotFoundError:
            return GitRules()
        return GitRules(**fields | {"settings": tuple(map(tuple, fields["settings"]))})

    def write_rules(self, rules: GitRules) -> None:
        """Store the submitter's git rules, which apply to all later checkouts and results."""
        if rules != self.read_rules():
            fields = {name: getattr(rules, name) for name in field_names(GitRules)}
            with self._lock():
                # Git reads this file when it merges in the mirror.
                make_private_folder(os.path.join(self.path, "info"))
                attributes = os.fsencode(rules.info_attributes)
                write_private(os.path.join(self.path, "info", "attributes"), attributes)
                write_private(os.path.join(self.path, _RULES_FILE), json.dumps(fields).encode())

    def keep_commits(self, owner_id: str, *commits: str) -> None:
        """Protect commits from garbage collection for as long as a task or a merge queue exists."""
        commands = "".join(
            f"update {_KEPT_REFS}{owner_id}/{commit} {commit}\n" for commit in set(commits)
        )
        with self._lock():
            self.git.run("update-ref", "--stdin", stdin=commands)

    def change_refs(self, updated: Mapping[str, str], deleted: Iterable[str]) -> None:
        """Point the `updated` refs at their commits, and remove the `deleted` ones."""
        commands = [f"update {ref} {commit}\n" for ref, commit in updated.items()]
        commands += [f"delete {ref}\n" for ref in deleted]
        with self._lock():
            self.git.run("update-ref", "--stdin", stdin="".join(commands))

    def collect_garbage(self, is_needed: Callable[[str], bool]) -> None:
        """Release the commits of deleted tasks and merge queues, and let git repack if necessary.

        Args:
            is_needed: Returns whether the task or merge queue with a given ID still exists.
        """
        with self._lock():
            refs = self.git.run("for-each-ref", "--format=%(refname)", _KEPT_REFS).split()
            if obsolete := [ref for ref in refs if not is_needed(ref.split("/")[2])]:
                commands = "".join(f"delete {ref}\n" for ref in obsolete)
                self.git.run("update-ref", "--stdin", stdin=commands)
            self.git.query("-c", "gc.auto=6700", "-c", "gc.autoDetach=false", "gc", "--auto")

    def register_task(self, task_id: str, object_format: str) -> None:
        """Create this private repository if needed, and keep it while the task's folder exists."""
        make_private_folder(self._parent)
        with self._lock():
            if not os.path.isdir(self.path):
                temporary_path = f"{self.path}.tmp"
                _create_bare_repository(temporary_path, object_format)
                os.mkdir(os.path.join(temporary_path, "tasks"))
                os.rename(temporary_path, self.path)
            make_private_folder(os.path.join(self.path, "tasks", task_id))
            self.git.query("-c", "gc.auto=6700", "-c", "gc.autoDetach=false", "gc", "--auto")

    def fetch_from_user(self, repository: UserRepository, commit: str) -> None:
        """Copy a commit of the user's repository, with as much history as is available there."""
        git = Git.with_user_config(self.path, GIT_DIR=self.path)
        with self._lock():
            if repository.is_partial():
                options = ["--depth=1"]
            elif self._read_shallow_commits() and not repository.is_shallow():
                options = ["--unshallow"]
            else:
                options = ["--update-shallow"]
            git.fetch(repository.git_directory, commit, *options)

    def fetch_from_staging(self, staging: StagingRepository, *commits: str) -> None:
        """Copy checked commits from a temporary repository, without any unrelated objects."""
        with self._lock():
            self.git.fetch(staging.path, commits)

    def update_refs(self, task_id: str, tip: str, other_commits: Mapping[str, str]) -> None:
        """Move a task's branch, and protect its other commits from garbage collection.

        Args:
            task_id: The task's ID.
            tip: The commit that the branch points to.
            other_commits: The commits to keep, by ref name. Empty values are skipped.
        """
        refs = {f"{_TASK_REFS}{task_id}/{name}": commit for name, commit in other_commits.items()}
        refs[f"refs/heads/{name_branch(task_id)}"] = tip
        commands = "".join(f"update {ref} {commit}\n" for ref, commit in refs.items() if commit)
        with self._lock():
            self.git.run("update-ref", "--stdin", stdin=commands)

    def has_full_history(self, commit: str) -> bool:
        """Return whether all ancestors of a commit are present."""
        roots = self.git.run("rev-list", "--max-parents=0", commit).split()
        return self._read_shallow_commits().isdisjoint(roots)

    def list_changed_files(self, old_commit: str, new_commit: str) -> list[str]:
        """Return the paths that differ between two commits."""
        options = ("-r", "-z", "--name-only", "--no-renames")
        return split_paths(self.git.run("diff-tree", *options, old_commit, new_commit))

    def merge_commits(self, ours: str, theirs: str, author: str) -> str | None:
        """Merge two commits and return the resulting commit, or None if they conflict.

        Before version 2.38, git cannot merge without a working tree, so all diverged commits count
        as conflicting.

        Args:
            ours: The first parent of the merge.
            theirs: The second parent.
            author: The author of the merge commit, if one is needed.
        """
        heads = self.git.run("merge-base", "--independent", ours, theirs).split()
        if len(heads) == 1:
            return heads[0]
        tree = self.git.query("merge-tree", "--write-tree", "--no-messages", ours, theirs)
        if not tree:
            return None
        return self.git.create_commit(tree, [ours, theirs], author, "Merge concurrent changes")

    def prune(self, has_folder: Callable[[str], bool]) -> None:
        """Drop the git refs of deleted tasks, and delete this repository once no task is left.

        A mirror that is in use is left for the next call.
        """
        with lock.try_acquire(self._parent, self._lock_name) as is_locked:
            if not is_locked or not os.path.isdir(self.path):
                return
            registry = os.path.join(self.path, "tasks")
            task_ids = os.listdir(registry)
            forgotten = [task_id for task_id in task_ids if not has_folder(task_id)]
            if len(forgotten) == len(task_ids):
                # An interruption must not leave half a mirror under the real name.
                delete_tree(f"{self.path}.tmp")
                os.rename(self.path, f"{self.path}.tmp")
                delete_tree(f"{self.path}.tmp")
                return
            for task_id in forgotten:
                patterns = (f"{_TASK_REFS}{task_id}", f"refs/heads/{name_branch(task_id)}")
                commands = self.git.run("for-each-ref", "--format=delete %(refname)", *patterns)
                self.git.run("update-ref", "--stdin", stdin=commands and f"{commands}\n")
                os.rmdir(os.path.join(registry, task_id))

    @contextmanager
    def _lock(self) -> Iterator[None]:
        with lock.wait_for_lock(self._parent, self._lock_name, lambda: None):
            # Every writer holds this lock, so git's own lock files are from a killed process.
            for pattern in ("*.lock", "refs/**/*.lock"):
                for name in glob.glob(pattern, root_dir=self.path, recursive=True):
                    os.unlink(os.path.join(self.path, name))
            yield

    def _read_shallow_commits(self) -> set[str]:
        try:
            with open(os.path.join(self.path, "shallow"), encoding="ascii") as file:
                return set(file.read().split())
        except FileNotFoundError:
            return set()


@record
class StagingRepository:
    """A temporary bare repository for objects that have not been checked yet."""

    path: str
    git: Git


@contextmanager
def open_staging_repository(
    task_folder: str, object_format: str, rules: GitRules, mirror: Mirror | None
) -> Iterator[StagingRepository]:
    """Create a temporary git repository for checking untrusted commits; delete it afterwards.

    Args:
        task_folder: The folder of the task, whose lock the caller holds.
        object_format: The hash function of the objects.
        rules: The excludes and attributes that apply in the staging repository.
        mirror: The mirror whose objects the new ones may refer to, if any.
    """
    path = os.path.join(task_folder, _STAGING_REPOSITORY)
    try:
        _create_bare_repository(path, object_format)
        install_rules(rules, path)
        if mirror is not None:
            borrow_objects(os.path.join(path, "objects"), mirror)
            with suppress(FileNotFoundError):
                shutil.copy(os.path.join(mirror.path, "shallow"), path)
        yield StagingRepository(path, Git.isolated(path, GIT_DIR=path))
    finally:
        delete_tree(path)


def borrow_objects(object_directory: str, mirror: Mirror) -> None:
    """Let a new git repository read the objects of the peer's mirror without copying them."""
    os.makedirs(os.path.join(object_directory, "info"), exist_ok=True)
    with open(os.path.join(object_directory, "info", "alternates"), "wb") as file:
        file.write(os.fsencode(mirror.objects) + b"\n")


def prune_mirrors(peer_folder: str, has_folder: Callable[[str], bool]) -> None:
    """Remove deleted tasks from the peer's private git repositories, and delete unused ones.

    Args:
        peer_folder: The identity's directory.
        has_folder: Returns whether the task with a given ID still has its folder.
    """
    for name in glob.glob("*.git", root_dir=os.path.join(peer_folder, MIRRORS)):
        # One damaged mirror must not fail the tick; the next call tries again.
        with suppress(OSError, SomaError):
            Mirror(peer_folder, name).prune(has_folder)


def _create_bare_repository(path: str, object_format: str) -> None:
    delete_tree(path)
    options = ("--quiet", "--bare", "--template=", f"--object-format={object_format}")
    Git.isolated(os.path.dirname(path)).run("init", *options, path)
