"""Read the files of an import from committed branches in place of their working trees (IMPORT-4).

A working tree changes with every checkout and every unfinished edit, which must not reach the team.
A followed path is therefore tied to one branch of each repository as soon as that branch has one of
its files. Until then, as for a file that git ignores, it is read from the disk.

Only the user's own import adds a repository. Otherwise an agent could plant a `.git` file in a
followed directory, and have the documents of any other repository published.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from peer.git.command import Git
from peer.git.file_sources import LFS_POINTER, CommitSource
from peer.knowledge.markdown import files
from peer.sessions.repository import find_repository
from soma_protocol.errors import SomaError, UsageError

_MAX_BATCH_BYTES = 64 << 20


def list_repositories(path: str, listing: files.FileListing) -> list[str]:
    """Return the top directories of the repositories that hold a path or its files."""
    directories = {path, *map(os.path.dirname, listing.files)}
    # The home directory may be a repository, but agents do not commit their memory.
    shared = (directory for directory in directories if not files.is_personal_path(directory))
    return sorted({repository.root for repository in map(find_repository, shared) if repository})


class FileReader:
    """The files of one import, each from its followed branch or else from the disk.

    Attributes:
        files: The absolute paths of the files at or below the imported path.
        unreadable: The directories that could not be listed, each with the reason.
        branches: By repository, the branch that is read, or "" for the working tree.
    """

    def __init__(self, path: str, listing: files.FileListing) -> None:
        self._path = path
        self.files = list(listing.files)
        self.unreadable = dict(listing.unreadable)
        self.branches: dict[str, str] = {}
        self._commits: dict[str, CommitSource] = {}
        self._contents: dict[str, bytes] = {}

    def use_branches(self, branches: Mapping[str, str], preferred: Mapping[str, str]) -> None:
        """Replace working trees with branches. A branch that cannot be read counts as unreadable.

        Args:
            branches: By repository, the branch to which the path is tied, or "" if there is none.
            preferred: By repository, a branch to try in place of the checked-out one.
        """
        self.branches = dict(branches)
        for root in branches:
            try:
                self._use_branch(root, preferred.get(root, ""))
            except SomaError as error:
                self._replace_files(root, [])
                self.unreadable[max(root, self._path, key=len)] = str(error)

    def _use_branch(self, root: str, preferred: str) -> None:
        is_tied = bool(self.branches[root])
        if not os.path.exists(os.path.join(root, ".git")) or os.path.realpath(root) != root:
            raise UsageError("its repository is missing")
        git = Git.with_user_config(root)
        branch = self.branches[root] or preferred or git.run("branch", "--show-current")
        commit = git.resolve_commit(f"refs/heads/{branch}" if branch else "HEAD")
        if not commit:
            if is_tied:
                raise UsageError(
                    f"its branch {branch} is gone; switch to another and import it with --follow"
                )
            return
        source = CommitSource(git, commit)
        paths = [os.path.join(root, *name.split("/")) for name in source.entries]
        paths = files.select_files(self._path, paths)
        if not paths and not is_tied:
            return
        if not branch:
            raise UsageError("no branch is checked out; switch to the branch to follow")
        self.branches[root] = branch
        self._commits[root] = source
        self._replace_files(root, paths)
        blobs = list(
            filter(None, (source.find_file(files.make_relative(path, root)) for path in paths))
        )
        if sum(blob.size_bytes for blob in blobs) <= _MAX_BATCH_BYTES:
            for blob, content in zip(blobs, source.read_files(blobs), strict=True):
                self._contents[os.path.join(root, *blob.path.split("/"))] = content

    def _replace_files(self, root: str, paths: list[str]) -> None:
        self.files = sorted([*paths, *(file for file in self.files if self._locate(file) != root)])
        self.unreadable = {
            path: reason for path, reason in self.unreadable.items() if self._locate(path) != root
        }

    def _locate(self, path: str) -> str:
        """Return the innermost known repository that contains a path, or ""."""
        roots = (root for root in self.branches if files.is_within(path, root))
        return max(roots, key=len, default="")

    def is_committed(self, path: str) -> bool:
        """Return whether a path is read from a branch."""
        return self._locate(path) in self._commits

    def resolve(self, path: str) -> str | None:
        """Return the path, without links, of the file to which a path leads, or None."""
        root = self._locate(path)
        if root not in self._commits:
            return os.path.realpath(path) if os.path.isfile(path) else None
        blob = self._commits[root].find_file(files.make_relative(path, root))
        return os.path.join(root, *blob.path.split("/")) if blob else None

    def read(self, path: str) -> str:
        """Return a file's text, or raise like `files.read_markdown_file`."""
        root = self._locate(path)
        if root not in self._commits:
            return files.read_markdown_file(path)
        blob = self._commits[root].find_file(files.make_relative(path, root))
        if blob is None or self.resolve(path) != path:
            raise UsageError("it is a link, or not a readable regular file")
        files.check_size(blob.size_bytes)
        content = self._contents.get(path) or self._commits[root].read_files([blob])[0]
        if content.startswith(LFS_POINTER):
            raise UsageError("it is stored with Git LFS")
        return files.decode_markdown(content)
