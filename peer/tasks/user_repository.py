"""Read the user's repository, and deliver the branches of tasks to it.

The only writes are new objects and the branch `peer/ID`. The working tree, the index and HEAD are
never changed, so a branch that is checked out is never moved.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import PurePosixPath

from peer.core.deletion import is_real_directory
from peer.tasks.git import NO_FILTER, Git, GitError, join_paths, split_paths
from soma_protocol.errors import SomaError, UsageError

_BRANCH_PREFIX = "peer/"


def name_branch(task_id: str) -> str:
    """Return the name of the branch that holds a task's commits."""
    return f"{_BRANCH_PREFIX}{task_id[:8]}"


def name_integration_branch(coordinator: str, target: str) -> str:
    """Return the name under which the user's repository has a coordinator's unmerged commits."""
    return f"{_BRANCH_PREFIX}{coordinator}/{target}"


class UserRepository:
    """A repository of the user in which tasks can run.

    Attributes:
        path: The directory that the user named.
        git_directory: The git directory, which all worktrees of the repository share.
        head: The commit that is checked out in `path`.
        git: A runner for the repository.
    """

    def __init__(self, path: str) -> None:
        """Open a repository.

        Raises:
            UsageError: The path is not a repository with a commit, or has a branch named `peer`.
        """
        if not os.path.isdir(path):
            raise UsageError(f"{path} is not a directory")
        self.path = path
        try:
            self.git = Git.with_user_config(path)
            self.git_directory = self.git.run(
                "rev-parse", "--path-format=absolute", "--git-common-dir"
            )
        except GitError as error:
            raise UsageError(f"{path} is not a usable git repository ({error})") from error
        self.head = self.git.resolve_commit("HEAD")
        if not self.head:
            raise UsageError(f"{path} has no commit yet; make the first one")
        if self.resolve_branch("peer"):
            raise UsageError(
                f"{path} has a branch `peer`, which prevents task branches named peer/…; rename "
                "that branch"
            )

    def resolve_branch(self, branch: str) -> str:
        """Return the commit of a branch, or an empty string if the branch does not exist."""
        return self.git.resolve_commit(f"refs/heads/{branch}")

    def find_working_tree(self) -> str | None:
        """Return the top directory of the working tree that contains `path`, if there is one."""
        if self.git.run("rev-parse", "--is-inside-work-tree") != "true":
            return None
        return self.git.run("rev-parse", "--show-toplevel")

    def list_filtered_paths(self, paths: Sequence[str]) -> set[str]:
        """Return the paths that have a git filter, such as Git LFS, in the user's repository.

        The attributes in both the working tree and the index count.

        Args:
            paths: Paths relative to the top of the repository. They need not exist.
        """
        prefix = self.git.run("rev-parse", "--show-cdup")
        stdin = join_paths([prefix + path for path in paths])
        filtered: set[str] = set()
        for options in ((), ("--cached",)):
            output = self.git.run("check-attr", *options, "-z", "--stdin", "filter", stdin=stdin)
            filters = zip(paths, split_paths(output)[2::3], strict=True)
            filtered.update(path for path, name in filters if name not in NO_FILTER)
        return filtered

    def list_paths_replacing_ignored(self, paths: Sequence[str]) -> list[str]:
        """Return the paths whose checkout would destroy an ignored file in the working tree.

        Args:
            paths: The paths of new files, relative to the top of the repository.
        """
        top = self.find_working_tree()
        if top is None:
            return []
        obstacles = {path: obstacle for path in paths if (obstacle := _find_obstacle(top, path))}
        if not obstacles:
            return []
        options = ("-z", "--others", "--ignored", "--exclude-standard")
        listing = Git.with_user_config(top).run("ls-files", *options)
        # The file system may ignore case. A nested repository is listed without its files.
        ignored = {PurePosixPath(path) for path in split_paths(listing.casefold())}
        directories = {parent for path in ignored for parent in path.parents}
        return [
            path
            for path, obstacle in obstacles.items()
            if obstacle in directories or not ignored.isdisjoint((obstacle, *obstacle.parents))
        ]

    def is_shallow(self) -> bool:
        """Return whether this is a shallow git clone, which lacks older commits."""
        return self.git.run("rev-parse", "--is-shallow-repository") == "true"

    def is_partial(self) -> bool:
        """Return whether this is a partial clone, which lacks the files of older commits."""
        pattern = r"^(extensions\.partialclone|remote\..*\.promisor)$"
        return bool(self.git.query("config", "--get-regexp", pattern))

    def require_not_checked_out(self, branch: str) -> None:
        """Raise SomaError if a branch is checked out in any worktree."""
        worktree = self.git.run("for-each-ref", "--format=%(worktreepath)", f"refs/heads/{branch}")
        if worktree:
            raise SomaError(
                f"{branch} is checked out in {worktree}; switch to another branch there"
            )

    def move_branch(self, branch: str, source: str, commit: str, expected: str) -> None:
        """Fetch a commit from another repository and point a branch at it.

        Args:
            branch: The branch to create or move.
            source: The git directory that has the commit.
            commit: The new commit of the branch.
            expected: The current commit of the branch, or an empty string if it does not exist.

        Raises:
            SomaError: The branch is checked out or is not at the expected commit.
        """
        self.require_not_checked_out(branch)
        self.git.fetch(source, commit)
        self.git.run(
            "update-ref", "--no-deref", "-m", "peer", f"refs/heads/{branch}", commit, expected
        )

    def delete_branch(self, branch: str, expected: str) -> None:
        """Delete a branch, or raise SomaError if it is checked out or not at a given commit."""
        self.require_not_checked_out(branch)
        self.git.run("update-ref", "--no-deref", "-d", f"refs/heads/{branch}", expected)

    def create_branch(self, source: str, commit: str, branch: str, *, may_advance: bool) -> None:
        """Copy a commit from the git directory `source` into this repository, as a branch.

        Args:
            source: The git directory that holds the commit.
            commit: The commit's hash.
            branch: The name of the branch.
            may_advance: Whether an existing branch of that name may be fast-forwarded.

        Raises:
            UsageError: The name already refers to another commit, or git refused the update.
        """
        existing = self.resolve_branch(branch) or self.git.resolve_commit(branch)
        if existing not in ("", commit) and not may_advance:
            raise UsageError(
                f"{branch} already exists in {self.path}; choose another name with --branch"
            )
        try:
            self.git.fetch(source, f"{commit}:refs/heads/{branch}")
        except GitError as error:
            raise UsageError(
                f"cannot create {branch} in {self.path} ({error}); try --branch NAME"
            ) from error


def count_uncommitted_files(path: str) -> int:
    """Return the number of files that are untracked or differ from the last commit."""
    git = Git.with_user_config(path)
    # Looking inside a submodule would run the filters that it configures.
    status = git.query("status", "--porcelain", "--no-renames", "--ignore-submodules=dirty")
    return len(status.splitlines())


def _find_obstacle(top: str, path: str) -> PurePosixPath | None:
    """Return the case-folded path of the file or directory that a new file would replace."""
    prefix = PurePosixPath()
    for name in path.split("/"):
        prefix /= name
        if not os.path.lexists(os.path.join(top, prefix)):
            return None
        if not is_real_directory(os.path.join(top, prefix)):
            break
    return PurePosixPath(str(prefix).casefold())
