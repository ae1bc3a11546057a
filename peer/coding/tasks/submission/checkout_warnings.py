"""Predict what works in the user's checkout but not in a task's, which is a clone of one commit.

Nothing that the repository names is run: git only lists paths. Submodules and LFS files are looked
up as they will be for the task, by `locate_content`.
The submitter is also told which parts of `.peer.toml` will not take effect.
"""

from __future__ import annotations

import os
import posixpath
from contextlib import suppress

from peer.coding.tasks.git.command import Git, GitError, join_paths, split_paths
from peer.coding.tasks.git.external_content import (
    MAX_LFS_BYTES,
    MAX_SENT_BYTES,
    LocalContent,
    locate_content,
    select_sent_content,
)
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.user_repository import UserRepository, read_status
from peer.coding.tasks.lifecycle.baselines import DRAFT_HINT
from peer.coding.tasks.repository.config_rules import CONFIG_FILE
from peer.coding.tasks.repository.detection import list_omissions
from peer.coding.tasks.repository.repo_config import read_repository_config
from peer.coding.tasks.storage.options import TaskOptions
from peer.engines.omissions import format_omissions
from peer.home.text import truncate
from soma_protocol.errors import SomaError, UsageError

_MAX_OMISSION_CHARS = 400
_MISSING_SUBMODULES = (
    "these submodules are empty in the task's checkout, because this machine lacks their commits"
    " (`git submodule update --init --recursive` fetches them)"
)
_MISSING_LFS_FILES = (
    "these Git LFS files are only pointers in the task's checkout, because this machine lacks their"
    f" content (`git lfs pull` fetches it) or they exceed {MAX_LFS_BYTES >> 30} GiB in all"
)
_EDITED_SUBMODULES = "the task does not see your uncommitted changes in these submodules"
_UNSENT_CONTENT = (
    f"these submodules and Git LFS files are beyond the {MAX_SENT_BYTES >> 20} MiB that can"
    " safely be sent, so a task on another peer may lack them or fail to start"
)
_NESTED_REPOSITORIES = "nested repositories are missing from the task's checkout"
_UNCOMMITTED_ATTRIBUTES = (
    "other peers cannot see uncommitted git filters, so new files that they cover would pass"
    " through the shared folder unfiltered; commit these first"
)
_ENCRYPTED_FILES = "git-crypt files are encrypted and read-only in the task's checkout"
_UNFILTERED_FILES = "files with a git filter are unfiltered and read-only in the task's checkout"
# A problem does not arise if the repository's setup contains this command.
_FETCH_COMMANDS = {
    _MISSING_SUBMODULES: "submodule update",
    _MISSING_LFS_FILES: "lfs pull",
}

_Problem = tuple[str, str]  # A description, and a path to which it applies.


def list_checkout_warnings(
    repository: UserRepository, *, is_remote: bool, start: str = ""
) -> list[str]:
    """Return one warning for each part of the user's checkout that a task cannot use.

    Args:
        repository: The user's repository.
        is_remote: Whether the task is for another peer.
        start: The commit at which the task starts, if that is not HEAD.

    Returns:
        Lines that are safe to print. There are none if the directory is not in a working tree.
    """
    try:
        top, git = _open_top(repository)
        commit = start or repository.head
        config = read_repository_config(git, commit)
        content = locate_content(git, repository.git_directory, commit, top)
        problems = _find_local_gaps(content, top)
        if is_remote:
            problems += _find_remote_gaps(content)
        problems += [(_NESTED_REPOSITORIES, path) for path in _list_nested(repository)]
        problems += _find_filtered_files(git)
    except SomaError:
        return []  # Submitting the task reports an unusable repository.
    paths_by_problem: dict[str, set[str]] = {}
    for problem, path in problems:
        fetch_command = _FETCH_COMMANDS.get(problem)
        if fetch_command is None or fetch_command not in config.setup:
            paths_by_problem.setdefault(problem, set()).add(path)
    return [f"{problem}: {format_paths(paths)}" for problem, paths in paths_by_problem.items()]


def list_local_only_paths(repository: str, *, send_copies: bool) -> list[str]:
    """Return the submodules, LFS files and copied files that a task gets only on this machine.

    Args:
        repository: A directory in the user's repository.
        send_copies: Whether the files that `.peer.toml` copies may go to other peers.
    """
    try:
        user = UserRepository(repository)
        top, git = _open_top(user)
        config = read_repository_config(git, user.head)
        gaps = _find_remote_gaps(locate_content(git, user.git_directory, user.head, top))
    except SomaError:
        return []  # Submitting the task reports an unusable repository.
    copies = () if send_copies else config.copy
    return [path for _, path in gaps] + [
        path for path in copies if os.path.lexists(os.path.join(top, path))
    ]


def _open_top(repository: UserRepository) -> tuple[str, Git]:
    """Return the top of a repository's working tree and a runner there, or raise UsageError."""
    if repository.working_tree is None:
        raise UsageError(f"{repository.path} has no working tree")
    return repository.working_tree, repository.open_top()


def _find_local_gaps(content: LocalContent, top: str) -> list[_Problem]:
    """Return the content of submodules and LFS files that every checkout will lack."""
    problems = _list_missing_content(content)
    for path, _ in content.walk():
        directory = os.path.join(top, path)
        if path and os.path.exists(os.path.join(directory, ".git")):
            submodule = Git.with_user_config(directory)
            filtered = _find_filtered_files(submodule)
            problems += [(problem, f"{path}/{name}") for problem, name in filtered]
            # Git cannot compare a filtered file without running its filter.
            if read_status(submodule, ":(attr:!filter)"):
                problems.append((_EDITED_SUBMODULES, path))
    return problems


def _find_remote_gaps(content: LocalContent) -> list[_Problem]:
    """Return the content and the filter rules that this machine has, but does not send."""
    unsent = set(_list_missing_content(select_sent_content(content)))
    unsent.difference_update(_list_missing_content(content))
    attribute_files = read_status(content.git, ":(glob,attr:!filter)**/.gitattributes")
    return [
        *((_UNSENT_CONTENT, path) for _, path in sorted(unsent)),
        *((_UNCOMMITTED_ATTRIBUTES, path) for path in attribute_files),
    ]


def _list_missing_content(content: LocalContent) -> list[_Problem]:
    return [
        (problem, posixpath.join(prefix, path))
        for prefix, nested in content.walk()
        for problem, paths in (
            (_MISSING_SUBMODULES, nested.missing_submodules),
            (_MISSING_LFS_FILES, nested.missing_lfs_files),
        )
        for path in paths
    ]


def _list_nested(repository: UserRepository) -> list[str]:
    """Return the untracked repositories, which are the only directories that git lists here."""
    paths = [path for path, state in repository.status.items() if state == "??"]
    return [path.removesuffix("/") for path in paths if path.endswith("/")]


def _find_filtered_files(git: Git) -> list[_Problem]:
    """Return the tracked files whose git filter has no replacement in a task's checkout."""
    without_filter = (":(exclude,attr:!filter)", ":(exclude,attr:-filter)")
    paths = split_paths(git.run("ls-files", "-z", "--", *without_filter))
    if not paths:
        return []
    attributes = git.run("check-attr", "-z", "--stdin", "filter", stdin=join_paths(paths))
    return [
        (_ENCRYPTED_FILES if name.startswith("git-crypt") else _UNFILTERED_FILES, path)
        for path, name in zip(paths, split_paths(attributes)[2::3], strict=True)
        if name != "lfs"
    ]


def list_config_warnings(
    repository: UserRepository, options: TaskOptions, start: str = ""
) -> list[str]:
    """Return warnings about an uncommitted `.peer.toml`, and about files that are not copied.

    Raises:
        UsageError: The file is invalid in `start`, the commit at which the task starts, or HEAD.
    """
    try:
        top, git = _open_top(repository)
        status = repository.status.get(CONFIG_FILE)
    except GitError, UsageError:
        return []  # Submitting the task reports an unusable repository.
    head = start or repository.head
    try:
        config = read_repository_config(git, head)
    except UsageError as error:
        if options.pull_request:
            raise UsageError(f"{error} (on the remote's branch; push a correction)") from error
        if status:
            raise UsageError(f"{error} (in your last commit; commit your correction)") from error
        raise
    warnings = []
    if options.pull_request and config.copy:
        warnings.append(
            f"work on an issue or on review feedback gets no `copy` files from {CONFIG_FILE}, so"
            " the check must pass without them"
        )
    if options.pull_request:
        if status or git.query("rev-list", "-1", f"{head}..HEAD", "--", CONFIG_FILE):
            warnings.append(f"unpushed changes to {CONFIG_FILE} are ignored; push them first")
    elif status:
        warnings.append(f"uncommitted changes to {CONFIG_FILE} are ignored; commit them first")
    if missing := [path for path in config.copy if not os.path.lexists(os.path.join(top, path))]:
        warnings.append(f"{CONFIG_FILE} copies files that do not exist: {format_paths(missing)}")
    if options.is_remote and not options.send_copies and len(missing) < len(config.copy):
        warnings.append(
            f"the files that {CONFIG_FILE} copies stay on this machine; --send-copies sends them"
            " encrypted"
        )
    return warnings


def list_missing_check_warnings(
    repository: UserRepository, options: TaskOptions, start: str = ""
) -> list[str]:
    """Warn if a task has no check, or if the detected one lacks a step."""
    warnings = []
    with suppress(SomaError):  # Submitting the task reports an unusable repository.
        git = repository.git
        start = start or repository.head
        config = read_repository_config(git, start)
        if (options.check or config.check) and not config.detected:
            return []
        if omissions := list_omissions(git, start, config):
            listing = truncate("; ".join(format_omissions(omissions)), _MAX_OMISSION_CHARS)
            warnings.append(f"{listing}; {DRAFT_HINT}")
        if not config.detected:
            warnings.append(
                f"without a check, a result stays unchecked and needs your acceptance; {DRAFT_HINT}"
                ", or pass --check COMMAND"
            )
    return warnings
