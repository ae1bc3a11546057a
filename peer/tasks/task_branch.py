"""Track the commits of one task in its mirror, and exchange them with users and other peers.

A task starts at a *base* commit, and each attempt adds at most one commit to its *tip*.

- On the submitter, the base is the user's HEAD when the task first starts. `synchronize` adopts
  commits that people added to `peer/ID` in the user's repository and publishes the tip there.
- On another peer's worker, the base is the commit that the submitter sent last, and the tip is the
  base or a single commit on top of it.

The state is one file in the task's folder, which no agent can write. It is replaced atomically
after the mirror has all commits that it names, so an interrupted step can be repeated.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from peer.core import lock
from peer.core.context import Context
from peer.storage.paths import make_private_folder, write_private
from peer.storage.tasks import Task
from peer.tasks.bundles import Bundle, unpack_bundle
from peer.tasks.git import Git
from peer.tasks.git_rules import GitRules, read_rules
from peer.tasks.mirror import Mirror, StagingRepository, name_mirror, open_staging_repository
from peer.tasks.paths import get_task_dir
from peer.tasks.read_only import check_read_only_paths
from peer.tasks.user_repository import UserRepository, name_branch
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import field_names, record, replace

WORKSPACE = "repo"  # The agent's working directory, in the task's folder.
_STATE_FILE = "branch.json"
_LOCK_FILE = "branch.lock"


@record(kw_only=True)
class BranchState:
    """The persistent state of the git branch that holds a task's commits.

    Attributes:
        mirror: The name of the peer's private repository that stores the branch.
        base: The commit at which the task started.
        tip: The task's latest commit.
        published: The commit that the branch had in the user's repository when it was last seen.
        workspace: The commit on which the working directory is based; empty if there is none.
        has_unsaved_work: Whether an agent may have changed files since the last snapshot.
        omitted_paths: A short list of the files that the last snapshot left out, for messages.
        reserved_paths: The same for only those that were left out for having a placeholder's name.
        global_attributes: A remote submitter's global attributes.
        info_attributes: A remote submitter's `info/attributes`.
    """

    mirror: str
    base: str
    tip: str
    published: str = ""
    workspace: str = ""
    has_unsaved_work: bool = False
    omitted_paths: str = ""
    reserved_paths: str = ""
    global_attributes: str = ""
    info_attributes: str = ""


class TaskBranch:
    """The git branch with a task's commits. Use it only inside `open_branch`, which locks it.

    Attributes:
        name: The name of the branch in the mirror, in clones and in the user's repository.
        folder: The task's folder.
        author: The author of the commits that this peer creates.
        repository: The user's repository, or None if another peer submitted the task.
    """

    def __init__(
        self, peer: Context, task: Task, state: BranchState, repository: UserRepository | None
    ) -> None:
        self._task_id = task.id
        self.name = name_branch(task.id)
        self.folder = get_task_dir(peer, task.id)
        self.author = peer.address
        self.repository = repository
        self.mirror = _open_mirror(peer, state.mirror)
        self.state = state

    def update(self, **changes: str | bool) -> None:
        """Change the given fields of the branch's `BranchState`, and save it to disk."""
        state = replace(self.state, **changes)
        other_commits = {"base": state.base, "workspace": state.workspace}
        self.mirror.update_refs(self._task_id, state.tip, other_commits)
        fields = {name: getattr(state, name) for name in field_names(BranchState)}
        write_private(os.path.join(self.folder, _STATE_FILE), json.dumps(fields).encode())
        self.state = state

    def read_rules(self) -> GitRules:
        """Return the excludes, attributes and line ending settings that apply to the task."""
        if self.repository is not None:
            git_directory = self.repository.git_directory
            working_tree = self.repository.find_working_tree() or os.path.dirname(git_directory)
            return read_rules(self.repository.git, git_directory, working_tree)
        git = Git.with_user_config(self.mirror.path, GIT_DIR=self.mirror.path)
        return replace(
            read_rules(git, self.mirror.path, self.mirror.path),
            excludes="",  # This user's excludes would silently drop files from another's result.
            global_attributes=self.state.global_attributes,
            info_attributes=self.state.info_attributes,
        )

    @contextmanager
    def open_staging_repository(self) -> Iterator[StagingRepository]:
        """Create a temporary git repository in which to check new commits for this task.

        It has the task's existing commits and its ignore and attribute rules.
        """
        object_format = self.mirror.git.read_object_format()
        rules = self.read_rules()
        with open_staging_repository(self.folder, object_format, rules, self.mirror) as staging:
            yield staging

    def check_tree(self, staging: StagingRepository, parent: str, tree: str) -> None:
        """Check that a git tree changes no path that tasks must leave alone, like a submodule.

        Args:
            staging: The repository that holds the new objects.
            parent: The commit to compare with.
            tree: The hash of the new tree.

        Raises:
            ChangeRefusedError: A read-only path has changed.
        """
        references = (self.state.base, self.state.tip)
        check_read_only_paths(staging, parent, tree, references, self.repository)

    def merge_into_tip(self, commit: str) -> str:
        """Merge a commit with the task's latest commit, and return the resulting commit.

        Raises:
            SomaError: The commits conflict.
        """
        merged = self.mirror.merge_commits(self.state.tip, commit, self.author)
        if merged is None:
            raise SomaError(f"the result conflicts with newer commits on {self.name}")
        return merged

    def adopt_user_commits(self) -> None:
        """Bring in the commits that people added to the task's branch in the user's repository.

        Raises:
            UsageError: They conflict with commits of the task that are not published yet.
        """
        if self.repository is None:
            return
        user_tip = self.repository.resolve_branch(self.name)
        if user_tip in ("", self.state.published):
            return
        self.mirror.fetch_from_user(self.repository, user_tip)
        if self.state.tip == self.state.published:
            tip: str | None = user_tip  # The user may have amended or dropped commits.
        else:
            tip = self.mirror.merge_commits(user_tip, self.state.tip, self.author)
        if tip is None:
            raise UsageError(
                f"your commits on {self.name} conflict with the task's; rename your branch with"
                f" `git branch -m {self.name} NAME`, then retry the task"
            )
        self.update(tip=tip, published=user_tip)

    def synchronize(self) -> None:
        """Bring the task's branch in the user's repository up to date with the peer's copy.

        No commit of either side is lost.

        Raises:
            SomaError: The branch must move but is checked out, or the two sides conflict.
        """
        if self.repository is None:
            return
        self.adopt_user_commits()
        user_tip = self.repository.resolve_branch(self.name)
        if user_tip != self.state.tip:
            expected = self.state.published if user_tip else ""
            self.repository.move_branch(self.name, self.mirror.path, self.state.tip, expected)
            self.update(published=self.state.tip)

    def write_bundle(self, path: str) -> bool:
        """Write the commits to send to another peer into a git bundle file.

        The peer that submitted the task sends its whole history; the peer that ran it sends its
        result.

        Returns:
            False if a worker has no commit to send, in which case nothing is written.

        Raises:
            UsageError: The user's repository lacks part of its history.
        """
        revisions = [f"refs/heads/{self.name}"]
        if self.repository is None:
            if self.state.tip == self.state.base:
                return False
            revisions.append(f"^{self.state.base}")
        else:
            self.adopt_user_commits()
            self._require_full_history(self.repository)
        self.update()  # An interrupted update can leave the mirror's branch ahead of the state.
        self.mirror.git.run("bundle", "create", "--quiet", path, *revisions)
        return True

    def receive_result(self, bundle: Bundle, worker: str) -> None:
        """Add the commits of the peer that ran the task to its branch in the user's repository.

        Only the final tree counts. Intermediate commits could hold anything, so they are dropped. A
        single commit is kept only if it names the worker as its author and committer.

        Args:
            bundle: The commits that the worker sent.
            worker: The worker's address.

        Raises:
            ChangeRefusedError: The result changes a path that is read-only in tasks.
            SomaError: The bundle is invalid, or conflicts with newer commits on the branch.
        """
        self.adopt_user_commits()
        object_format = self.mirror.git.read_object_format()
        # Borrowing the mirror's objects would let the bundle name those of other tasks, or use them
        # as delta bases. The repository therefore gets a copy of this task's history only.
        with open_staging_repository(
            self.folder, object_format, self.read_rules(), None
        ) as staging:
            git = staging.git
            git.fetch(self.mirror.path, self.state.tip, "--update-shallow")
            unpack_bundle(staging, bundle, strict=True)
            # The check reads the base, which the tip lacks if the user has rewritten the branch.
            git.fetch(self.mirror.path, self.state.base, "--update-shallow")
            commit = bundle.commit
            parent = git.query("merge-base", self.state.tip, commit)
            if not parent:
                raise SomaError("the received commit is not based on the task's commits")
            tree = git.resolve_tree(commit)
            self.check_tree(staging, parent, tree)
            if commit != parent and not _is_plain_commit(git, commit, parent, worker):
                message = f"Apply the result of {worker}\n\nTask {self._task_id}"
                commit = git.create_commit(tree, [parent], worker, message)
            self.mirror.fetch_from_staging(staging, commit)
        self.update(tip=self.merge_into_tip(commit))
        self.synchronize()

    def _require_full_history(self, repository: UserRepository) -> None:
        if not self.mirror.has_full_history(self.state.tip):
            # The user may have completed the history since the mirror was filled.
            self.mirror.fetch_from_user(repository, self.state.base)
        if not self.mirror.has_full_history(self.state.tip):
            raise UsageError(
                f"{repository.path} is a shallow or partial clone, and other peers need its whole"
                " history; run `git fetch --unshallow` there, or use a full clone"
            )


@contextmanager
def open_branch(peer: Context, task: Task) -> Iterator[TaskBranch]:
    """Lock and open a task's git branch, starting it at the user's HEAD if the task is new.

    Raises:
        UsageError: The repository is unusable, or the task's folder needs the user's attention.
    """
    folder = get_task_dir(peer, task.id)
    with _lock_task(folder):
        state = load_state(folder)
        repository = None if task.options.coordinator else UserRepository(task.options.repo)
        if state is not None:
            if not os.path.isdir(_open_mirror(peer, state.mirror).path):
                raise UsageError(
                    "the task's mirror (its private git repository) is missing; copy what you "
                    f"need from {folder}, delete that folder and retry the task"
                )
            yield TaskBranch(peer, task, state, repository)
        elif repository is not None:
            yield _start_branch(peer, task, repository)
        else:
            raise UsageError("this peer no longer has the task's commits; retry the task")


def receive_task(peer: Context, task: Task, bundle: Bundle, rules: GitRules) -> None:
    """Store the git history that another peer sent with its task, as the starting point.

    Args:
        peer: The local peer.
        task: The task, whose submitter is another peer.
        bundle: The whole history of the commit to work on.
        rules: The submitter's rules, of which the attributes are kept.

    Raises:
        SomaError: The bundle is invalid.
    """
    folder = get_task_dir(peer, task.id)
    with _lock_task(folder):
        state = load_state(folder)
        # This repository borrows no objects, so a bundle cannot refer to those of other tasks.
        with open_staging_repository(folder, bundle.object_format, GitRules(), None) as staging:
            unpack_bundle(staging, bundle, strict=False)
            root = staging.git.run("rev-list", "--first-parent", "--max-parents=0", bundle.commit)
            mirror = _open_mirror(peer, name_mirror(task.options.coordinator, root))
            if state is None or state.mirror != mirror.name or not os.path.isdir(mirror.path):
                state = BranchState(mirror=mirror.name, base=bundle.commit, tip=bundle.commit)
            mirror.register_task(task.id, bundle.object_format)
            mirror.fetch_from_staging(staging, bundle.commit)
        TaskBranch(peer, task, state, None).update(
            base=bundle.commit,
            tip=state.tip if state.base == bundle.commit else bundle.commit,
            global_attributes=rules.global_attributes,
            info_attributes=rules.info_attributes,
        )


def find_branch_source(peer: Context, task: Task) -> str | None:
    """Return the git directory from which the user can fetch a task's branch, if there is one."""
    if task.options.coordinator:
        state = load_state(get_task_dir(peer, task.id))
        return None if state is None else _open_mirror(peer, state.mirror).path
    repository = UserRepository(task.options.repo)
    return repository.git_directory if repository.resolve_branch(name_branch(task.id)) else None


def load_state(task_folder: str) -> BranchState | None:
    """Return the state of a task's branch, or None if the branch has not been started.

    Raises:
        UsageError: The state is damaged, or there is a working directory that it does not describe.
    """
    path = os.path.join(task_folder, _STATE_FILE)
    workspace = os.path.join(task_folder, WORKSPACE)
    try:
        with suppress(FileNotFoundError), open(path, encoding="utf-8") as file:
            return BranchState(**json.load(file))
    except (TypeError, ValueError) as error:
        raise UsageError(
            f"{path} is damaged; copy what you need from {workspace}, then delete both"
        ) from error
    if os.path.lexists(workspace):
        raise UsageError(
            f"an older version left this task's files in {workspace}; copy what you need, delete"
            " that directory and run `git worktree prune` in the repository"
        )
    return None


def _start_branch(peer: Context, task: Task, repository: UserRepository) -> TaskBranch:
    # The branch already exists if the task's folder was deleted, or an older version started it.
    user_tip = repository.resolve_branch(name_branch(task.id))
    tip = user_tip or repository.head
    base = repository.git.query("merge-base", repository.head, tip) or tip
    name = name_mirror(peer.address, os.path.realpath(repository.git_directory))
    state = BranchState(mirror=name, base=base, tip=tip, published=user_tip)
    branch = TaskBranch(peer, task, state, repository)
    branch.mirror.register_task(task.id, repository.git.read_object_format())
    for commit in dict.fromkeys((base, tip)):
        branch.mirror.fetch_from_user(repository, commit)
    branch.update()
    return branch


def _is_plain_commit(git: Git, commit: str, parent: str, author: str) -> bool:
    """Return whether a commit has exactly the headers that `Git.create_commit` would give it."""
    identity = re.escape(f"{author} <{author}>") + r" \d+ [+-]\d{4}"
    headers = rf"tree \w+\nparent {parent}\nauthor {identity}\ncommitter {identity}\n\n"
    return re.match(headers, git.run("cat-file", "commit", commit)) is not None


def _open_mirror(peer: Context, name: str) -> Mirror:
    assert peer.folder is not None
    return Mirror(peer.folder, name)


@contextmanager
def _lock_task(folder: str) -> Iterator[None]:
    """Serialise the workers that send, receive or run the same task."""
    make_private_folder(folder)
    with lock.wait_for_lock(folder, _LOCK_FILE, lambda: None):
        yield
