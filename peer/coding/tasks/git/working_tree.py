"""Record the user's working tree as a commit, and apply a change to it without committing.

A *snapshot* is a child of HEAD with the files that `git add --all` would stage. Git runs with a
temporary index and object directory, so the user's repository gains no ref and no object, and its
index, branches and stash stay as they are. A snapshot is stored only in a mirror.
"""

from __future__ import annotations

import filecmp
import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from peer.coding.tasks.git.command import (
    SUBMODULE_MODE,
    Git,
    join_paths,
    quote_path,
    split_paths,
)
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.objects import Change, list_changes, read_blobs
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.read_only import read_filters
from peer.coding.tasks.git.user_repository import UserRepository, read_status
from peer.platform.temporary import open_temporary_directory
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record

MAX_CHANGED_BYTES = 256 << 20  # All changed files together; they are held in memory.

_WHOLE_INDEX = ("-c", "core.splitIndex=false")  # A split index writes to the git directory.
_OPERATIONS = {
    "MERGE_HEAD": "merge",
    "rebase-merge": "rebase",
    "rebase-apply": "rebase",
    "CHERRY_PICK_HEAD": "cherry-pick",
    "REVERT_HEAD": "revert",
}


class PartialUpdateError(SomaError):
    """An update of the working tree failed, and so did its rollback."""


@record(kw_only=True)
class TreeSnapshot:
    """The user's working tree at one moment. Paths are relative to its top.

    Attributes:
        parent: The commit that was checked out.
        commit: A child of that commit with the files, even if none has changed.
        tree: The tree of `commit`.
        pack: The objects that `commit` adds to `parent`, as a git pack.
        changes: The differences between the two.
        contents: The content of each added or modified file, by path.
        untracked: The included files that git does not track.
        filtered: The changed files with a git filter, which may be left out.
        nested: The untracked repositories, which are left out.
    """

    parent: str
    commit: str
    tree: str
    pack: bytes
    changes: Sequence[Change]
    contents: dict[str, bytes]
    untracked: Sequence[str]
    filtered: Sequence[str]
    nested: Sequence[str]

    def store(self, mirror: TaskMirror) -> None:
        """Add the commit to a mirror that has its parent."""
        mirror.git.run("index-pack", "--stdin", stdin=self.pack)


def open_working_tree(path: str) -> UserRepository:
    """Open the repository at the top of the working tree that contains a directory.

    Raises:
        UsageError: There is none, or the setting `core.worktree` points elsewhere. An agent could
            use that setting to obtain files that it may not read.
    """
    top = UserRepository(path).working_tree
    directory = Path(path).resolve()
    roots = (parent for parent in (directory, *directory.parents) if (parent / ".git").exists())
    if top is None or Path(top).resolve() != next(roots, None):
        raise UsageError(f"{path} has no working tree of its own; name an ordinary checkout")
    return UserRepository(top)


def snapshot_working_tree(repository: UserRepository, message: str) -> TreeSnapshot:
    """Record the files that git does not ignore.

    Args:
        repository: The user's repository, opened at the top of its working tree.
        message: The message of the commit.

    Raises:
        UsageError: A merge or a similar operation is unfinished, or the changes are too large.
        SomaError: Git failed.
    """
    state_directory = repository.git.run("rev-parse", "--absolute-git-dir")
    status = read_status(repository.git)
    _require_no_operation(state_directory, status)
    nested = [path for path in status if path.endswith("/")]
    paths = [path for path in status if not path.endswith("/")]
    filtered = repository.list_filtered_paths(paths)
    filtered.update(read_filters(repository.git, repository.head, paths))
    paths = [path for path in paths if path not in filtered]
    _check_size(repository.path, paths)
    deleted = [path for path in paths if status[path][1] == "D"]
    edited = [path for path in paths if status[path][1] not in "D "]
    objects = os.path.join(repository.git_directory, "objects")
    with _open_temporary_index(repository, objects) as (git, index):
        with suppress(FileNotFoundError):
            # Git needs the index's time to notice an edit made just after it was written.
            shutil.copy2(os.path.join(state_directory, "index"), index)
        update = (*_WHOLE_INDEX, "update-index", "-z")
        git.run(*update, "--force-remove", "--stdin", stdin=join_paths(deleted))
        git.run(*update, "--add", "--remove", "--replace", "--stdin", stdin=join_paths(edited))
        tree = git.run(*_WHOLE_INDEX, "write-tree")
        commit = git.create_commit(tree, [repository.head], "peer", message)
        changes = list_changes(git, repository.head, tree)
        revisions = f"{commit}\n^{repository.head}\n"
        return TreeSnapshot(
            parent=repository.head,
            commit=commit,
            tree=tree,
            pack=git.run_binary("pack-objects", "-q", "--revs", "--stdout", stdin=revisions),
            changes=changes,
            contents=_read_contents(git, changes),
            untracked=[path for path in paths if status[path] == "??"],
            filtered=sorted(filtered),
            nested=nested,
        )


def list_edited_submodules(top: str) -> list[str]:
    """Return the submodules of a working tree that have uncommitted changes, at any depth."""
    entries = split_paths(Git.with_user_config(top).run("ls-files", "-z", "--stage"))
    edited = []
    for path in (entry.partition("\t")[2] for entry in entries if entry.startswith(SUBMODULE_MODE)):
        directory = os.path.join(top, path)
        if os.path.islink(directory) or not os.path.exists(os.path.join(directory, ".git")):
            continue
        # Git cannot compare a filtered file without running its filter.
        status = read_status(Git.with_user_config(directory), ":(attr:!filter)")
        if status or list_edited_submodules(directory):
            edited.append(path)
    return edited


def update_working_tree(
    repository: UserRepository, mirror: TaskMirror, old: str, new: str, *, dry_run: bool = False
) -> None:
    """Apply the change between two commits to the user's files, and stage nothing.

    The caller must check that no ignored file is in the way, because git would overwrite it.

    Args:
        repository: The user's repository, opened at the top of its working tree.
        mirror: The mirror that has both commits.
        old: A snapshot of the working tree.
        new: The commit with the wanted files.
        dry_run: Whether only to check that the change can be applied.

    Raises:
        PartialUpdateError: A write failed, and some files could not be restored.
        SomaError: An affected file differs from `old` or cannot be written. Nothing was changed.
    """
    paths = mirror.list_changed_files(old, new)
    for path in paths:
        directory = next(filter(Path.is_dir, Path(repository.path, path).parents))
        if not os.access(directory, os.W_OK):
            raise SomaError(f"the directory of {format_paths([path])} is not writable")
    with _open_temporary_index(repository, mirror.objects) as (git, _):
        git.run(*_WHOLE_INDEX, "read-tree", old)
        git.run(*_WHOLE_INDEX, "update-index", "-q", "--ignore-submodules", "--refresh")
        update = (*_WHOLE_INDEX, "read-tree", "-m", "-u", "--no-sparse-checkout")
        with open_temporary_directory("peer-tree-") as folder:
            backup = _FileBackup(repository.path, () if dry_run else paths, folder)
            # An edit made during the backup is refused here, so that no rollback undoes it.
            git.run(*update, "--dry-run", old, new)
            if dry_run:
                return
            try:
                git.run_to_completion(*update, old, new)
            except SomaError as error:
                try:
                    backup.restore()
                except OSError as restore_error:
                    raise PartialUpdateError(str(error)) from restore_error
                raise


class _FileBackup:
    """Copies of the files that an update replaces. Restoring them needs no additional space."""

    def __init__(self, top: str, paths: Iterable[str], folder: str) -> None:
        root = Path(top).resolve()
        self._paths = [root / path for path in paths]
        parents = {parent for path in self._paths for parent in path.parents}
        self._new_directories = [path for path in parents if not _is_real_directory(path)]
        files = filter(_is_file_or_link, self._paths)
        self._copies = {path: Path(folder, str(number)) for number, path in enumerate(files)}
        try:
            for path, copy in self._copies.items():
                shutil.copy2(path, copy, follow_symlinks=False)
        except OSError as error:
            raise SomaError(f"the files cannot be backed up: {error.strerror}") from error

    def restore(self) -> None:
        """Delete what the update has written and put the old files back, or raise OSError."""
        for path in filter(_is_file_or_link, self._paths):
            copy = self._copies.get(path)
            if copy is None or not _is_same_file(path, copy):
                path.unlink()
        for directory in filter(_is_real_directory, sorted(self._new_directories, reverse=True)):
            if not any(directory.iterdir()):
                directory.rmdir()
        for path, copy in self._copies.items():
            if not _is_file_or_link(path):
                path.parent.mkdir(parents=True, exist_ok=True)
                if path.is_dir():
                    path.rmdir()  # Otherwise the file would be moved into it.
                shutil.move(copy, path)


def _is_real_directory(path: Path) -> bool:
    """Return whether a path is a directory that is reached without following a symbolic link."""
    return os.path.isdir(path) and not any(map(os.path.islink, (path, *path.parents)))


def _is_file_or_link(path: Path) -> bool:
    return _is_real_directory(path.parent) and (os.path.islink(path) or os.path.isfile(path))


def _is_same_file(path: Path, copy: Path) -> bool:
    if path.is_symlink() or path.lstat().st_mode != copy.lstat().st_mode:
        return False
    return filecmp.cmp(path, copy, shallow=False)


def list_ignored_additions(
    repository: UserRepository, mirror: TaskMirror, old: str, new: str
) -> list[str]:
    """Return the files that a change adds although the user's rules, or its own, ignore them.

    If git cannot tell, all added files are returned. The rules of every working tree count.
    """
    changes = list_changes(mirror.git, old, new)
    # The prefix keeps a name from being read as a pathspec's magic.
    added = [f"./{change.path}" for change in changes if change.old_mode == "000000"]
    rules = [change for change in changes if Path(change.path).name.lower() == ".gitignore"]
    stdin = join_paths(added)
    ignored = set[str]()
    with open_temporary_directory("peer-tree-") as folder:
        try:
            for path, content in _read_contents(mirror.git, rules).items():
                file = Path(folder, path).resolve()
                file.relative_to(Path(folder).resolve())  # This raises ValueError if it is outside.
                file.parent.mkdir(parents=True, exist_ok=True)
                file.write_bytes(content)
            tops = [*map(str, repository.checkouts), *([folder] if rules else [])]
            for top in tops if added else ():
                check = ("-C", top, "check-ignore", "--no-index", "-z", "--stdin")
                layout = {"GIT_DIR": repository.git_directory, "GIT_WORK_TREE": top}
                output = repository.user_git.run(*check, stdin=stdin, max_status=1, **layout)
                ignored.update(split_paths(output))
        except OSError, ValueError, SomaError:
            ignored.update(added)
    return sorted(path.removeprefix("./") for path in ignored)


def restore_torn_files(mirror: TaskMirror, current: str, old: str, new: str) -> str:
    """Return the tree of a snapshot without the traces of an interrupted `update_working_tree`.

    Git deletes each file and then writes it. A file that is missing, or has the start of its new
    content, therefore gets its old content. Any other difference is an edit of the user.

    Args:
        mirror: The mirror that has the three commits.
        current: A snapshot of the working tree after the interruption.
        old: The snapshot before the update.
        new: The commit with the files that were being written.
    """
    git = mirror.git
    intended = {change.path: change for change in list_changes(git, old, new)}
    originals = {change.path: change for change in list_changes(git, new, old)}
    entries = []
    for change in list_changes(git, old, current):
        if goal := intended.get(change.path):
            written, wanted = (
                _read_contents(git, [version]).get(change.path, b"") for version in (change, goal)
            )
            if wanted.startswith(written):
                original = originals[change.path]
                entries.append(f"{original.new_mode} {original.new_hash}\t{change.path}")
    with open_temporary_directory("peer-tree-") as folder:
        index = os.path.join(folder, "index")
        git.run("read-tree", current, GIT_INDEX_FILE=index)
        git.run(
            "update-index", "-z", "--index-info", stdin=join_paths(entries), GIT_INDEX_FILE=index
        )
        return git.run("write-tree", GIT_INDEX_FILE=index)


@contextmanager
def _open_temporary_index(repository: UserRepository, objects: str) -> Iterator[tuple[Git, str]]:
    """Yield a runner that reads `objects` and writes none there, and the path of its index."""
    with open_temporary_directory("peer-tree-") as folder:
        index = os.path.join(folder, "index")
        git = Git.with_user_config(
            repository.path,
            GIT_WORK_TREE=repository.path,
            GIT_INDEX_FILE=index,
            GIT_OBJECT_DIRECTORY=folder,
            GIT_ALTERNATE_OBJECT_DIRECTORIES=quote_path(objects),
        )
        yield git, index


def _require_no_operation(state_directory: str, status: dict[str, str]) -> None:
    conflicts = [path for path, code in status.items() if "U" in code or code in ("AA", "DD")]
    detail = f", with conflicts in {format_paths(conflicts)}" if conflicts else ""
    for marker, name in _OPERATIONS.items():
        if os.path.lexists(os.path.join(state_directory, marker)):
            raise UsageError(f"a git {name} is unfinished{detail}; finish or abort it first")
    if conflicts:
        raise UsageError(f"a git merge is unfinished{detail}; resolve and `git add` them first")


def _check_size(top: str, paths: Sequence[str]) -> None:
    sizes = {}
    for path in paths:
        with suppress(OSError):
            sizes[path] = os.lstat(os.path.join(top, path)).st_size
    if sum(sizes.values()) > MAX_CHANGED_BYTES:
        largest = format_paths([max(sizes, key=sizes.__getitem__)])
        raise UsageError(
            f"the uncommitted files exceed {MAX_CHANGED_BYTES >> 20} MiB; add large ones, such as "
            f"{largest}, to .gitignore"
        )


def _read_contents(git: Git, changes: Sequence[Change]) -> dict[str, bytes]:
    files = [change for change in changes if change.new_mode not in ("000000", SUBMODULE_MODE)]
    contents = read_blobs(git, [file.new_hash for file in files])
    return {file.path: content for file, content in zip(files, contents, strict=True)}
