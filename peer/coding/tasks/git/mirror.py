"""Keep the commits of a repository's tasks in a bare mirror in the peer's home.

No agent or check can see a mirror; they get checkouts of a single commit. It has no branches,
because the database says which commit is the tip. Its refs `refs/kept/OWNER/HASH` only protect the
commits of a task or a merge queue from garbage collection.

Untrusted objects never go directly into a mirror. They are unpacked and checked in a temporary
*staging repository*, and only accepted commits are fetched. That repository borrows the mirror's
objects, so `bundles` checks which of them another peer's commits use.

Every change of refs holds the mirror's lock. Reads need none, because a mirror is deleted only when
no merge queue uses it.
"""

from __future__ import annotations

import glob
import json
import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

from peer.coding.tasks.git.command import Git, GitError
from peer.coding.tasks.git.facts import get_shared_facts
from peer.coding.tasks.git.objects import list_changes
from peer.coding.tasks.git.rules import GitRules, install_rules
from peer.coding.tasks.git.user_repository import UserRepository, is_partial_clone
from peer.coding.tasks.task_paths import MIRRORS
from peer.home import lock
from peer.home.storage.paths import make_private_folder, write_private
from peer.platform.deletion import delete_tree
from peer.platform.encoding import encode_losslessly
from soma_protocol.records import field_names, record

_STAGING_REPOSITORY = "staging.git"  # In a task's folder.
_KEPT_REFS = "refs/kept/"
_RULES_FILE = "rules.json"


class TaskMirror:
    """The peer's private bare git repository with the commits of one submitter's tasks.

    There is one for each submitter and repository. It may not exist on disk yet.
    """

    def __init__(self, peer_folder: str, name: str) -> None:
        self.name = name
        self._parent = os.path.join(peer_folder, MIRRORS)
        self.path = os.path.join(self._parent, name)
        self.objects = os.path.join(self.path, "objects")
        self.git = Git.isolated(self._parent, GIT_DIR=self.path)
        self.git.facts = get_shared_facts(self.path)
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
        self.git.facts = get_shared_facts(self.path)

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
                attributes = encode_losslessly(rules.info_attributes)
                write_private(os.path.join(self.path, "info", "attributes"), attributes)
                write_private(os.path.join(self.path, _RULES_FILE), json.dumps(fields).encode())

    def keep_commits(self, owner_id: str, *commits: str) -> None:
        """Protect commits from garbage collection for as long as a task or a merge queue exists."""
        self.change_refs({f"{_KEPT_REFS}{owner_id}/{commit}": commit for commit in commits}, ())

    def is_kept(self, owner_id: str, commit: str) -> bool:
        """Return whether a commit is present, and `keep_commits` has protected it for an owner."""
        ref = f"{_KEPT_REFS}{owner_id}/{commit}"
        return self.git.query("rev-parse", "--verify", f"{ref}^{{commit}}") == commit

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
        self.compact()

    def compact(self) -> None:
        """Pack loose refs and objects, which slow down every fetch and checkout."""
        with self._lock(), suppress(GitError):  # The next call frees the space.
            self.git.run("pack-refs", "--all")
            self.git.run("maintenance", "run", "--auto", "--quiet", "--task=loose-objects")
            self.git.run("prune-packed", "--quiet")
            self.git.run("-c", "gc.auto=6700", "-c", "gc.autoDetach=false", "gc", "--auto")

    def fetch_from_user(self, repository: UserRepository, commit: str) -> None:
        """Copy a commit of the user's repository, with as much history as is available there."""
        git = Git.in_own_repository(self.path)
        with self._lock():
            if is_partial_clone(repository.git):
                options = ["--depth=1"]
            elif read_shallow_commits(self.path) and not repository.is_shallow():
                options = ["--unshallow"]
            else:
                options = ["--update-shallow"]
            git.fetch(repository.git_directory, commit, *options)

    def fetch_from_staging(
        self, staging: StagingRepository, *commits: str, owner_id: str = ""
    ) -> None:
        """Copy checked commits from a temporary repository, without any unrelated objects.

        With an `owner_id`, they are also protected as by `keep_commits`.
        """
        refspecs = [f"{commit}:{_KEPT_REFS}{owner_id}/{commit}" for commit in commits]
        with self._lock():
            self.git.fetch(staging.path, refspecs if owner_id else commits)

    def has_full_history(self, commit: str) -> bool:
        """Return whether all ancestors of a commit are present."""
        roots = self.git.run("rev-list", "--max-parents=0", commit).split()
        return read_shallow_commits(self.path).isdisjoint(roots)

    def list_changed_files(self, old_commit: str, new_commit: str) -> list[str]:
        """Return the paths that differ between two commits."""
        return [change.path for change in list_changes(self.git, old_commit, new_commit)]

    def delete(self) -> None:
        """Delete the repository, unless another process is writing to it."""
        with lock.try_acquire(self._parent, self._lock_name) as is_locked:
            if is_locked and self.exists:
                # An interruption must not leave half a mirror under the real name.
                delete_tree(f"{self.path}.tmp")
                os.rename(self.path, f"{self.path}.tmp")
                delete_tree(f"{self.path}.tmp")

    @contextmanager
    def _lock(self) -> Iterator[None]:
        with lock.wait_for_lock(self._parent, self._lock_name, lambda: None):
            # Every writer holds this lock, so git's own lock files are from a killed process.
            for pattern in ("*.lock", "objects/*.lock", "refs/**/*.lock"):
                for name in glob.glob(pattern, root_dir=self.path, recursive=True):
                    os.unlink(os.path.join(self.path, name))
            yield


@record
class StagingRepository:
    """A temporary bare repository for objects that have not been checked yet.

    Attributes:
        hash_bytes: The size of an object's hash.
        rules: The excludes and attributes that apply there.
    """

    path: str
    git: Git
    hash_bytes: int
    rules: GitRules


@contextmanager
def open_staging_repository(
    task_folder: str, rules: GitRules, mirror: TaskMirror
) -> Iterator[StagingRepository]:
    """Create a temporary git repository for checking untrusted commits; delete it afterwards.

    Args:
        task_folder: The folder of the task, whose lock the caller holds.
        rules: The excludes and attributes that apply in the staging repository.
        mirror: The mirror whose objects the new ones may refer to.
    """
    path = os.path.join(task_folder, _STAGING_REPOSITORY)
    try:
        delete_tree(path)
        os.makedirs(os.path.join(path, "refs"))
        os.makedirs(os.path.join(path, "objects", "pack"))
        try:
            for name in ("HEAD", "config"):  # `git init` would write the same files again.
                shutil.copy(os.path.join(mirror.path, name), path)
        except FileNotFoundError as error:
            raise GitError(f"{mirror.path} is missing or damaged; submit the task again") from error
        hash_bytes = 32 if b"sha256" in Path(path, "config").read_bytes() else 20
        install_rules(rules, path)
        borrow_objects(os.path.join(path, "objects"), mirror)
        with suppress(FileNotFoundError):
            shutil.copy(os.path.join(mirror.path, "shallow"), path)
        git = Git.isolated(path, GIT_DIR=path)
        git.facts = mirror.git.facts.copy()
        yield StagingRepository(path, git, hash_bytes, rules)
    finally:
        delete_tree(path)


def borrow_objects(object_directory: str, mirror: TaskMirror) -> None:
    """Let a new git repository read the objects of the peer's mirror without copying them."""
    os.makedirs(os.path.join(object_directory, "info"), exist_ok=True)
    with open(os.path.join(object_directory, "info", "alternates"), "wb") as file:
        file.write(encode_losslessly(mirror.objects) + b"\n")


def read_shallow_commits(git_directory: str) -> set[str]:
    """Return the commits whose parents a shallow repository lacks."""
    try:
        with open(os.path.join(git_directory, "shallow"), encoding="ascii") as file:
            return set(file.read().split())
    except FileNotFoundError:
        return set()


def list_mirrors(peer_folder: str) -> list[TaskMirror]:
    """Return all mirrors in an identity's directory."""
    names = glob.glob("*.git", root_dir=os.path.join(peer_folder, MIRRORS))
    return [TaskMirror(peer_folder, name) for name in names]


def _create_bare_repository(path: str, object_format: str) -> None:
    delete_tree(path)
    options = ("--quiet", "--bare", "--template=", f"--object-format={object_format}")
    Git.isolated(os.path.dirname(path)).run("init", *options, path)
