"""Read the change of tasks, file by file, from the peer's private git repository (its mirror).

A change is made of the same commits that `peer task merge` replays, each compared with its parent.
Git runs there without the user's configuration, external diff programs or text conversion, and
ignores the attributes that the task committed, so a result cannot run a program or hide a file.

Paths and patches are untrusted. They are valid Unicode but may contain control characters, which
the caller must escape for its medium.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from urllib.parse import unquote

from peer.coding.code.git.patches import (
    ABSENT_MODE,
    FilePatch,
    escape_bytes,
    list_files,
    read_patches,
    read_whole_patch,
)
from peer.coding.code.merging.commit_message import CommitMessage
from peer.coding.code.merging.errors import QueueFailure, collect_failure
from peer.coding.code.merging.gate import list_findings
from peer.coding.code.merging.ranges import Range, list_ranges
from peer.coding.code.merging.unmerged import (
    ReplayConflictError,
    TaskCommit,
    describe_target,
    group_by_branch,
    list_tasks_elsewhere,
    read_commit,
)
from peer.coding.code.verification.check_inputs import InputChanges
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.trees import Tree
from peer.coding.tasks.lifecycle.evidence import (
    Evidence,
    derive_evidence,
    list_check_omissions,
)
from peer.coding.tasks.lifecycle.merge_records import recall_landing
from peer.coding.tasks.policy.acceptance import Finding, record_shown
from peer.coding.tasks.policy.user_review import list_shown_commits, record_diff
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.transfer.artifacts import unpack_received
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import record, replace

_STATUSES = {"A": "added", "D": "deleted", "R": "renamed"}
_MODE_NAMES = {"100644": "file", "100755": "executable", "120000": "symbolic link"}


@record
class FileDiff(JsonModel):
    """The change of one file.

    Attributes:
        path: The file's path; for a deleted file, its former path.
        old_path: The path before a rename, otherwise the same as `path`.
        status: `added`, `deleted`, `renamed` or `modified`.
        new_type: `file`, `executable`, `symbolic link` or `submodule` if the file's type changed or
            a new file is not a plain one, otherwise None.
        added: The number of added lines.
        removed: The number of removed lines.
        is_binary: Whether the file is binary or larger than 16 MiB, so that it has no patch.
        affects_check: Whether it is a test, or a setting or script of the check.
        patch: The hunks in unified format, without file headers.
        is_omitted: Whether the patch was left out for its size; see `read_file_diff`.
        old_blob: The ID of the git object before the change, or "" if the file is new.
        new_blob: The ID of the git object after the change, or "" if the file is deleted.
    """

    path: str
    old_path: str
    status: str
    new_type: str | None
    added: int
    removed: int
    is_binary: bool
    affects_check: bool
    patch: str = ""
    is_omitted: bool = False
    old_blob: str = ""
    new_blob: str = ""


@record
class TaskDiff(JsonModel):
    """The change that one or several tasks have made.

    Attributes:
        tasks: The tasks' IDs.
        base: The commit on which the first change was made, or None if there is no change.
        commit: The commit of the last change, or None.
        files: The changed files. A file is listed twice if its changes cannot be combined.
        messages: The messages of the commits that a merge would create.
        evidence: The evidence of each task that has a result, by ID.
        findings: The gate's findings in the tasks, accepted or not.
        failures: The tasks whose change cannot be shown, by branch.
        omissions: The changed parts and the CI steps that the checks left out.
    """

    tasks: tuple[str, ...]
    base: str | None
    commit: str | None
    files: tuple[FileDiff, ...]
    evidence: dict[str, Evidence]
    findings: tuple[Finding, ...]
    messages: tuple[CommitMessage, ...] = ()
    failures: tuple[QueueFailure, ...] = ()
    omissions: tuple[Omission, ...] = ()


def read_task_diff(
    peer: LocalPeer, task: Task, *, with_patches: bool = True, is_review: bool = False
) -> TaskDiff:
    """Return the change of a task: its landed commits, and any work that has not landed yet.

    If `is_review` is true, a later merge accepts only this change.

    Raises:
        NotFoundError: The task has no repository or has not started.
        SomaError: Git failed, or even the list of changed files is too large.
    """
    task, mirror, commits = _open_commits(peer, task)
    read = read_patches if with_patches else list_files
    files = _read_files(peer, mirror, commits, list_ranges(peer, mirror, commits), read)
    diff = _build_diff([task], commits, files, list_findings(peer, [task]))
    if is_review:
        record_diff(peer, [task], is_combined=False)
        record_shown(peer, diff.evidence, diff.findings)
    return diff


def read_file_diff(peer: LocalPeer, task: Task, path: str) -> TaskDiff:
    """Return each commit's change of one file, even a large one, without any findings.

    Raises:
        NotFoundError: The task has no repository or has not started.
    """
    task, mirror, commits = _open_commits(peer, task)
    ranges = [(step.parent, step.commit) for step in commits]
    for name in dict.fromkeys((path, unquote(path))):
        if files := _read_files(
            peer, mirror, commits, ranges, partial(read_whole_patch, path=name)
        ):
            break
    return _build_diff([task], commits, files, ())


def _open_commits(peer: LocalPeer, task: Task) -> tuple[Task, TaskMirror, list[TaskCommit]]:
    """Return a task's verified row, its mirror and the commits of its diff."""
    short_id = task.id[:8]
    if task.code.queue is None:
        raise NotFoundError(
            f"task {short_id} has no repository; see its result with `peer task show {short_id}`"
        )
    task = recall_landing(unpack_received(peer, task))
    code = task.code
    hashes = list_shown_commits(task)
    if not hashes and not task.attempt:
        raise NotFoundError(f"task {short_id} has no commits yet; try again after it has run")
    mirror = open_mirror(peer, peer.home[MergeQueueStore].get(code.queue))
    commits = [read_commit(mirror, task, commit) for commit in hashes]
    return task, mirror, commits


def read_unmerged_diff(
    peer: LocalPeer, tasks: Sequence[Task], *, into: str = "", is_review: bool = False
) -> TaskDiff:
    """Return the combined change of those commits of some tasks that the user's branches lack.

    Unless they conflict, this is exactly what merging them would change. If `is_review` is true, a
    later merge accepts only this change. A branch that cannot be read is listed in `failures`.
    """
    commits = []
    files = []
    findings: list[Finding] = []
    failures: list[QueueFailure] = []
    landed = [task for task in tasks if task.code.landed]
    for group in group_by_branch(peer, landed, into, failures):
        branch = group[0][0]
        members = [task for _, queued in group for task in queued]
        with collect_failure(failures, members, describe_target(peer, members[0], branch.name)):
            missing = [step for view, queued in group for step in view.list_missing_commits(queued)]
            try:
                replayed = branch.replay_commits(missing)
                ranges = [(branch.base, last.commit) for last in replayed[-1:]]
            except ReplayConflictError, UsageError:  # The working tree may be in a git merge.
                ranges = list_ranges(peer, branch.mirror, missing)
            findings += list_findings(peer, list(dict.fromkeys(step.task for step in missing)))
            combined = _read_files(peer, branch.mirror, missing, ranges, read_patches)
            omitted = {file.path for file in combined if file.is_omitted and file.new_blob}
            if omitted - {finding.path for finding in findings if finding.reason == "too_large"}:
                # The changes are too large only together, so the gate would not hold them back.
                ranges = [(step.parent, step.commit) for step in missing]
                combined = _read_files(peer, branch.mirror, missing, ranges, read_patches)
            files += combined
            commits += missing
    diff = _build_diff([commit.task for commit in commits], commits, files, findings)
    if is_review:
        unseen_ids = {task_id for failure in failures for task_id in failure.tasks}
        seen = [task for task in tasks if task.id not in unseen_ids]
        elsewhere = [task.id for task in list_tasks_elsewhere(peer)]
        record_diff(peer, seen, is_combined=True, elsewhere=elsewhere)
        record_shown(peer, diff.evidence, diff.findings)
    return replace(diff, failures=tuple(failures))


def read_replay_diff(peer: LocalPeer, mirror: TaskMirror, step: TaskCommit) -> TaskDiff:
    """Return the change that a task's replayed work makes, with the task's findings."""
    files = _read_files(peer, mirror, [step], [(step.parent, step.commit)], read_patches)
    return _build_diff([step.task], [step], files, list_findings(peer, [step.task]))


def read_commit_patch(mirror: TaskMirror, commit: str) -> str:
    """Return a commit's change for an agent: a list of files, then the patches, shortest first.

    Raises:
        SomaError: Git failed.
    """
    listing = []
    sections = []
    for file in read_patches(mirror.git, f"{commit}^", commit):
        old_path, path = (name.replace("\n", "\\n") for name in (file.old_path, file.path))
        remark = " (binary or too large; not shown)" if file.is_binary or file.is_omitted else ""
        listing.append(f"{file.added}\t{file.removed}\t{path}{remark}\n")
        header = f"diff --git a/{old_path} b/{path}\n"
        if file.old_mode != file.new_mode:
            header += f"old mode {file.old_mode}\nnew mode {file.new_mode}\n"
        header += f"--- a/{old_path}\n" if file.old_blob else "--- /dev/null\n"
        header += f"+++ b/{path}\n" if file.new_blob else "+++ /dev/null\n"
        sections.append(header + file.patch)
    return escape_bytes("".join([*listing, "\n", *sorted(sections, key=len)])) if listing else ""


def _build_diff(
    tasks: Sequence[Task],
    commits: Sequence[TaskCommit],
    files: Sequence[FileDiff],
    findings: Sequence[Finding],
) -> TaskDiff:
    return TaskDiff(
        tasks=tuple(dict.fromkeys(task.id for task in tasks)),
        base=commits[0].parent if commits else None,
        commit=commits[-1].commit if commits else None,
        files=tuple(files),
        evidence={task.id: evidence for task in tasks if (evidence := derive_evidence(task))},
        findings=tuple(findings),
        omissions=list_check_omissions(tasks),
    )


def _read_files(
    peer: LocalPeer,
    mirror: TaskMirror,
    commits: Sequence[TaskCommit],
    ranges: Sequence[Range],
    read: Callable[[Git, str, str], list[FilePatch]],
) -> list[FileDiff]:
    """Return the files that change in the ranges into which some commits were combined."""
    if not ranges:
        return []
    checks = {commit.task.options.check for commit in commits}
    checks.add(peer.home[MergeQueueStore].get(commits[0].task.code.queue).state.config.check)
    files = []
    for base, tip in ranges:
        changes = read(mirror.git, base, tip)
        inputs = InputChanges(Tree(mirror.git, base), Tree(mirror.git, tip), "\n".join(checks))
        files += [_describe_file(change, inputs) for change in changes]
    return files


def _describe_file(file: FilePatch, inputs: InputChanges) -> FileDiff:
    return FileDiff(
        path=escape_bytes(file.path),
        old_path=escape_bytes(file.old_path),
        status=_STATUSES.get(file.status, "modified"),
        new_type=_describe_new_type(file.old_mode, file.new_mode),
        added=file.added,
        removed=file.removed,
        is_binary=file.is_binary,
        affects_check=any(map(inputs.affects_check, {file.path, file.old_path})),
        patch=escape_bytes(file.patch),
        is_omitted=file.is_omitted,
        old_blob=file.old_blob,
        new_blob=file.new_blob,
    )


def _describe_new_type(old_mode: str, new_mode: str) -> str | None:
    if new_mode in (old_mode, ABSENT_MODE) or (old_mode, new_mode) == (ABSENT_MODE, "100644"):
        return None
    return _MODE_NAMES.get(new_mode, "submodule")
