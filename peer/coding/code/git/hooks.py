"""Find the user's git hooks, and install them in a checkout.

The user's working tree may have another branch, even a task's result. A file that git tracks is
therefore never copied from it, and links and absolute paths into it are redirected to the checkout.
Only the files that no commit can provide are copied, such as `.git/hooks` and `.husky/_`.
"""

from __future__ import annotations

import os
import re
import shutil
from functools import cached_property
from itertools import islice
from pathlib import Path

from peer.coding.code.git.patches import EXECUTABLE_MODE
from peer.coding.tasks.git.command import LINK_MODE, Git, split_paths
from peer.coding.tasks.git.trees import Tree
from peer.coding.tasks.git.user_repository import UserRepository
from peer.platform.untrusted_files import write_untrusted_file
from soma_protocol.errors import UsageError

MAX_HOOK_FILES = 1_000
MAX_HOOK_BYTES = 64 << 20
# A checkout's `.git` is a file. This is as deep as `.git/hooks`, so `../..` still leads to the top.
_COPIED_DIRECTORY = ".peer-git/hooks"


class UserHooks:
    """The hooks that git would run on top of a commit of the user."""

    def __init__(self, repository: UserRepository, commit: str) -> None:
        self._repository = repository
        self._commit = commit
        self._git_directory = Path(repository.git_directory).resolve()
        self._top = Path(repository.working_tree or self._git_directory).resolve()
        paths = [str(self._git_directory / "hooks")]
        git = repository.user_git
        # The last value is the one with which this program disables hooks.
        if sum(setting.name == "core.hookspath" for setting in git.settings) > 1:
            listing = git.run("config", "-z", "--type=path", "--get-all", "core.hooksPath")
            paths += split_paths(listing)[:-1]
        self._directory = Path(os.path.realpath(self._top / paths[-1]))
        # Husky has a shim for every hook, which runs the file of that name one level higher.
        self._is_husky = self._directory.name == "_" and (self._directory / "h").exists()

    def exists(self, hook: str) -> bool:
        """Return whether there is a hook file of this name to run."""
        if self._is_husky and not self._read_mode(self._directory.parent / hook):
            return False
        return self._read_mode(self._directory / hook) in (EXECUTABLE_MODE, LINK_MODE)

    def install(
        self, hook: str, git: Git, directory: str, git_directory: str
    ) -> tuple[str, list[str]]:
        """Add the hook's untracked files to a checkout in which nothing has run yet.

        If the checkout's index changes the hook or a file next to it, the working tree gets the
        user's version back, so that a result does not supply the hook that judges it.

        Returns:
            The hook's path in the checkout, and the outside files to which links lead.

        Raises:
            OSError: A file cannot be copied.
            UsageError: The files exceed the limits, or a link of the commit is in the way.
        """
        checkout = Path(directory).resolve()
        source = self._directory.parent if self._is_husky else self._directory
        target = Path(self._locate_in_tree(source) or _COPIED_DIRECTORY)
        script = self._locate_in_tree(Path(os.path.realpath(source / hook)))
        for name in split_paths(git.run("diff-index", "--cached", "-z", "--name-only", "HEAD")):
            if name == script or target in Path(name).parents[:-1] or target.is_relative_to(name):
                git.run("restore", "--source=HEAD", "--", name, GIT_LITERAL_PATHSPECS="1")
        linked: list[str] = []
        for path in self._list_untracked_files(source):
            name = (target / path.relative_to(source)).as_posix()
            if path.is_symlink():
                linked += self._copy_link(path, checkout, name)
            else:
                self._copy_file(path, checkout, name)
        if source == self._git_directory / "hooks":  # A hook may ask git for its siblings.
            hooks = Path(git_directory, "hooks")
            shutil.copytree(checkout / target, hooks, symlinks=True, dirs_exist_ok=True)
        return (checkout / target / self._directory.relative_to(source) / hook).as_posix(), linked

    @cached_property
    def _working_trees(self) -> list[Path]:
        """The working trees in which hooks may lie. A linked one shares those of the main one."""
        main = [self._git_directory.parent] if self._git_directory.name == ".git" else []
        return [top for top in dict.fromkeys([self._top, *main]) if top != self._git_directory]

    @cached_property
    def _tracked_modes(self) -> dict[str, str]:
        """The commit's mode of each path, or "" for a path that only another branch has."""
        modes: dict[str, str] = {}
        for top in self._working_trees:
            names = split_paths(Git.with_user_config(str(top)).run("ls-files", "-z"))
            modes |= dict.fromkeys(names, "")
        entries = Tree(self._repository.git, self._commit).entries
        return modes | {path: entry.mode for path, entry in entries.items()}

    def _locate_in_tree(self, path: Path) -> str | None:
        """Return a path relative to the working tree that contains it, if one does."""
        for top in () if path.is_relative_to(self._git_directory) else self._working_trees:
            if path.is_relative_to(top):
                return path.relative_to(top).as_posix()
        return None

    def _find_tracked_mode(self, path: Path) -> str | None:
        name = self._locate_in_tree(path)
        return self._tracked_modes.get(name) if name else None

    def _read_mode(self, path: Path) -> str:
        """Return git's mode of a file as the checkout will have it, or "" if it will not."""
        for candidate in (path, Path(os.path.realpath(path))):
            if (mode := self._find_tracked_mode(candidate)) is not None:
                return mode
        if not path.is_file():
            return ""
        return EXECUTABLE_MODE if os.access(path, os.X_OK) else "100644"

    def _list_untracked_files(self, directory: Path) -> list[Path]:
        files = (
            path
            for path in directory.rglob("*")
            if ".git" not in path.relative_to(directory).parts
            and (path.is_symlink() or path.is_file())
            and self._find_tracked_mode(path) is None
        )
        paths = list(islice(files, MAX_HOOK_FILES + 1))
        size_bytes = sum(path.lstat().st_size for path in paths)
        if len(paths) > MAX_HOOK_FILES or size_bytes > MAX_HOOK_BYTES:
            raise UsageError(
                f"{directory} has more than {MAX_HOOK_FILES} files or {MAX_HOOK_BYTES >> 20} MiB"
            )
        return paths

    def _copy_file(self, path: Path, checkout: Path, name: str) -> None:
        content = path.read_bytes()
        if (
            self._working_trees and b"\0" not in content
        ):  # Installers record paths such as that of `.venv`.
            tops = b"|".join(re.escape(os.fsencode(top.as_posix())) for top in self._working_trees)
            pattern = rb"(?<![\w./-])(?:%b)(?![\w.-]|/\.git/)" % tops
            content = re.sub(pattern, lambda _: os.fsencode(checkout.as_posix()), content)
        mode = 0o700 if os.access(path, os.X_OK) else 0o600
        write_untrusted_file(str(checkout), name, content, mode)

    def _copy_link(self, path: Path, checkout: Path, name: str) -> list[str]:
        """Recreate a link, and return its target if that is a file outside the checkout."""
        target = Path(os.path.realpath(path))
        inner = self._locate_in_tree(target)
        if inner and target.is_file() and self._find_tracked_mode(target) is None:
            self._copy_file(target, checkout, inner)
        write_untrusted_file(str(checkout), name, b"", 0o600)  # This refuses linked parents.
        (checkout / name).unlink()
        (checkout / name).symlink_to(checkout / inner if inner else target)
        return [str(target)] if not inner and target.is_file() else []
