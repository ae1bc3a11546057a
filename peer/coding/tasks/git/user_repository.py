"""Read the user's repository, and deliver the commits of tasks to it.

Here, only `fast_forward`, which `peer task merge` calls, changes the working tree, the index or a
branch that is checked out. No hook runs, because a result can change the files that hooks start.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path, PurePosixPath

from peer.coding.tasks.git.command import NO_FILTER, Git, GitError, join_paths, split_paths
from peer.coding.tasks.git.facts import get_shared_facts
from peer.platform.deletion import is_real_directory
from soma_protocol.errors import UsageError

_BRANCH_PREFIX = "peer/"
# The user's own variables that select an identity, a configuration or a way to reach a remote.
_COMMIT_VARIABLES = (
    *("GIT_AUTHOR_", "GIT_COMMITTER_"),
    *("GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM", "GIT_CONFIG_NOSYSTEM"),
)
_USER_VARIABLES = (*_COMMIT_VARIABLES, "GIT_SSH", "GIT_SSL_", "GIT_ASKPASS")

_LAYOUT_QUERY = ("--path-format=absolute", "--git-common-dir", "--is-inside-work-tree")
# Git prints nothing for a missing HEAD. The pattern matches only the branch `peer`.
_HEAD_QUERY = ("--revs-only", "HEAD^{commit}", "--symbolic", "--glob=refs/heads/pee[r]")
_LAYOUT = re.compile(
    r"(?P<git>.+?)\n(?P<is_inside>true|false)(?:\n(?P<top>.+?))??"
    r"(?:\n(?P<head>[0-9a-f]{40,64}))?(?P<peer>\nrefs/heads/peer)?",
    re.DOTALL,
)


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
        working_tree: The top directory of the working tree that contains `path`, or None.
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
        self.git = Git.with_user_config(path)
        layout = self._read_layout()
        self.git_directory = layout["git"]
        self.git.facts = get_shared_facts(self.git_directory)
        self.working_tree = layout["top"] if layout["is_inside"] == "true" else None
        self.head = layout["head"]
        if not self.head:
            raise UsageError(f"{path} has no commit yet; make the first one")
        if layout["peer"]:
            raise UsageError(
                f"{path} has a branch `peer`, which prevents task branches named peer/…; rename "
                "that branch"
            )

    def _read_layout(self) -> re.Match[str]:
        """Return a match of `_LAYOUT` for the repository, or raise UsageError."""
        try:
            # The first query fails outside a working tree.
            output = self.git.query("rev-parse", *_LAYOUT_QUERY, "--show-toplevel", *_HEAD_QUERY)
            output = output or self.git.run("rev-parse", *_LAYOUT_QUERY, *_HEAD_QUERY)
        except GitError as error:
            if "not a git repository (or any" in str(error):
                raise UsageError(f"{self.path} is not a git repository") from error
            raise UsageError(f"{self.path} is not a usable git repository ({error})") from error
        layout = _LAYOUT.fullmatch(output)
        assert layout is not None
        return layout

    def resolve_branch(self, branch: str) -> str:
        """Return the commit of a branch, or an empty string if the branch does not exist."""
        return self.git.resolve_commit(f"refs/heads/{branch}")

    def list_branches(self) -> list[str]:
        """Return the names of the user's own local branches."""
        names = self.git.run("for-each-ref", "--format=%(refname:lstrip=2)", "refs/heads").split()
        return [name for name in names if not name.startswith(_BRANCH_PREFIX)]

    def read_branch(self, branch: str) -> tuple[str, str | None]:
        """Return a branch's commit or "", and the top of the worktree that has it checked out."""
        layout = "--format=%(refname)%00%(objectname)%00%(worktreepath)%00"
        ref = f"refs/heads/{branch}"
        listing = self.git.run("for-each-ref", layout, ref)
        name, commit, path, *_ = listing.split("\0") if listing else ("", "", "")
        if name != ref:  # The name is also a pattern for the branches below it.
            return "", None
        # Git reports the HEAD of a bare repository as checked out too.
        return commit, path if path and os.path.lexists(os.path.join(path, ".git")) else None

    @cached_property
    def checkouts(self) -> set[Path]:
        """The resolved top directories of all working trees, any of which a merge can change."""
        tops = [self.working_tree or ""]
        if os.path.isdir(os.path.join(self.git_directory, "worktrees")):
            fields = split_paths(self.git.run("worktree", "list", "--porcelain", "-z"))
            tops += [field.partition(" ")[2] for field in fields if field.startswith("worktree ")]
        return {Path(top).resolve() for top in tops if os.path.isdir(top)}

    def open_top(self) -> Git:
        """Return a runner at the top of the working tree, or at `path` if there is none."""
        top = self.working_tree
        return (
            Git.with_user_config(top) if top and not os.path.samefile(top, self.path) else self.git
        )

    @cached_property
    def status(self) -> dict[str, str]:
        """For warnings, the two-letter status of the changed, untracked and ignored paths.

        It is read once. An ignored directory and a nested repository end with a slash.
        """
        return read_status(self.git, include_ignored=True) if self.working_tree else {}

    def open_as_user(self, **variables: str) -> Git:
        """Return a runner that also has the user's variables for identity and transport."""
        inherited = {
            name: value for name, value in os.environ.items() if name.startswith(_USER_VARIABLES)
        }
        return Git.with_user_config(self.path, **inherited | variables)

    @cached_property
    def user_git(self) -> Git:
        """A runner with the user's identity and settings, for creating commits."""
        is_affected = any(name.startswith(_COMMIT_VARIABLES) for name in os.environ)
        return self.open_as_user() if is_affected else self.git

    def require_identity(self) -> None:
        """Raise UsageError if git has no name and email address for the user's commits."""
        git = self.user_git
        values = {setting.name: setting.value for setting in git.settings}
        if values.get("user.name") and values.get("user.email"):
            return
        if not all(git.query("var", name) for name in ("GIT_AUTHOR_IDENT", "GIT_COMMITTER_IDENT")):
            raise UsageError(
                "merged tasks are committed in your name, which git does not know",
                "run `git config --global user.name NAME` and `git config --global user.email "
                "ADDRESS`, then merge again",
            )

    def read_identity(self, role: str = "COMMITTER") -> tuple[str, str]:
        """Return the user's name and email address as `COMMITTER` or as `AUTHOR`."""
        name, _, rest = self.user_git.run("var", f"GIT_{role}_IDENT").partition(" <")
        return name, rest.partition(">")[0]

    def create_user_commits(
        self, parent: str, changes: Sequence[tuple[str, str]], merged: str = ""
    ) -> str:
        """Create a chain of commits with the user's identity and signing, and return the last.

        Args:
            parent: The parent of the first commit.
            changes: The tree and the message of each commit.
            merged: The second parent of the first commit, or "".
        """
        git = self.user_git
        options = ["-S"] if git.read_setting("commit.gpgSign", "bool") == "true" else []
        for index, (tree, message) in enumerate(changes):
            second = ["-p", merged] if merged and index == 0 else []
            parent = git.run("commit-tree", tree, "-p", parent, *second, *options, stdin=message)
        return parent

    def fast_forward(self, commit: str) -> None:
        """Advance the checked-out branch and its files, unless that would overwrite any file."""
        # The options that restate git's defaults override the user's configuration.
        options = ("--no-autostash", "--no-squash", "--commit", "--no-verify-signatures")
        # The checks may have taken minutes, so a new runner reads the configuration again.
        self.open_as_user().run(
            "merge", "--quiet", "--ff-only", "--no-overwrite-ignore", *options, commit
        )

    def list_endangered_paths(self, paths: Sequence[str], *, is_checked_out: bool) -> list[str]:
        """Return the paths whose change would overwrite an uncommitted or an ignored file.

        Args:
            paths: The paths that a merge changes, relative to the top of the repository.
            is_checked_out: Whether the merge changes this working tree. If not, only ignored files
                count, because a later `git switch` protects all others.
        """
        uncommitted = set(read_status(self.git) if is_checked_out else ())
        return sorted({*uncommitted.intersection(paths), *self.list_paths_replacing_ignored(paths)})

    def list_filtered_paths(self, paths: Sequence[str]) -> set[str]:
        """Return the paths that have a git filter, such as Git LFS, in the user's repository.

        The attributes in both the working tree and the index count.

        Args:
            paths: Paths relative to the top of the repository. They need not exist.
        """
        git = self.open_top()
        stdin = join_paths(paths)
        filtered: set[str] = set()
        for options in ((), ("--cached",)):
            output = git.run("check-attr", *options, "-z", "--stdin", "filter", stdin=stdin)
            filters = zip(paths, split_paths(output)[2::3], strict=True)
            filtered.update(path for path, name in filters if name not in NO_FILTER)
        return filtered

    def list_paths_replacing_ignored(self, paths: Sequence[str]) -> list[str]:
        """Return the paths whose checkout would destroy an ignored file in the working tree.

        Args:
            paths: The paths of new files, relative to the top of the repository.
        """
        top = self.working_tree
        if top is None:
            return []
        obstacles = {path: obstacle for path in paths if (obstacle := _find_obstacle(top, path))}
        if not obstacles:
            return []
        git = self.open_top()
        command = ("ls-files", "-z", "--others", "--exclude-standard")
        listing = split_paths(git.run(*command, "--ignored"))
        # Git also overwrites the files that an untracked repository ignores, but never lists them.
        listing += [path for path in split_paths(git.run(*command)) if path.endswith("/")]
        # The file system may ignore case. A nested repository is listed without its files.
        ignored = {PurePosixPath(path.casefold()) for path in listing}
        directories = {parent for path in ignored for parent in path.parents}
        return [
            path
            for path, obstacle in obstacles.items()
            if obstacle in directories or not ignored.isdisjoint((obstacle, *obstacle.parents))
        ]

    def is_shallow(self) -> bool:
        """Return whether this is a shallow git clone, which lacks older commits."""
        return self.git.run("rev-parse", "--is-shallow-repository") == "true"

    def move_branch(self, branch: str, source: str, commit: str, expected: str) -> None:
        """Fetch a commit from another repository and point a branch at it.

        Args:
            branch: The branch to create or move. It must not be checked out.
            source: The git directory that has the commit.
            commit: The new commit of the branch.
            expected: The current commit of the branch, or an empty string if it does not exist.

        Raises:
            SomaError: The branch is not at the expected commit.
        """
        self.git.fetch(source, commit)
        self.git.run(
            "update-ref", "--no-deref", "-m", "peer", f"refs/heads/{branch}", commit, expected
        )

    def delete_branch(self, branch: str, expected: str) -> None:
        """Delete a branch that is not checked out, or raise SomaError if it has moved."""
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


def is_partial_clone(git: Git) -> bool:
    """Return whether a repository may lack the files of older commits."""
    if not any(map(git.has_setting, (".partialclone", ".promisor"))):
        return False
    pattern = r"^(extensions\.partialclone|remote\..*\.promisor)$"
    return bool(git.query("config", "--get-regexp", pattern))


def read_status(git: Git, *pathspecs: str, include_ignored: bool = False) -> dict[str, str]:
    """Return git's two-letter status of each path that is untracked or differs from HEAD."""
    options = ["-z", "--porcelain", "--no-renames", "--untracked-files=all"]
    options += ["--ignored=matching"] if include_ignored else []
    # Looking inside a submodule would run the filters that it configures.
    status = git.run("status", *options, "--ignore-submodules=dirty", "--", *pathspecs)
    return {entry[3:]: entry[:2] for entry in split_paths(status)}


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
