"""Return the work of a handoff to the user's files, as uncommitted changes.

`request_stop` cancels the task, which saves its work. `plan_return` merges that with the user's
edits in the mirror, and `apply_return` writes the result once the user has confirmed its diff.
Unlike a merge of tasks, this takes unfinished work too, so it runs no check.

Git writes the files in a process that outlives the command, and a failed write is rolled back.
After a power failure, a journal lets the next plan tell half-written files from the user's edits.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path

from peer.coding.code.merging.diff import TaskDiff, read_replay_diff
from peer.coding.code.merging.errors import MergeError, StrandedError
from peer.coding.code.merging.gate import require_acceptance
from peer.coding.code.merging.merge import check_paths, lock_merges
from peer.coding.code.merging.refresh import record_merge
from peer.coding.code.merging.search_paths import exclude_changed_programs
from peer.coding.code.merging.unmerged import TaskCommit, UserBranch, read_commit
from peer.coding.sessions.storage.agent_sessions import AgentSessionStore
from peer.coding.tasks.dispatch.assign import sync_tasks
from peer.coding.tasks.git.merge_trees import list_leftover_markers, merge_trees
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.working_tree import (
    PartialUpdateError,
    restore_torn_files,
    update_working_tree,
)
from peer.coding.tasks.lifecycle.transitions import is_allowed
from peer.coding.tasks.policy.acceptance import record_acceptance
from peer.coding.tasks.policy.user_review import list_shown_commits
from peer.coding.tasks.repository.locations import find_current_worktree
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.options import TakenWork
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.session_tasks import SessionTaskStore
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.submission.commands import stage_command, submit_command
from peer.coding.tasks.task_paths import get_task_dir
from peer.coding.tasks.transfer.artifacts import unpack_received
from peer.coding.tasks.wire.tasks import SETTLED_STATES
from peer.engines.omissions import Omission
from peer.home.caller import require_user
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, write_private
from peer.home.text import JsonModel
from soma_protocol.errors import NotFoundError, SomaError, UsageError
from soma_protocol.records import record, replace

_JOURNAL = "taking-back"  # The commits before and after an unfinished update of the files.


class ReturnConflictError(MergeError):
    """A handoff's work does not fit the user's files, of which `paths` conflict."""

    def __init__(self, task: Task, problem: str, remedy: str, paths: Collection[str] = ()) -> None:
        short_id = task.id[:8]
        super().__init__(
            f"{problem}, so your files are unchanged",
            f"{remedy}, or get the work on a branch with "
            f"`peer task fetch {short_id} --branch handoff-{short_id}`",
        )
        self.task_id = task.id
        self.paths = sorted(paths)


@record
class ReturnPlan:
    """The change that taking back a handoff would make.

    Attributes:
        branch: The user's branch and repository.
        step: The task's verified row, and the commits with the files before and after the change.
        diff: Their difference, with the gate's findings.
        conflicts: The files that get conflict markers.
    """

    branch: UserBranch
    step: TaskCommit
    diff: TaskDiff
    conflicts: tuple[str, ...] = ()

    @property
    def directory(self) -> str:
        """The working tree that gets the files."""
        return self.branch.repository.path


@record
class ReturnOutcome(JsonModel):
    """The result of taking back a handoff.

    Attributes:
        task: The handoff's ID.
        directory: The working tree that got the files.
        files: The changed paths, relative to that directory.
        conflicts: Those that have got conflict markers.
        is_complete: Whether the work of the last attempt had arrived.
        session: The open session that gets the new turns, or None.
        resume_command: The command that resumes the session if it has ended, or None.
        omissions: The parts of the agent's turns that the session does not get.
    """

    task: str
    directory: str
    files: tuple[str, ...]
    conflicts: tuple[str, ...]
    is_complete: bool
    session: str | None
    resume_command: str | None
    omissions: tuple[Omission, ...]


def select_handoff(peer: LocalPeer, prefix: str = "") -> Task:
    """Return the handoff with an ID prefix, or else the one of the current working tree.

    If none is open, that is the latest if it was cancelled or taken back.

    Raises:
        NotFoundError: There is no such handoff.
        UsageError: The task is no handoff of the user, or several are open.
        HumanNeededError: The caller is an agent.
    """
    require_user(peer.caller, "take back a handoff")
    if prefix:
        task = peer.home[TaskStore].get(prefix)
        if not (task.origin.is_handoff and task.is_own):
            raise UsageError(
                f"task {task.id[:8]} is not a handoff from this machine", "see `peer task list`"
            )
        return task
    handoffs = peer.home[TaskStore].list_handoffs()
    worktree = find_current_worktree(peer)
    local = [task for task in handoffs if not worktree or task.options.repo == worktree]
    candidates = [task for task in local if task.is_open_handoff]
    candidates = candidates or [
        task for task in local[-1:] if task.origin.taken_back or task.is_cancelled
    ]
    if len(candidates) > 1:
        ids = ", ".join(task.id[:8] for task in candidates)
        raise UsageError(f"several handoffs are open: {ids}", "run `peer handoff back ID`")
    if not candidates:
        raise NotFoundError(
            "no handoff is open here", "name one by its ID, which `peer task list --all` shows"
        )
    return candidates[0]


def is_settled(task: Task) -> bool:
    """Return whether a task is known to produce no further work unless the user acts."""
    actions = {command.action for command in task.pending_commands}
    is_idle = task.state in SETTLED_STATES and not task.is_saving
    return is_idle and actions <= {"tell", "cancel", "merged"}


def request_stop(peer: LocalPeer, task: Task) -> Task:
    """Cancel a handoff that is still active, and return its row."""
    task = peer.home[TaskStore].get(task.id)
    if is_settled(task) or task.is_cancelled:
        return task
    return submit_command(peer, task, "cancel")


def plan_return(peer: LocalPeer, task: Task, *, with_markers: bool = False) -> ReturnPlan:
    """Merge the work that has arrived with the user's files, without changing them.

    Args:
        peer: The local peer.
        task: The handoff.
        with_markers: Whether to keep both sides of conflicting lines, between markers.

    Raises:
        ReturnConflictError: The work conflicts, or the files on which it builds are gone.
        MergeError: It would overwrite an ignored file or change a read-only path.
        SomaError: Its commits are missing or refused.
    """
    task = unpack_received(peer, task)
    branch = open_branch(peer, task)
    start = branch.queue.state.root
    tip = task.latest_commit or start
    if branch.mirror.git.query("merge-base", start, tip) != start:  # A rebase is unfinished.
        start = read_commit(branch.mirror, task, list_shown_commits(task)[0]).parent
    work = TaskCommit(task, start, tip)
    step, conflicts = _merge_work(peer, branch, work, with_markers=with_markers)
    check_paths(branch, [step])
    diff = read_replay_diff(peer, branch.mirror, step)
    return ReturnPlan(branch, step, diff, conflicts)


def open_branch(peer: LocalPeer, task: Task) -> UserBranch:
    """Open the working tree that gets a handoff's files, or raise SomaError."""
    queue = peer.home[MergeQueueStore].get(task.code.queue)
    try:
        branch = UserBranch(peer, queue)
    except StrandedError:
        branch = UserBranch(peer, queue, "HEAD")
    if branch.worktree is None:
        raise ReturnConflictError(
            task,
            f"the handoff's branch {branch.name} is not checked out",
            "switch to it and try again",
        )
    branch.is_uncommitted = True  # Even if the user has committed since, the branch stays.
    return branch


def _merge_work(
    peer: LocalPeer, branch: UserBranch, work: TaskCommit, *, with_markers: bool
) -> tuple[TaskCommit, tuple[str, ...]]:
    """Return the missing work as a commit on the working tree's snapshot, and its conflicts."""
    task, start, tip = work
    mirror = branch.mirror
    taken = task.origin.taken_back
    files = branch.base
    journal = _get_journal_path(peer, task)
    if journal.exists():
        files = restore_torn_files(mirror, files, *journal.read_text("ascii").split())
    if taken and task.latest_commit and taken.directory == branch.repository.path:
        start = taken.commit or start
    elif start != tip and not journal.exists() and branch.has_lost_snapshot():
        raise ReturnConflictError(
            task, "the changes that you handed off are stashed or discarded", "restore them"
        )
    merged = merge_trees(mirror, start, files, tip, attributes_from=branch.head)
    if merged.conflicts:
        problem = f"the work conflicts with your later changes in {format_paths(merged.conflicts)}"
        marked = list_leftover_markers(mirror, files, merged.tree)
        if not set(merged.conflicts).issubset(marked):  # Such as a binary or a deleted file.
            raise ReturnConflictError(task, problem, "undo those changes", merged.conflicts)
        if not with_markers:
            remedy = "add --markers to resolve the conflicts in your files"
            raise ReturnConflictError(task, problem, remedy, merged.conflicts)
        labels = (f"yours/{task.id[:8]}", f"handoff/{task.id[:8]}")
        merged = merge_trees(mirror, start, files, tip, attributes_from=branch.head, labels=labels)
    commit = mirror.git.create_commit(merged.tree, [branch.base], "peer", "Take back a handoff")
    return TaskCommit(task, branch.base, commit), merged.conflicts


def apply_return(peer: LocalPeer, plan: ReturnPlan, paths: Collection[str] = ()) -> Task:
    """Write the files of a confirmed plan, which accepts its evidence, and end the handoff.

    Args:
        peer: The local peer.
        plan: The plan whose diff the user has confirmed.
        paths: The files with findings that the user has accepted.

    Returns:
        The task's new row.

    Raises:
        HumanNeededError: A file needs acceptance, or the caller is an agent.
        MergeError: The user's files have changed since the plan, or cannot be written.
    """
    task = plan.step.task
    with lock_merges(peer, lambda line: None):
        accepted = [item.digest for item in plan.diff.findings if item.path in ("", *paths)]
        with peer.home.transaction():
            record_acceptance(peer, task, accepted)
        if plan.diff.files:
            require_acceptance(peer, [task], [plan.step])
        plan.branch.mirror.keep_commits(
            task.id, *filter(None, [plan.step.commit, task.latest_commit])
        )
        if plan.diff.files:
            _write_files(peer, plan)
        _record_return(peer, plan)
    return peer.home[TaskStore].get(task.id)


def _write_files(peer: LocalPeer, plan: ReturnPlan) -> None:
    branch = plan.branch
    task, old, new = plan.step
    again = f"run `peer handoff back {task.id[:8]}` again"
    # The user may have taken minutes to confirm.
    current = open_branch(peer, task)
    if (current.head, current.worktree) != (branch.head, branch.worktree):
        raise MergeError(f"{branch.name} has just moved, so nothing was changed", again)
    check_paths(branch, [plan.step])
    exclude_changed_programs(plan.directory, branch.mirror.git, old, new)
    try:
        update_working_tree(branch.repository, branch.mirror, old, new, dry_run=True)
    except SomaError as error:
        raise MergeError(
            f"nothing was changed ({error})", f"check your files and {again}"
        ) from error
    journal = _get_journal_path(peer, task)
    intact = old
    was_interrupted = journal.exists()
    if was_interrupted:
        tree = restore_torn_files(branch.mirror, old, *journal.read_text("ascii").split())
        intact = branch.mirror.git.create_commit(tree, [old], "peer", "Uncommitted changes")
        branch.mirror.keep_commits(task.id, intact)
    make_private_folder(str(journal.parent))
    write_private(str(journal), f"{intact} {new}".encode())
    try:
        update_working_tree(branch.repository, branch.mirror, old, new)
    except PartialUpdateError as error:
        raise MergeError(
            f"some files are incomplete ({error})", f"fix that and {again} to complete them"
        ) from error
    except SomaError as error:
        if not was_interrupted:
            journal.unlink()
        raise MergeError(f"nothing was changed ({error})", f"fix that and {again}") from error
    if not plan.conflicts:  # Without the journal, a repeat would nest the markers.
        journal.unlink()


def _record_return(peer: LocalPeer, plan: ReturnPlan) -> None:
    """Note the work as taken, and end the task unless more work has arrived or still can."""
    planned = plan.step.task
    taken = TakenWork(planned.latest_commit, planned.attempt, plan.directory)
    sessions = peer.home[AgentSessionStore]
    _get_journal_path(peer, planned).unlink(missing_ok=True)
    with peer.home.transaction():
        task = peer.home[TaskStore].get(planned.id)
        if task.origin.taken_back != taken:
            peer.home[TaskStore].update(task.row_id, origin=replace(task.origin, taken_back=taken))
            if (source := task.origin.source_session) and sessions.get(source.id):
                peer.home[SessionTaskStore].add_task(task.id, source.id, 0)
        is_complete = is_settled(task) and task.latest_commit == taken.commit
        is_complete = is_complete and task.pending_action != "cancel"
        if is_complete and task.state != "done" and is_allowed(task, "cancelled"):
            stage_command(peer, task, "cancel")
    if is_complete and task.state == "done":
        record_merge(peer, plan.branch, [task], plan.branch.head)
    else:
        sync_tasks(peer, [task])


def _get_journal_path(peer: LocalPeer, task: Task) -> Path:
    return Path(get_task_dir(peer, task.id), _JOURNAL)
