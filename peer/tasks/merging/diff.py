"""Read the change of tasks, file by file, from the peer's private git repository (its mirror).

A change is made of the same commits that `peer task merge` replays, each compared with its parent.
Git runs there without the user's configuration, external diff programs or text conversion, and
ignores the attributes that the task committed, so a result cannot run a program or hide a file.

Paths and patches are untrusted. They are valid Unicode but may contain control characters, which
the caller must escape for its medium.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import islice

from peer.core.local_peer import LocalPeer
from peer.core.text import JsonModel
from peer.git.command import Git, GitError, split_paths
from peer.git.merge_trees import merge_trees
from peer.git.mirror import TaskMirror
from peer.storage.tasks.rows import Task
from peer.tasks.merging.commit_message import CommitMessage
from peer.tasks.merging.unmerged import (
    ReplayConflictError,
    TaskCommit,
    group_by_branch,
    read_commit,
)
from peer.tasks.policy.user_review import list_shown_commits, record_diff
from peer.tasks.transfer.artifacts import unpack_received
from peer.tasks.workspace.repositories import open_mirror
from soma_protocol.errors import NotFoundError, UsageError
from soma_protocol.records import record, replace

MAX_DIFF_BYTES = 4 << 20  # For the patches of all files together, and for the list of files.
_DIFF_COMMAND = (
    *("-c", "core.bigFileThreshold=1m"),  # Git treats larger files as binary.
    *("diff-tree", "-r", "--find-renames", "--no-ext-diff", "--no-textconv", "--no-color"),
)
_Range = tuple[str, str]  # A commit, and the commit or tree to compare with it.
_STATUSES = {"A": "added", "D": "deleted", "R": "renamed"}
_MODE_NAMES = {"100644": "file", "100755": "executable", "120000": "symbolic link"}
_ABSENT_MODE = "000000"
_RECENT_COMMITS = 100  # The history that is searched for the deletion of an added file.
# Matches the files that can influence the result of a check.
_AFFECTS_CHECK = re.compile(
    r"(^|/)(\.github|\.gitlab|\.circleci|\.ci|tests?|spec|__tests__)/"
    r"|(^|/)(test|conftest|(GNU)?makefile|justfile|dockerfile|jenkinsfile|\.gitlab-ci|CMakeLists"
    r"|\.peer\.toml"
    r"|package(-lock)?\.json|pyproject|setup\.|tox\.|noxfile|pytest\.|Cargo\.|build\.|go\.mod|pom\."
    r"|meson\.build|jest\.|vitest\.|tsconfig)[^/]*$"
    r"|[._-](test|spec)s?\.\w+$|\.mk$",
    re.IGNORECASE,
).search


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
        is_binary: Whether the file is binary or larger than 1 MiB, so that it has no patch.
        affects_check: Whether it is a test, a build file or a file that the check command names.
        patch: The hunks in unified format, without file headers.
        is_omitted: Whether the patch was left out because the whole change is too large.
        is_restored: Whether the file is added again after a recent commit deleted it.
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
    is_restored: bool = False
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
    """

    tasks: tuple[str, ...]
    base: str | None
    commit: str | None
    files: tuple[FileDiff, ...]
    messages: tuple[CommitMessage, ...] = ()


def affects_check(path: str, check_command: str) -> bool:
    """Return whether a file is a test, a build file or a file that a check command names."""
    command_tokens = re.findall(r"[\w.-]+", check_command)
    return bool(_AFFECTS_CHECK(path)) or path.rpartition("/")[2] in command_tokens


def read_task_diff(
    peer: LocalPeer, task: Task, *, with_patches: bool = True, is_review: bool = False
) -> TaskDiff:
    """Return the change of a task: its landed commits, and any work that has not landed yet.

    If `is_review` is true, a later merge accepts only this change.

    Raises:
        NotFoundError: The task has no repository or has not started.
        SomaError: Git failed, or even the list of changed files is too large.
    """
    short_id = task.id[:8]
    if task.code.queue is None:
        raise NotFoundError(
            f"task {short_id} has no repository; see its result with `peer task show {short_id}`"
        )
    task = unpack_received(peer, task)
    code = task.code
    hashes = list_shown_commits(task)
    if not hashes and not task.attempt:
        raise NotFoundError(f"task {short_id} has no commits yet; try again after it has run")
    mirror = open_mirror(peer, peer.home.merge_queues.get(code.queue))
    commits = [read_commit(mirror, task, commit) for commit in hashes]
    files = _read_files(peer, mirror, commits, _list_ranges(peer, mirror, commits), with_patches)
    if is_review:
        record_diff(peer, [task], is_combined=False)
    return _build_diff([task], commits, files)


def read_unmerged_diff(
    peer: LocalPeer, tasks: Sequence[Task], *, is_review: bool = False
) -> TaskDiff:
    """Return the combined change of those commits of some tasks that the user's branches lack.

    Unless they conflict, this is exactly what merging them would change. If `is_review` is true, a
    later merge accepts only this change.

    Raises:
        SomaError: A repository is unusable, or even the list of changed files is too large.
    """
    commits = []
    files = []
    for group in group_by_branch(peer, [task for task in tasks if task.code.landed]):
        branch = group[0][0]
        missing = [step for view, members in group for step in view.list_missing_commits(members)]
        try:
            ranges = [(branch.base, last.commit) for last in branch.replay_commits(missing)[-1:]]
        except (ReplayConflictError, UsageError):  # The working tree may be in a git merge.
            ranges = _list_ranges(peer, branch.mirror, missing)
        commits += missing
        files += _read_files(peer, branch.mirror, missing, ranges, with_patches=True)
    if is_review:
        record_diff(peer, tasks, is_combined=True)
    return _build_diff([commit.task for commit in commits], commits, files)


def read_commit_patch(mirror: TaskMirror, commit: str) -> str:
    """Return a commit's change as a list of files and a unified diff, which may be cut off.

    Raises:
        SomaError: Git failed.
    """
    command = (*_DIFF_COMMAND, "--numstat", "--patch", f"{commit}^", commit)
    output = mirror.git.run_bounded(*command, max_bytes=MAX_DIFF_BYTES)
    if output.error and len(output.stdout) <= MAX_DIFF_BYTES:
        raise GitError(f"cannot read the changes: {output.error}")
    ending = "\n… the diff is too large, and was cut off here\n" if output.error else ""
    return _decode(output.stdout) + ending


def _build_diff(
    tasks: Sequence[Task], commits: Sequence[TaskCommit], files: Sequence[FileDiff]
) -> TaskDiff:
    return TaskDiff(
        tasks=tuple(dict.fromkeys(task.id for task in tasks)),
        base=commits[0].parent if commits else None,
        commit=commits[-1].commit if commits else None,
        files=tuple(files),
    )


def _list_ranges(
    peer: LocalPeer, mirror: TaskMirror, commits: Sequence[TaskCommit]
) -> list[_Range]:
    """Combine the changes of some commits as far as possible, leaving out any between them."""
    if not commits:
        return []
    if len(commits) > 1 and any(step.task.coordinator for step in commits):
        return _list_untrusted_ranges(peer, mirror, commits)
    ranges = [(commits[0].parent, commits[0].commit)]
    for _, parent, commit in commits[1:]:
        base, tip = ranges[-1]
        if tip == parent:
            ranges[-1] = (base, commit)
        elif (merged := merge_trees(mirror, parent, tip, commit)).conflicts:
            ranges.append((parent, commit))
        else:
            ranges[-1] = (base, mirror.git.create_commit(merged.tree, [tip], peer.address, "Diff"))
    return ranges


def _list_untrusted_ranges(
    peer: LocalPeer, mirror: TaskMirror, commits: Sequence[TaskCommit]
) -> list[_Range]:
    """Combine another coordinator's commits only if they start from the user's files (MORN-5).

    On a parent of that coordinator's choice, two changes can cancel out that would not do so on
    the user's branch.
    """
    separate = [(step.parent, step.commit) for step in commits]
    origin = peer.home.merge_queues.find_submitted_state(commits[0].task.code.queue)
    if origin is None or not mirror.git.resolve_commit(origin.root):
        return separate
    tip = origin.root
    for parent, commit in separate:
        paths = set(mirror.list_changed_files(parent, commit))
        merged = merge_trees(mirror, parent, tip, commit)
        if merged.conflicts or paths.intersection(mirror.list_changed_files(tip, parent)):
            return separate
        tip = merged.tree
    return [(origin.root, tip)]


def _read_files(
    peer: LocalPeer,
    mirror: TaskMirror,
    commits: Sequence[TaskCommit],
    ranges: Sequence[_Range],
    with_patches: bool,
) -> list[FileDiff]:
    """Return the files that change in the ranges into which some commits were combined."""
    if not ranges:
        return []
    checks = {commit.task.options.check for commit in commits}
    checks.add(peer.home.merge_queues.get(commits[0].task.code.queue).state.config.check)
    return [
        file
        for base, tip in ranges
        for file in _compare_commits(mirror.git, base, tip, " ".join(checks), with_patches)
    ]


def _compare_commits(
    git: Git, base: str, tip: str, check_command: str, with_patches: bool
) -> list[FileDiff]:
    command = (*_DIFF_COMMAND, base, tip)
    listing = git.run_bounded(*command, "-z", "--raw", "--numstat", max_bytes=MAX_DIFF_BYTES)
    if listing.error:
        raise GitError(f"cannot list the changed files: {listing.error}")
    entries = list(_parse_listing(_decode(listing.stdout), check_command))
    has_new_files = any(file.status == "added" for file, _ in entries)
    deleted = _list_recently_deleted(git, base) if has_new_files else set()
    sections = iter(_read_sections(git, command) if with_patches else ())
    files = []
    for file, section_count in entries:
        parts = list(islice(sections, section_count))
        is_omitted = with_patches and len(parts) < section_count
        is_restored = file.status == "added" and file.path in deleted
        files.append(
            replace(file, patch="".join(parts), is_omitted=is_omitted, is_restored=is_restored)
        )
    return files


def _list_recently_deleted(git: Git, commit: str) -> set[str]:
    """Return the paths that the latest commits deleted.

    A conflict between a change and a deletion leaves no markers, so an agent can overlook it.
    """
    history = git.run("rev-list", f"--max-count={_RECENT_COMMITS}", commit, "--")
    options = ("-r", "-z", "--name-only", "--no-renames", "--no-commit-id", "--diff-filter=D")
    return set(split_paths(git.run("diff-tree", "--stdin", *options, stdin=f"{history}\n")))


def _read_sections(git: Git, command: Sequence[str]) -> list[str]:
    output = git.run_bounded(*command, "--patch", max_bytes=MAX_DIFF_BYTES)
    if output.error and len(output.stdout) <= MAX_DIFF_BYTES:
        raise GitError(f"cannot read the changes: {output.error}")
    sections = _split_sections(_decode(output.stdout))
    return sections[:-1] if output.error else sections  # The last one was cut off.


def _decode(data: bytes) -> str:
    return data.decode(errors="backslashreplace")


def _parse_listing(listing: str, check_command: str) -> Iterator[tuple[FileDiff, int]]:
    """Parse the output of `-z --raw --numstat`: all raw records, then all line counts.

    Yields:
        Each file, and its number of sections in a patch. A file that became a link, or the reverse,
        has two.
    """
    fields = iter(listing.split("\0")[:-1])
    records = []
    line_counts = []
    for field in fields:
        if field.startswith(":"):
            old_mode, new_mode, *object_ids, status = field[1:].split()
            blobs = [blob if blob.strip("0") else "" for blob in object_ids]
            old_path = next(fields)
            path = next(fields) if status.startswith("R") else old_path
            new_type = _describe_new_type(old_mode, new_mode)
            records.append((status[0], old_path, path, new_type, blobs))
        else:
            added, removed, path = field.split("\t", 2)
            line_counts.append((added, removed))
            if not path:  # The two paths of a rename follow.
                next(fields)
                next(fields)
    for (status, old_path, path, new_type, blobs), (added, removed) in zip(
        records, line_counts, strict=True
    ):
        file = FileDiff(
            path=path,
            old_path=old_path,
            status=_STATUSES.get(status, "modified"),
            new_type=new_type,
            added=0 if added == "-" else int(added),
            removed=0 if removed == "-" else int(removed),
            is_binary=added == "-",
            affects_check=any(affects_check(name, check_command) for name in {path, old_path}),
            old_blob=blobs[0],
            new_blob=blobs[1],
        )
        yield file, 2 if status == "T" else 1


def _describe_new_type(old_mode: str, new_mode: str) -> str | None:
    if new_mode in (old_mode, _ABSENT_MODE) or (old_mode, new_mode) == (_ABSENT_MODE, "100644"):
        return None
    return _MODE_NAMES.get(new_mode, "submodule")


def _split_sections(output: str) -> list[str]:
    """Return the hunks of each `diff --git` section in a patch.

    Content cannot imitate a header, because git prefixes every line of it and quotes newlines in
    paths. Headers do not identify files, since two renames can have the same one.
    """
    sections = f"\n{output}".removesuffix("\n").split("\ndiff --git ")[1:]
    hunks = (section.partition("\n@@ ")[2] for section in sections)
    return [f"@@ {text}\n" if text else "" for text in hunks]
