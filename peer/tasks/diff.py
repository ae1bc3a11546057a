"""Read a task's change, file by file, from the peer's private git repository (its mirror).

The change is the difference between the commit at which the task started and its latest commit.
Git runs there without the user's configuration, external diff programs or text conversion, and
ignores the attributes that the task committed, so a result cannot run a program or hide a file.

Paths and patches are untrusted. They are valid Unicode but may contain control characters, which
the caller must escape for its medium.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice

from peer.core.context import Context
from peer.core.text import JsonModel
from peer.storage.tasks import Task
from peer.tasks.git import GitError
from peer.tasks.mirror import Mirror
from peer.tasks.paths import get_task_dir
from peer.tasks.task_branch import load_state
from soma_protocol.errors import NotFoundError
from soma_protocol.records import record, replace

MAX_DIFF_BYTES = 4 << 20  # For the patches of all files together, and for the list of files.
_DIFF_COMMAND = (
    *("-c", "core.bigFileThreshold=1m"),  # Git treats larger files as binary.
    *("diff-tree", "-r", "--find-renames", "--no-ext-diff", "--no-textconv", "--no-color"),
)
_STATUSES = {"A": "added", "D": "deleted", "R": "renamed"}
_MODE_NAMES = {"100644": "file", "100755": "executable", "120000": "symbolic link"}
_ABSENT_MODE = "000000"
# Matches the files that can influence the result of a check.
_AFFECTS_CHECK = re.compile(
    r"(^|/)(\.github|\.gitlab|\.circleci|\.ci|tests?|spec|__tests__)/"
    r"|(^|/)(test|conftest|(GNU)?makefile|justfile|dockerfile|jenkinsfile|\.gitlab-ci|CMakeLists"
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


@record
class TaskDiff(JsonModel):
    """The change that a task has made to its repository.

    Attributes:
        task: The task's ID.
        base: The commit at which the task started.
        commit: The task's latest commit.
        files: The changed files.
    """

    task: str
    base: str
    commit: str
    files: tuple[FileDiff, ...]


def affects_check(path: str, check_command: str) -> bool:
    """Return whether a file is a test, a build file or a file that a check command names."""
    command_tokens = re.findall(r"[\w.-]+", check_command)
    return bool(_AFFECTS_CHECK(path)) or path.rpartition("/")[2] in command_tokens


def read_task_diff(peer: Context, task: Task) -> TaskDiff:
    """Return the committed change of a task.

    Raises:
        NotFoundError: The task has no repository or has not started.
        SomaError: Git failed, or even the list of changed files is too large.
    """
    if not task.options.repo:
        raise NotFoundError(
            f"task {task.id[:8]} has no repository; see its result with `peer task show "
            f"{task.id[:8]}`"
        )
    state = load_state(get_task_dir(peer, task.id))
    if state is None:
        raise NotFoundError(f"task {task.id[:8]} has no commits yet; try again after it has run")
    assert peer.folder is not None
    git = Mirror(peer.folder, state.mirror).git
    command = (*_DIFF_COMMAND, state.base, state.tip)
    listing = git.run_bounded(*command, "-z", "--raw", "--numstat", max_bytes=MAX_DIFF_BYTES)
    if listing.error:
        raise GitError(f"cannot list the changes of task {task.id[:8]}: {listing.error}")
    output = git.run_bounded(*command, "--patch", max_bytes=MAX_DIFF_BYTES)
    if output.error and len(output.stdout) <= MAX_DIFF_BYTES:
        raise GitError(f"cannot read the changes of task {task.id[:8]}: {output.error}")
    sections = _split_sections(_decode(output.stdout))
    remaining = iter(sections[:-1] if output.error else sections)  # The last one was cut off.
    files = []
    for file, section_count in _parse_listing(_decode(listing.stdout), task.options.check):
        parts = list(islice(remaining, section_count))
        files.append(replace(file, patch="".join(parts), is_omitted=len(parts) < section_count))
    return TaskDiff(task.id, state.base, state.tip, tuple(files))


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
            old_mode, new_mode, _, _, status = field[1:].split()
            old_path = next(fields)
            path = next(fields) if status.startswith("R") else old_path
            records.append((status[0], old_path, path, _describe_new_type(old_mode, new_mode)))
        else:
            added, removed, path = field.split("\t", 2)
            line_counts.append((added, removed))
            if not path:  # The two paths of a rename follow.
                next(fields)
                next(fields)
    for (status, old_path, path, new_type), (added, removed) in zip(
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
