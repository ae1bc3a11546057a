"""Turn an agent's working directory into a git tree, or bring it to another one.

Only `ConfinedReader` runs git on paths that an agent can write, always as a confined process. That
process uses the peer's git directory and index, never the agent's. For a snapshot it can write only
to a scratch directory, which is deleted unread: the new objects come back as a pack on standard
output and are checked like those of another peer.

Submodules and Git LFS files may have been filled in, by `peer.coding.code.git.clone`
or by a setup command. They are compared with the hashes in the parent commit, so the snapshot needs
only the mirror. Each submodule that is checked out takes one more confined process, which reads the
submodule's objects but not its configuration or index. No object of a submodule becomes part of the
result.

Git cannot compare a Git LFS file without running `git-lfs`, so `FileMatcher` hashes it. That class
follows no link, and returns only its answer, never any content.
"""

from __future__ import annotations

import hashlib
import os
import re
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from peer.coding.tasks.git.bundles import store_pack
from peer.coding.tasks.git.command import (
    BOUNDED_TIMEOUT_S,
    SUBMODULE_MODE,
    Git,
    find_git,
    infer_object_format,
    join_paths,
    split_paths,
)
from peer.coding.tasks.git.external_content import (
    LfsFile,
    TreeEntry,
    format_lfs_pointer,
    list_external_content,
)
from peer.coding.tasks.git.mirror import StagingRepository, TaskMirror, borrow_objects
from peer.coding.tasks.git.objects import list_changes
from peer.coding.tasks.git.path_text import format_paths, mask_syntax
from peer.coding.tasks.git.read_only import (
    REGULAR_FILE_MODES,
    ChangeRefusedError,
    refuse_submodule_changes,
)
from peer.coding.tasks.git.rules import append_settings
from peer.home.clock import SystemClock
from peer.platform.deletion import delete_tree, is_real_directory
from peer.platform.encoding import decode_losslessly, encode_losslessly
from peer.platform.files import HAS_PERMISSION_BITS
from peer.platform.shell import join_posix
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import record, replace

# Maps the readable and the writable paths to the sandbox arguments that precede a command.
Confine = Callable[[Sequence[str], Sequence[str]], Sequence[str]]

# Sandboxes mount empty files and directories with these names, which remain after a kill.
PLACEHOLDERS = (
    ".bash_profile",
    ".bashrc",
    ".claude",
    ".gitconfig",
    ".gitmodules",
    ".idea",
    ".mcp.json",
    ".profile",
    ".ripgreprc",
    ".vscode",
    ".zprofile",
    ".zshrc",
)
MAX_SNAPSHOT_BYTES = 1 << 30  # The new and changed files of one attempt, compressed.

_SCRATCH = "snapshot"  # In a task's folder.
_STARTED = b"snapshot started\n"
_OUTPUT = re.compile(
    rb"(?P<new>(?:[^\0]+\0)*+)\0(?P<ignored>(?:[^\0]+\0)*+)\0(?P<tree>[0-9a-f]+)\n"
)
_SUBMODULE_OUTPUT = re.compile(rb"(?P<entries>(?:[^\0]+\0)*+)\0(?P<modified>(?:[^\0]+\0)*+)")
_MARKER = ".peer-submodule"
# As an alias, a script runs in git's own shell, which also exists on Windows. There, `find` may be
# an unrelated program that prints an error instead of a path.
_PREAMBLE = r"""set -e
echo snapshot started
cd "$GIT_WORK_TREE"
ulimit -f 2097152 2>/dev/null || :
pipe=$(find . -type p -ipath '*/.git*' 2>/dev/null | head -n 1)
case $pipe in ./*) echo "fatal: $pipe is a named pipe" >&2; exit 1 ;; esac
"""
# This script prints nothing if the directory is no repository with the submodule's commit.
_SUBMODULE_SCRIPT = r"""
GIT_OBJECT_DIRECTORY=$(git rev-parse --resolve-git-dir "$PWD/.git")/objects || exit 0
rm -f "$GIT_INDEX_FILE"
git read-tree "$SNAPSHOT_PARENT" || exit 0
git ls-files -z --stage
printf '\000'
git ls-files -z --modified
"""
# This script avoids `git add`, which runs the programs that a nested repository configures.
# Deletions come first because a link or file may have replaced a directory. New files are listed
# against an index that has each submodule's files in its place, so that additions are noticed.
_SCRIPT = r"""
names=$SNAPSHOT_SCRATCH/names
git update-index -z --assume-unchanged --stdin <"$SNAPSHOT_SCRATCH/expanded"
git diff-files -z --name-only --diff-filter=D --ignore-submodules=dirty >"$names"
git update-index -z --force-remove --stdin <"$names"
git ls-files -z --modified >"$names"
git update-index -z --add --remove --replace --stdin <"$names"
(
  cp "$GIT_INDEX_FILE" "$GIT_INDEX_FILE.files"
  GIT_INDEX_FILE=$GIT_INDEX_FILE.files
  git update-index -z --index-info <"$SNAPSHOT_SCRATCH/submodules"
  eval "set -- $(cat "$SNAPSHOT_SCRATCH/exclusions")"
  git ls-files -z --others --exclude-standard "$@" >"$names"
)
git update-index -z --add --remove --replace --stdin <"$names"
tree=$(git write-tree)
cat "$names"
printf '\000'
git ls-files -z --others --ignored --exclude-standard --directory --no-empty-directory
printf '\000%s\n' "$tree"
printf '%s\n^%s\n' "$tree" "$SNAPSHOT_PARENT" | git pack-objects -q --revs --window=0 --stdout
"""
# A two-way merge touches only the files that differ, and fails if one of them has been modified.
_MOVE_SCRIPT = r"""
git read-tree "$SNAPSHOT_PARENT"
git update-index -q --ignore-submodules --refresh >/dev/null || :
git read-tree -m -u "$SNAPSHOT_PARENT" "$SNAPSHOT_TARGET"
"""
_CHUNK_BYTES = 1 << 20


@record
class Snapshot:
    """An agent's working directory saved as a git tree, and the paths that were left out.

    Attributes:
        tree: The hash of the tree.
        ignored_paths: The paths that git ignores.
        reserved_paths: The paths that were left out although git does not ignore them: excluded
            paths, and new files with content that have the name of a placeholder.
    """

    tree: str
    ignored_paths: tuple[str, ...]
    reserved_paths: tuple[str, ...] = ()


@record
class ConfinedReader:
    """Runs scripts that read an agent's files. `prefix` is the command that starts the sandbox."""

    staging: StagingRepository
    scratch: str
    prefix: Sequence[str]

    def write_list(self, name: str, lines: Sequence[str]) -> None:
        """Write a NUL-separated list to a new file in the scratch directory."""
        self.write_text(name, join_paths(lines))

    def write_text(self, name: str, text: str) -> None:
        """Write a new file in the scratch directory."""
        # An earlier script could write here, so an existing name may be a link.
        with open(os.path.join(self.scratch, name), "xb") as file:
            file.write(encode_losslessly(text))

    def run(
        self,
        script: str,
        working_tree: str,
        index_name: str,
        max_bytes: int | None = None,
        /,
        **variables: str,
    ) -> bytes:
        """Run a script in a directory, with an index in the scratch directory; return its output.

        Raises:
            ChangeRefusedError: The script failed or could not read everything.
            SomaError: The sandbox did not start.
        """
        # The sandbox's own programs run unconfined, so they must not start in `working_tree`.
        git = Git.isolated(
            self.staging.path,
            GIT_DIR=self.staging.path,
            GIT_WORK_TREE=working_tree,
            GIT_INDEX_FILE=os.path.join(self.scratch, index_name),
            GIT_OBJECT_DIRECTORY=os.path.join(self.scratch, "objects"),
            SNAPSHOT_SCRIPT=_PREAMBLE + script,
            SNAPSHOT_SCRATCH=self.scratch,
            **variables,
        )
        max_bytes = max_bytes or MAX_SNAPSHOT_BYTES
        output = git.run_bounded("snapshot", max_bytes=max_bytes, prefix=self.prefix)
        if not output.stdout.startswith(_STARTED):
            raise SomaError(f"cannot start git to save the working directory: {output.error}")
        # Git only warns about a directory that it cannot read, whose files would be lost silently.
        skipped = re.search(r"could not open directory.*", output.stderr)
        if error := output.error or (skipped[0] if skipped else ""):
            raise _refuse_unreadable(error)
        return output.stdout.removeprefix(_STARTED)


def run_unconfined(readable: Sequence[str], writable: Sequence[str]) -> Sequence[str]:
    """Return an empty command prefix, so that git runs directly and not inside a sandbox.

    This is the `Confine` function for use without a sandbox, so it ignores the paths.
    """
    return ()


def take_snapshot(
    directory: str,
    parent: str,
    mirror: TaskMirror,
    staging: StagingRepository,
    confine: Confine,
    excluded_paths: Sequence[str] = (),
) -> Snapshot:
    """Save an agent's working directory as a git tree in a temporary repository.

    Args:
        directory: The working directory. Ignored files are left out unless `parent` tracks them.
        parent: The commit on which the agent worked.
        mirror: The peer's private repository, which has `parent`.
        staging: The repository that receives the objects.
        confine: Provides the sandbox for the process that reads `directory`.
        excluded_paths: Untracked paths to leave out, whatever `.gitignore` says.

    Raises:
        ChangeRefusedError: The directory holds a nested repository or changes inside a submodule,
            is too large or is unreadable.
        SomaError: The sandbox did not start.
    """
    if not is_real_directory(directory):
        raise ChangeRefusedError("the working directory was deleted or replaced; redo the work")
    content = list_external_content(staging.git, parent)
    files = FileMatcher(directory)
    with open_reader(directory, mirror, staging, confine) as reader:
        staging.git.run("read-tree", parent, GIT_INDEX_FILE=os.path.join(reader.scratch, "index"))
        submodule_files = _verify_submodules(reader, files, directory, content.submodules)
        # Mode 0 removes an entry.
        index_changes = [f"0 {entry.hash}\t{entry.path}" for entry in content.submodules]
        index_changes += [f"{entry.mode} {entry.hash}\t{entry.path}" for entry in submodule_files]
        reader.write_list("submodules", index_changes)
        expanded = [file.entry.path for file in content.lfs_files if files.has_content(file)]
        reader.write_list("expanded", expanded)
        reader.write_text("exclusions", join_posix(map(_format_exclusion, excluded_paths)))
        parent_tree = staging.git.resolve_tree(parent)
        output = reader.run(_SCRIPT, directory, "index", SNAPSHOT_PARENT=parent_tree)
    header = _OUTPUT.match(output)
    if header is None:
        raise _refuse_unreadable("git did not report the hash of the saved files")
    new_paths = split_paths(decode_losslessly(header["new"]))
    prefixes = tuple(f"{entry.path}/" for entry in content.submodules)
    if added_to_submodules := [path for path in new_paths if path.startswith(prefixes)]:
        raise refuse_submodule_changes(added_to_submodules)
    nested_repositories = [
        path
        for path in new_paths
        if path.endswith("/") and path.partition("/")[0] not in PLACEHOLDERS
    ]
    if nested_repositories:
        raise ChangeRefusedError(
            "a result cannot contain nested repositories; delete the .git directory of"
            f" {format_paths(nested_repositories)}, or add the directory to .gitignore if it is not"
            " part of your work"
        )
    try:
        store_pack(staging, output[header.end() :], strict=True)
    except SomaError as failure:
        raise _refuse_unreadable(str(failure)) from failure
    snapshot = Snapshot(
        header["tree"].decode(), tuple(split_paths(decode_losslessly(header["ignored"])))
    )
    if any(path.partition("/")[0] in PLACEHOLDERS for path in new_paths):
        snapshot = _remove_placeholders(staging.git, parent, snapshot)
    ignored_directories = tuple(path for path in snapshot.ignored_paths if path.endswith("/"))
    unignored = [
        path
        for path in excluded_paths
        if path not in snapshot.ignored_paths and not path.startswith(ignored_directories)
    ]
    return replace(snapshot, reserved_paths=(*snapshot.reserved_paths, *unignored))


def move_working_directory(
    directory: str,
    current: str,
    target: str,
    mirror: TaskMirror,
    staging: StagingRepository,
    confine: Confine,
) -> None:
    """Change the files of an agent's working directory from one commit's to another's.

    Ignored files stay, unless the target has a file in their place.

    Args:
        directory: The working directory.
        current: The commit whose files it has.
        target: The commit whose files it gets.
        mirror: The peer's private repository, which has both.
        staging: A repository with the user's rules for line endings and ignored files.
        confine: Provides the sandbox for the process that writes `directory`.

    Raises:
        SomaError: Git or the sandbox failed, and the directory may be partly changed.
    """

    def confine_writer(readable: Sequence[str], writable: Sequence[str]) -> Sequence[str]:
        return confine(readable, [*writable, directory])

    with open_reader(directory, mirror, staging, confine_writer) as writer:
        variables = {"SNAPSHOT_PARENT": current, "SNAPSHOT_TARGET": target}
        writer.run(_MOVE_SCRIPT, directory, "index", **variables)


def _format_exclusion(path: str) -> str:
    """Return the option that excludes one path. It takes precedence over all ignore files."""
    return "--exclude=/" + re.sub(r"[\\*?\[]", r"\\\g<0>", path)


def _refuse_unreadable(reason: str) -> ChangeRefusedError:
    return ChangeRefusedError(
        f"the working directory cannot be committed ({mask_syntax(reason)}); delete the files that"
        " cause this, or add them to .gitignore"
    )


@contextmanager
def open_reader(
    directory: str, mirror: TaskMirror, staging: StagingRepository, confine: Confine
) -> Iterator[ConfinedReader]:
    """Yield a reader for an agent's working directory, and delete its scratch files afterwards."""
    scratch = os.path.join(os.path.dirname(staging.path), _SCRATCH)
    delete_tree(scratch)
    try:
        # A variable arrives unchanged, whereas shells on Windows differ in parsing an argument.
        append_settings({"alias.snapshot": '!eval "$SNAPSHOT_SCRIPT"'}, staging.path)
        borrow_objects(os.path.join(scratch, "objects"), mirror)
        readable = [directory, staging.path, mirror.objects, find_git()]
        yield ConfinedReader(staging, scratch, confine(readable, [scratch]))
    finally:
        delete_tree(scratch)


def _verify_submodules(
    reader: ConfinedReader, files: FileMatcher, directory: str, submodules: Sequence[TreeEntry]
) -> list[TreeEntry]:
    """Verify the files of the submodules that are checked out, including nested ones.

    Returns:
        Their entries, with paths relative to `directory`. A submodule whose commit cannot be read
        has none, so any file in its directory counts as new.

    Raises:
        ChangeRefusedError: A file in a submodule was changed or deleted.
    """
    pending = list(submodules)
    entries = []
    changed_paths = []
    while pending:
        submodule = pending.pop()
        listing = _list_submodule(reader, directory, submodule)
        if listing is None:
            continue
        # Git looks for new files only in a directory that has an entry.
        entries.append(TreeEntry(f"{submodule.path}/{_MARKER}", "100644", submodule.hash))
        for entry, is_modified in listing:
            (pending if entry.mode == SUBMODULE_MODE else entries).append(entry)
            if is_modified and not files.is_unchanged(entry):
                changed_paths.append(entry.path)
    if changed_paths:
        raise refuse_submodule_changes(changed_paths)
    return entries


def _list_submodule(
    reader: ConfinedReader, directory: str, submodule: TreeEntry
) -> list[tuple[TreeEntry, bool]] | None:
    """Return a submodule's entries and whether git finds each modified, or None if it is absent."""
    path = os.path.normpath(os.path.join(os.path.realpath(directory), submodule.path))
    if os.path.realpath(path) != path or not os.path.lexists(os.path.join(path, ".git")):
        return None
    output = reader.run(_SUBMODULE_SCRIPT, path, "submodule-index", SNAPSHOT_PARENT=submodule.hash)
    fields = _SUBMODULE_OUTPUT.fullmatch(output)
    if fields is None:
        return None
    modified = set(split_paths(decode_losslessly(fields["modified"])))
    listing = []
    for line in split_paths(decode_losslessly(fields["entries"])):
        summary, _, name = line.partition("\t")
        mode, object_hash, _ = summary.split()
        listing.append((TreeEntry(f"{submodule.path}/{name}", mode, object_hash), name in modified))
    return listing


def _remove_placeholders(git: Git, parent: str, snapshot: Snapshot) -> Snapshot:
    """Return a snapshot without the placeholders that `parent` does not track.

    In a tracked directory such as `.claude`, only new files that are empty count as placeholders.
    """
    candidates = [
        change
        for change in list_changes(git, parent, snapshot.tree)
        if change.is_added and change.path.partition("/")[0] in PLACEHOLDERS
    ]
    if not candidates:
        return snapshot
    tracked = split_paths(git.run("ls-tree", "-z", "--name-only", parent))
    empty_hash = git.run("hash-object", "--stdin")
    empty_files = [change.path for change in candidates if change.new_hash == empty_hash]
    omitted_files = [
        change.path
        for change in candidates
        if change.new_hash != empty_hash and change.path.partition("/")[0] not in tracked
    ]
    # Mode 0 removes an entry. Unlike --force-remove, this needs no working tree.
    removals = [f"0 {empty_hash}\t{path}" for path in empty_files + omitted_files]
    git.run("read-tree", snapshot.tree)
    git.run("update-index", "-z", "--index-info", stdin=join_paths(removals))
    return Snapshot(git.run("write-tree"), snapshot.ignored_paths, tuple(omitted_files))


class FileMatcher:
    """Compares the files of one directory with git's hashes, within one limit on the total time."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._clock = SystemClock()
        self._deadline_ms = self._clock.monotonic_ms() + BOUNDED_TIMEOUT_S * 1_000

    def has_content(self, file: LfsFile) -> bool:
        """Return whether an LFS file has the content that its pointer names, and its mode."""
        return self._hash_file(file.entry, "sha256", b"") == (file.sha256, file.size)

    def is_unchanged(self, entry: TreeEntry) -> bool:
        """Return whether a file holds an entry's blob, or the LFS content that the blob names.

        Git also reports a file with the blob's exact bytes as modified if an attribute would
        convert its line endings.
        """
        content = self._hash_file(entry, "sha256", b"")
        if content is None:
            return False
        algorithm = infer_object_format(entry.hash)
        sha256, size = content
        pointer = format_lfs_pointer(sha256, size)
        if hashlib.new(algorithm, _format_header(len(pointer)) + pointer).hexdigest() == entry.hash:
            return True
        return self._hash_file(entry, algorithm, _format_header(size)) == (entry.hash, size)

    def _hash_file(self, entry: TreeEntry, algorithm: str, header: bytes) -> tuple[str, int] | None:
        """Return the hash of a header and a file, and the file's size; None if its mode differs.

        Raises:
            ChangeRefusedError: The time limit has passed.
        """
        if entry.mode not in REGULAR_FILE_MODES:
            return None
        try:
            file = open_untrusted_file(self._directory, entry.path)
        except UsageError:
            return None
        with file:
            is_executable = bool(os.fstat(file.fileno()).st_mode & stat.S_IXUSR)
            if HAS_PERMISSION_BITS and is_executable != (entry.mode == "100755"):
                return None
            digest = hashlib.new(algorithm, header)
            while chunk := file.read(_CHUNK_BYTES):
                digest.update(chunk)
                if self._clock.monotonic_ms() > self._deadline_ms:
                    raise ChangeRefusedError(
                        f"read-only files cannot be verified within {BOUNDED_TIMEOUT_S} seconds;"
                        f" delete or restore large files such as {format_paths([entry.path])}"
                    )
            return digest.hexdigest(), file.tell()


def _format_header(size: int) -> bytes:
    """Return the header that git hashes before the content of a blob with this size in bytes."""
    return b"blob %d\0" % size
