"""Compare a merge queue with the user's branch, on the peer that submitted its tasks.

The task records say which commit belongs to which task. The messages, authors and trailers of those
commits come from other peers and decide nothing. `history` finds their changes on the branch.

Tasks that started from uncommitted changes follow those changes: into the working tree while they
are uncommitted, and onto the branch once the user has committed them (MORN-6).
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import NamedTuple

from peer.coding.code.merging.errors import (
    MergeError,
    QueueFailure,
    StrandedError,
    collect_failure,
)
from peer.coding.code.merging.history import compare_tasks
from peer.coding.tasks.git.command import GitCrashError, GitError
from peer.coding.tasks.git.merge_trees import merge_trees
from peer.coding.tasks.git.mirror import StagingRepository, TaskMirror, open_staging_repository
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.rules import read_rules
from peer.coding.tasks.git.user_repository import UserRepository, read_status
from peer.coding.tasks.git.working_tree import snapshot_working_tree
from peer.coding.tasks.lifecycle.merge_records import (
    MergeRecord,
    get_target,
    list_user_queues,
    load_merge_record,
    recall_landing,
)
from peer.coding.tasks.lifecycle.states import is_ready
from peer.coding.tasks.pull_requests import RemoteBase
from peer.coding.tasks.repository.locations import (
    belongs_to,
    find_current_worktree,
    locate_repository,
)
from peer.coding.tasks.repository.repositories import open_mirror, store_clone
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.transfer.artifacts import unpack_queue, unpack_received
from peer.home.local_peer import LocalPeer
from peer.platform.shell import quote_argument
from peer.platform.temporary import open_temporary_directory
from soma_protocol.errors import SomaError, UsageError

Log = Callable[[str], None]


class TaskCommit(NamedTuple):
    """One change of a task: the difference between a commit and its only parent."""

    task: Task
    parent: str
    commit: str


class ReplayConflictError(MergeError):
    """A commit of a task cannot be applied to the user's branch."""


class UserBranch:
    """The user's branch into which the tasks of a merge queue are merged.

    Attributes:
        queue: The merge queue.
        name: The branch's name, or `HEAD` if the tasks were submitted without a branch.
        head: Its latest commit when it was opened.
        is_remote: Whether it is the base of a pull request, at the commit where its tasks start.
        worktree: The directory in which it is checked out, or None.
        repository: The user's repository, opened in that directory if there is one.
        mirror: The peer's private repository that has the tasks' commits.
        originals: The landed commit behind each commit that `replay_commits` has created.
    """

    def __init__(
        self,
        peer: LocalPeer,
        queue: MergeQueue,
        name: str = "",
        remote: RemoteBase | None = None,
        *,
        repository: UserRepository | None = None,
    ) -> None:
        """Open the queue's target, the branch `name`, or a commit of a `remote` branch.

        The queue's `repository` is located unless the caller has it open.

        Raises:
            StrandedError: The branch or the repository is gone.
        """
        name = remote.branch if remote else name
        self._remote = remote
        self._peer = peer
        self._has_copied_head = False
        self.originals: dict[str, str] = {}
        self.queue = unpack_queue(peer, queue)
        self.name = name or queue.state.target
        self.mirror = open_mirror(peer, queue)
        try:
            self.repository = repository or locate_repository(peer, queue)
        except UsageError as error:
            remedy = "if the repository has moved, run `peer task merge` in its new directory"
            raise StrandedError(str(error), remedy) from error
        if self.name == "HEAD" and self.repository.path != queue.path:
            raise self._build_stranded_error(f"the worktree {queue.path} is gone")
        self.is_remote = bool(remote or (queue.state.pull_request and not name))
        if queue.state.snapshot and not name:
            self.name = self._follow_snapshot()
        self.head, self.worktree = self.read_position()
        if not self.head:
            raise self._build_stranded_error(f"the branch {self.name} no longer exists")
        if self.worktree and self.worktree != self.repository.path:
            self._enter_worktree(self.worktree)

    @property
    def label(self) -> str:
        """The name for messages, which starts with that of the remote if it has one."""
        return f"{self._remote.remote}/{self.name}" if self._remote else self.name

    def _enter_worktree(self, path: str) -> None:
        with suppress(UsageError):
            checkout = UserRepository(path)
            if os.path.samefile(checkout.git_directory, self.repository.git_directory):
                self.repository = checkout
                return
        self.worktree = None  # Git's record of the worktree is out of date.

    def _build_stranded_error(self, problem: str) -> StrandedError:
        ids = [
            task.id[:8]
            for task in list_unmerged_tasks(self._peer, self.queue)
            if is_ready(task) and get_target(self._peer, task) == self.name
        ]
        current = self.repository.git.query("symbolic-ref", "--short", "HEAD") or "BRANCH"
        command = " ".join(["peer task merge", *ids, "--into", quote_argument(current)])
        return StrandedError(problem, f"run `{command}`, or `peer task cancel ID`")

    def contains(self, commit: str) -> bool:
        """Return whether the commit with this full hash is in the history of `head`."""
        return commit == self.head or self.repository.git.is_ancestor(commit, self.head)

    def format_rebase_command(self, task: Task) -> str:
        """Return the command that rebuilds a task on this branch."""
        if task.options.uncommitted or self.name == get_target(self._peer, task):
            return f"peer task rebase {task.id[:8]}"
        return f"peer task rebase {task.id[:8]} --into {quote_argument(self.name)}"

    def _follow_snapshot(self) -> str:
        """Return the current branch if the uncommitted changes have moved there, or the target."""
        repository = self.repository
        current = repository.git.query("symbolic-ref", "HEAD").removeprefix("refs/heads/") or "HEAD"
        if current == self.name or self._contains_snapshot(self.read_position()[0]):
            return self.name
        is_carried = not self._snapshot_paths.isdisjoint(read_status(repository.git))
        return current if is_carried or self._contains_snapshot(repository.head) else self.name

    @cached_property
    def _snapshot_paths(self) -> set[str]:
        """The paths of the uncommitted changes from which the tasks started."""
        root = self.queue.state.root
        return set(self.mirror.list_changed_files(f"{root}^", root))

    def _contains_snapshot(self, commit: str) -> bool:
        """Return whether a commit of the user, or "" for none, has all of those changes."""
        if not commit:
            return False
        root = self.queue.state.root
        self.mirror.fetch_from_user(self.repository, commit)
        merged = merge_trees(self.mirror, f"{root}^", commit, root)
        return not merged.conflicts and merged.tree == self.mirror.git.resolve_tree(commit)

    @cached_property
    def is_uncommitted(self) -> bool:
        """Whether the tasks continue work that is still uncommitted, so that they stay so too."""
        state = self.queue.state
        if not state.snapshot or self.worktree is None:
            return False
        edited = set(read_status(self.repository.git))
        if edited.intersection(self.mirror.list_changed_files(state.root, state.tip)):
            return True
        return bool(edited & self._snapshot_paths) and not self._contains_snapshot(self.head)

    @cached_property
    def base(self) -> str:
        """The commit in the mirror to which the tasks are applied: `head` or the working tree."""
        self.copy_head_to_mirror()
        if not self.is_uncommitted:
            return self.head
        snapshot = snapshot_working_tree(self.repository, "Uncommitted changes")
        snapshot.store(self.mirror)
        return snapshot.commit

    @cached_property
    def clone(self) -> str:
        """The current tags, submodules and LFS content of `head`, as a queue's `clone`."""
        self.copy_head_to_mirror()
        return store_clone(self._peer, self.queue, self.repository, self.head, self.name)

    def has_lost_snapshot(self) -> bool:
        """Return whether the changes on which the tasks build were stashed or discarded."""
        state = self.queue.state
        if not state.snapshot or not self._snapshot_paths:
            return False
        changed = self.mirror.list_changed_files(f"{state.root}^", self.base)
        return self._snapshot_paths.isdisjoint(changed)

    def read_position(self) -> tuple[str, str | None]:
        """Return the branch's current commit or "", and the worktree that has it checked out."""
        if self._remote:
            return self._remote.commit, None
        if self.is_remote:
            submitted = self._peer.home[MergeQueueStore].find_submitted_state(self.queue.id)
            return (submitted or self.queue.state).root, None
        if self.name == "HEAD":
            return self.repository.git.resolve_commit("HEAD"), self.repository.working_tree
        return self.repository.read_branch(self.name)

    def copy_head_to_mirror(self) -> None:
        """Make `head` available in the peer's private repository, where merges are computed."""
        # Even a fetch that transfers nothing reads the commits of all earlier tasks.
        if not (self._has_copied_head or self.mirror.is_kept(self.queue.id, self.head)):
            self.mirror.fetch_from_user(self.repository, self.head)
        self._has_copied_head = True

    def list_missing_commits(self, tasks: Sequence[Task]) -> list[TaskCommit]:
        """Return the landed commits of some tasks that the branch lacks, in the order of landing.

        Raises:
            SomaError: A commit has not been received or is invalid, or a task has just changed.
        """
        for task in tasks:
            if recall_landing(unpack_received(self._peer, task)).code.landed != task.code.landed:
                raise SomaError(f"task {task.id[:8]} has just changed; run the command again")
        steps = {
            commit: read_commit(self.mirror, task, commit)
            for task in tasks
            for commit in task.code.landed
        }
        records = compare_tasks(self._peer, self.repository, self.head, tasks)
        commits = {
            commit: step
            for commit, step in steps.items()
            if not records.get(step.task.id, MergeRecord()).arrivals.get(commit)
        }
        if len(commits) <= 1:
            return list(commits.values())
        # After a reset, the commits can be from before and after a rebuild of the queue.
        git = self.mirror.git
        starts = {step.parent for step in commits.values()} - commits.keys()
        bases = [f"^{base}" for base in git.query("merge-base", "--octopus", *starts).split()]
        revisions = "".join(f"{commit}\n" for commit in (*commits, *bases))
        order = git.run("rev-list", "--reverse", "--date-order", "--stdin", stdin=revisions)
        missing = [commits[commit] for commit in order.split() if commit in commits]
        missing.sort(
            key=lambda step: (bool(step.task.code.first_revision), step.task.code.is_withdrawn)
        )
        for task in tasks:  # A task's own diff follows the order in its record.
            landed = task.code.landed
            ordered = tuple(step.commit for step in missing if step.commit in landed)
            if ordered != tuple(commit for commit in landed if commit in commits):
                raise _build_invalid_commit_error(task)
        return missing

    def replay_commits(self, originals: Sequence[TaskCommit]) -> list[TaskCommit]:
        """Apply commits to `base` in the mirror, and return the new ones that change anything.

        Raises:
            ReplayConflictError: A commit conflicts, or another coordinator's commit would change a
                file that its own diff does not show (MORN-4).
        """
        mirror = self.mirror
        tip = self.base
        commits = []
        for task, parent, commit in originals:
            merged = merge_trees(mirror, parent, tip, commit, attributes_from=self.head)
            conflicts = set(merged.conflicts)
            if task.is_replica and not conflicts:
                # Git follows renames, including those in a parent that the user never sees.
                conflicts = set(mirror.list_changed_files(tip, merged.tree))
                conflicts -= set(mirror.list_changed_files(parent, commit))
            if conflicts:
                raise ReplayConflictError(
                    f"task {task.id[:8]} conflicts with {self.label} or other tasks in "
                    f"{format_paths(conflicts)}, so the branch is unchanged",
                    f"merge any other tasks by ID, then run `{self.format_rebase_command(task)}` "
                    "to have its agent resolve that",
                )
            if merged.tree != mirror.git.resolve_tree(tip):
                replayed = commit
                if parent != tip or task.is_replica:
                    replayed = mirror.git.create_commit(merged.tree, [tip], "peer", "Replay a task")
                commits.append(TaskCommit(task, tip, replayed))
                self.originals.setdefault(replayed, commit)  # A later replay can repeat a hash.
                tip = replayed
        return commits


BranchGroup = list[tuple[UserBranch, list[Task]]]  # The queues of one branch, with their tasks.


def open_task_branch(peer: LocalPeer, task: Task, into: str = "") -> UserBranch:
    """Open the branch into which a task is merged, or the branch `into` of its repository."""
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    return UserBranch(peer, queue, into or load_merge_record(peer, task).branch)


def describe_target(peer: LocalPeer, task: Task, into: str = "") -> str:
    """Name a task's branch, or the branch `into` of its repository, as `NAME in DIRECTORY`."""
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    return f"{into or get_target(peer, task)} in {queue.path}"


def split_by_target(peer: LocalPeer, tasks: Sequence[Task], into: str = "") -> list[list[Task]]:
    """Group the tasks that have the same merge queue and branch, without running git."""
    groups: dict[tuple[str | None, str], list[Task]] = {}
    for task in tasks:
        groups.setdefault((task.code.queue, into or get_target(peer, task)), []).append(task)
    return list(groups.values())


def group_by_branch(
    peer: LocalPeer,
    tasks: Sequence[Task],
    into: str = "",
    failures: list[QueueFailure] | None = None,
) -> list[BranchGroup]:
    """Group tasks by merge queue, and the queues of several coordinators by the user's branch.

    Args:
        peer: The local peer.
        tasks: The tasks.
        into: The branch that replaces the tasks' own.
        failures: Receives the queues that cannot be opened. Without it, their errors are raised.
    """
    groups: dict[tuple[str, str, str | None], BranchGroup] = {}
    # A predecessor that was merged into another branch goes where its queue's other tasks go.
    elsewhere = [task for task in tasks if task.is_merged and not into]
    for members in split_by_target(peer, [task for task in tasks if task not in elsewhere], into):
        members.extend(task for task in elsewhere if task.code.queue == members[0].code.queue)
        with collect_failure(failures, members, describe_target(peer, members[0], into)):
            branch = open_task_branch(peer, members[0], into)
            working_tree = branch.worktree if branch.is_uncommitted else None
            key = (branch.queue.state.repository, branch.name, working_tree)
            groups.setdefault(key, []).append((branch, members))
    return list(groups.values())


def read_commit(mirror: TaskMirror, task: Task, commit: str) -> TaskCommit:
    """Look up the parent of a task's commit.

    Raises:
        SomaError: The commit has not been received, or does not have exactly one parent.
    """
    short_id = task.id[:8]
    try:
        parents = mirror.git.read_parents(commit)
    except GitCrashError:
        raise
    except GitError as error:
        if task.is_coordinated_here and task.code.landed:
            raise SomaError(
                f"the commits of task {short_id} in {mirror.path} are damaged",
                f"run `peer task cancel {short_id}`, and submit it again; if that fails, delete "
                "that directory first",
            ) from error
        raise SomaError(
            f"the commits of task {short_id} have not arrived yet; run `peer tick` and try again"
        ) from error
    if len(parents) != 1:
        raise _build_invalid_commit_error(task)
    mirror.git.facts.add("parent", commit, output=parents[0].encode())
    return TaskCommit(task, parents[0], commit)


def read_cached_commit(mirror: TaskMirror, task: Task, commit: str) -> TaskCommit:
    """Act like `read_commit`, but reuse its answer without proving that the commit still exists."""
    if parent := mirror.git.facts.get("parent", commit):
        return TaskCommit(task, parent.decode(), commit)
    return read_commit(mirror, task, commit)


def _build_invalid_commit_error(task: Task) -> SomaError:
    short_id = task.id[:8]
    return SomaError(
        f"task {short_id} has an invalid commit; discard it with `peer task cancel {short_id}`"
    )


def select_queues(peer: LocalPeer, named: Sequence[Task], into: str) -> list[MergeQueue]:
    """Return the queues of the named tasks, or else all; with `into`, those of one repository.

    Raises:
        UsageError: `into` is not a branch of the user, or its repository is unclear.
    """
    queues = list_user_queues(peer)
    if named:
        queues = [queue for queue in queues if any(task.code.queue == queue.id for task in named)]
    if not into:
        return queues
    if not named and (worktree := find_current_worktree(peer)):
        repositories = [UserRepository(worktree)]
        queues = [queue for queue in queues if belongs_to(peer, queue, repositories[0])]
    elif named or len({queue.state.repository for queue in queues}) <= 1:
        repositories = [locate_repository(peer, queue) for queue in queues]
    else:
        raise UsageError(
            "you have tasks in several repositories", "run this in one of them, or name the tasks"
        )
    for repository in repositories:
        if into not in repository.list_branches():
            raise UsageError(
                f"you have no branch {into} in {repository.path}",
                f"choose another, or create it with `git branch {quote_argument(into)}`",
            )
    return queues


def list_tasks_elsewhere(peer: LocalPeer) -> list[Task]:
    """Return the unmerged tasks of other repositories, if the current one has a merge queue.

    A diff or a merge that names no task leaves them out.
    """
    queues = list_user_queues(peer)
    if len(queues) < 2 or not (worktree := find_current_worktree(peer)):
        return []
    try:
        repository = UserRepository(worktree)
    except UsageError:
        return []
    others = [queue for queue in queues if not belongs_to(peer, queue, repository)]
    if len(others) == len(queues):
        return []
    # If another repository was at this path before, the merge has to report that it has moved.
    others = [queue for queue in others if queue.path != repository.path]
    return [task for queue in others for task in list_unmerged_tasks(peer, queue)]


def list_unmerged_tasks(peer: LocalPeer, queue: MergeQueue) -> list[Task]:
    """Return a queue's tasks, in any state, that are not merged; each after its dependencies."""
    return [task for task in peer.home[TaskStore].list_by_queue(queue.id) if not task.is_merged]


@contextmanager
def open_staging(repository: UserRepository, mirror: TaskMirror) -> Iterator[StagingRepository]:
    """Create a temporary repository with the tasks' commits and the user's attribute rules."""
    top = repository.working_tree or repository.path
    rules = read_rules(repository.git, repository.git_directory, top)
    with (
        open_temporary_directory("peer-merge-") as folder,
        open_staging_repository(folder, rules, mirror) as staging,
    ):
        yield staging
