"""List the content that a commit names but does not contain, and find it on this machine.

A commit holds only a commit hash for a submodule, and only a pointer for a Git LFS file. The
content is looked up in the user's repository alone: in the git directories of its submodules and in
its LFS store. Nothing is downloaded, and neither `git-lfs` nor any other filter is run. Files in
the user's working tree are never used, because they may be modified or decrypted.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Iterator
from contextlib import suppress

from peer.coding.tasks.git.command import SUBMODULE_MODE, Git, GitError, split_paths
from peer.coding.tasks.git.objects import list_tree, read_blobs
from peer.coding.tasks.git.read_only import REGULAR_FILE_MODES, read_filters
from soma_protocol.records import record, replace

MAX_LFS_BYTES = 4 << 30  # The LFS files of one repository, which are copied into every checkout.
MAX_SENT_BYTES = 500 << 20  # All submodules and LFS files together, if they go to another peer.

# This is the only form that git-lfs writes, unless it has extensions that transform the content.
_POINTER = "version https://git-lfs.github.com/spec/v1\noid sha256:{}\nsize {}\n"
_POINTER_PATTERN = re.compile(_POINTER.format("([0-9a-f]{64})", "([1-9][0-9]*)"))
_POINTER_SIZES = range(len(_POINTER.format("0" * 64, 1)), len(_POINTER.format("0" * 64, 10**16)))


@record
class TreeEntry:
    """A file, link or submodule in a commit, with its git mode and the hash of its object."""

    path: str
    mode: str
    hash: str


@record
class LfsFile:
    """A Git LFS pointer in a commit, with the SHA-256 and the size in bytes of its content."""

    entry: TreeEntry
    sha256: str
    size: int


@record
class ExternalContent:
    """The submodules and the Git LFS files of one commit, without those of its submodules."""

    submodules: tuple[TreeEntry, ...]
    lfs_files: tuple[LfsFile, ...]


@record
class LocalContent:
    """The external content of a commit, with its location on this machine.

    Attributes:
        git: A runner for the repository that the content belongs to.
        git_directory: Its git directory.
        commit: The commit.
        lfs_files: The available LFS files, each with the path of its content.
        submodules: The available submodules, each with its own content.
        missing_lfs_files: The paths of the other LFS files.
        missing_submodules: The paths of the other submodules.
    """

    git: Git
    git_directory: str
    commit: str
    lfs_files: tuple[tuple[LfsFile, str], ...]
    submodules: tuple[tuple[TreeEntry, LocalContent], ...]
    missing_lfs_files: tuple[str, ...]
    missing_submodules: tuple[str, ...]

    def walk(self, path: str = "") -> Iterator[tuple[str, LocalContent]]:
        """Yield this content and that of all available submodules, each with its path."""
        yield path, self
        for entry, nested in self.submodules:
            yield from nested.walk(posixpath.join(path, entry.path))


def format_lfs_pointer(sha256: str, size: int) -> bytes:
    """Return the text that git stores in place of an LFS file with this hash and size in bytes."""
    return _POINTER.format(sha256, size).encode()


def list_external_content(git: Git, commit: str) -> ExternalContent:
    """Return the submodules and LFS files of a commit.

    Raises:
        GitError: The repository lacks the commit or some of its files.
    """
    submodules = []
    candidates = []
    for path, (mode, object_hash, size_bytes) in list_tree(git, commit).items():
        if mode == SUBMODULE_MODE:
            submodules.append(TreeEntry(path, mode, object_hash))
        elif mode in REGULAR_FILE_MODES and size_bytes in _POINTER_SIZES:
            candidates.append(TreeEntry(path, mode, object_hash))
    return ExternalContent(tuple(submodules), tuple(_read_pointers(git, commit, candidates)))


def locate_content(git: Git, git_directory: str, commit: str, working_tree: str) -> LocalContent:
    """Find the content of a commit's submodules and LFS files in a repository of the user.

    Args:
        git: A runner at the top of the repository, which can read the commit.
        git_directory: The git directory that all of its worktrees share.
        commit: The commit.
        working_tree: The directory in which the repository's submodules may be checked out.

    Raises:
        GitError: The repository lacks the commit or some of its files.
    """
    content = list_external_content(git, commit)
    lfs_files = list(_locate_lfs_files(git, git_directory, content.lfs_files))
    names = read_submodule_names(git, commit) if content.submodules else {}
    submodules = []
    missing_submodules = []
    for entry in content.submodules:
        directory = os.path.join(working_tree, entry.path)
        candidates = [os.path.join(directory, ".git")]
        if name := names.get(entry.path):
            # Git keeps a submodule here after it was deinitialized, moved or removed.
            candidates.append(os.path.join(git_directory, "modules", name))
        if nested := _locate_submodule(git, candidates, entry.hash, directory):
            submodules.append((entry, nested))
        else:
            missing_submodules.append(entry.path)
    available = {file for file, _ in lfs_files}
    return LocalContent(
        git,
        git_directory,
        commit,
        tuple(lfs_files),
        tuple(submodules),
        tuple(file.entry.path for file in content.lfs_files if file not in available),
        tuple(missing_submodules),
    )


def select_sent_content(content: LocalContent) -> LocalContent:
    """Return the content that fits into `MAX_SENT_BYTES`. The rest counts as missing."""
    return _limit_content(content, MAX_SENT_BYTES)[0]


def locate_lfs_object(store: str, file: LfsFile) -> str:
    """Return the path of a file's content in an LFS store, such as `.git/lfs`."""
    return os.path.join(store, "objects", file.sha256[:2], file.sha256[2:4], file.sha256)


def _limit_content(content: LocalContent, free_bytes: int) -> tuple[LocalContent, int]:
    """Return the content that fits into a size, submodules first, and the bytes that remain."""
    submodules = []
    missing_submodules = list(content.missing_submodules)
    for entry, nested in content.submodules:
        options = ("--objects", "--disk-usage", "--missing=allow-any")
        size = int(nested.git.run("rev-list", *options, entry.hash))
        if size > free_bytes:
            missing_submodules.append(entry.path)
        else:
            limited, free_bytes = _limit_content(nested, free_bytes - size)
            submodules.append((entry, limited))
    count = 0
    while count < len(content.lfs_files) and content.lfs_files[count][0].size <= free_bytes:
        free_bytes -= content.lfs_files[count][0].size
        count += 1
    omitted = (file.entry.path for file, _ in content.lfs_files[count:])
    content = replace(
        content,
        lfs_files=content.lfs_files[:count],
        submodules=tuple(submodules),
        missing_lfs_files=(*content.missing_lfs_files, *omitted),
        missing_submodules=tuple(missing_submodules),
    )
    return content, free_bytes


def _read_pointers(git: Git, commit: str, candidates: list[TreeEntry]) -> list[LfsFile]:
    """Return the candidates that hold an LFS pointer and have the attribute `filter=lfs`."""
    contents = read_blobs(git, [entry.hash for entry in candidates])
    pointers = []
    for entry, content in zip(candidates, contents, strict=True):
        if match := _POINTER_PATTERN.fullmatch(content.decode("latin-1")):
            pointers.append(LfsFile(entry, match[1], int(match[2])))
    if not pointers:
        return []
    filters = read_filters(git, commit, [file.entry.path for file in pointers])
    return [file for file in pointers if filters.get(file.entry.path) == "lfs"]


def _locate_lfs_files(
    git: Git, git_directory: str, files: tuple[LfsFile, ...]
) -> Iterator[tuple[LfsFile, str]]:
    """Yield the files that the LFS store has, smallest first, up to `MAX_LFS_BYTES` in all."""
    if not files:
        return
    store = os.path.join(git_directory, git.query("config", "lfs.storage") or "lfs")
    total_bytes = 0
    for file in sorted(files, key=lambda file: file.size):
        path = locate_lfs_object(store, file)
        is_available = os.path.isfile(path) and os.path.getsize(path) == file.size
        if is_available and total_bytes + file.size <= MAX_LFS_BYTES:
            total_bytes += file.size
            yield file, path


def read_submodule_names(git: Git, commit: str) -> dict[str, str]:
    """Map the paths in `.gitmodules` to the names of their submodules, omitting unsafe names."""
    options = ("-z", "--no-includes", f"--blob={commit}:.gitmodules", "--get-regexp")
    names = {}
    for setting in split_paths(git.query("config", *options, r"^submodule\..*\.path$")):
        key, _, path = setting.partition("\n")
        name = key.removeprefix("submodule.").removesuffix(".path")
        if {"", ".."}.isdisjoint(re.split(r"[/\\:]", name)):
            names[path] = name
    return names


def _locate_submodule(
    parent: Git, candidates: list[str], commit: str, working_tree: str
) -> LocalContent | None:
    """Return a submodule's content from the first candidate git directory that has its commit."""
    for candidate in filter(os.path.exists, candidates):
        with suppress(GitError):
            path = parent.run("rev-parse", "--resolve-git-dir", candidate)
            # Git would fail to enter the configured working tree of a submodule that was removed.
            git = Git.with_user_config(path, GIT_DIR=path, GIT_WORK_TREE=path)
            shared = git.run("rev-parse", "--path-format=absolute", "--git-common-dir")
            return locate_content(git, shared, commit, working_tree)
    return None
