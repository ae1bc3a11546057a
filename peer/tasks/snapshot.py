"""Turn an agent's working directory into a git tree.

This is the only git operation that reads paths an agent can write, so it runs as one confined
process. That process uses the peer's git directory and index, never the agent's. It can write only
to a scratch directory, which is deleted unread: the new objects come back as a pack on standard
output and are checked like those of another peer.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence

from peer.core.deletion import delete_tree, is_real_directory
from peer.tasks.bundles import store_pack
from peer.tasks.git import SUBMODULE_MODE, BoundedOutput, Git, find_git, join_paths, split_paths
from peer.tasks.mirror import Mirror, StagingRepository, borrow_objects
from peer.tasks.read_only import ChangeRefusedError, format_paths, list_changes, mask_syntax
from soma_protocol.errors import SomaError
from soma_protocol.records import record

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
# As an alias, the script runs in git's own shell, which also exists on Windows. It avoids
# `git add`, which runs the programs that a nested repository configures. Deletions come first
# because a link or file may have replaced a directory. New files are listed against an index
# without submodules, so that files inside a submodule are noticed.
_SCRIPT = r"""!set -e
echo snapshot started
cd "$GIT_WORK_TREE"
ulimit -f 2097152 2>/dev/null || :
pipe=$(find . -type p -ipath '*/.git*' 2>/dev/null | head -n 1)
if [ -n "$pipe" ]; then echo "fatal: $pipe is a named pipe" >&2; exit 1; fi
names=$SNAPSHOT_SCRATCH/names
git diff-files -z --name-only --diff-filter=D --ignore-submodules=dirty >"$names"
git update-index -z --force-remove --stdin <"$names"
git ls-files -z --modified >"$names"
git update-index -z --add --remove --replace --stdin <"$names"
(
  cp "$GIT_INDEX_FILE" "$GIT_INDEX_FILE.files"
  GIT_INDEX_FILE=$GIT_INDEX_FILE.files
  git update-index -z --force-remove --stdin <"$SNAPSHOT_SCRATCH/submodules"
  git ls-files -z --others --exclude-standard >"$names"
)
git update-index -z --add --remove --replace --stdin <"$names"
tree=$(git write-tree)
cat "$names"
printf '\000'
git ls-files -z --others --ignored --exclude-standard --directory --no-empty-directory
printf '\000%s\n' "$tree"
printf '%s\n^%s\n' "$tree" "$SNAPSHOT_PARENT" | git pack-objects -q --revs --window=0 --stdout
"""


@record
class Snapshot:
    """An agent's working directory saved as a git tree, and the paths that were left out.

    Attributes:
        tree: The hash of the tree.
        ignored_paths: The paths that git ignores.
        reserved_paths: The new files with content that have the name of a placeholder.
    """

    tree: str
    ignored_paths: tuple[str, ...]
    reserved_paths: tuple[str, ...] = ()


def run_unconfined(readable: Sequence[str], writable: Sequence[str]) -> Sequence[str]:
    """Return an empty command prefix, so that git runs directly and not inside a sandbox.

    This is the `Confine` function for use without a sandbox, so it ignores the paths.
    """
    return ()


def take_snapshot(
    directory: str, parent: str, mirror: Mirror, staging: StagingRepository, confine: Confine
) -> Snapshot:
    """Save an agent's working directory as a git tree in a temporary repository.

    Args:
        directory: The working directory. Ignored files are left out unless `parent` tracks them.
        parent: The commit on which the agent worked.
        mirror: The peer's private repository, which has `parent`.
        staging: The repository that receives the objects.
        confine: Provides the sandbox for the process that reads `directory`.

    Raises:
        ChangeRefusedError: The directory holds a nested repository, is too large or is unreadable.
        SomaError: The sandbox did not start.
    """
    if not is_real_directory(directory):
        raise ChangeRefusedError("the working directory was deleted or replaced; redo the work")
    output = _run_script(directory, parent, mirror, staging, confine)
    if not output.stdout.startswith(_STARTED):
        raise SomaError(f"cannot start git to save the working directory: {output.error}")
    # Git only warns about a directory that it cannot read, and its files would be lost silently.
    skipped = re.search(r"could not open directory.*", output.stderr)
    error = output.error or (skipped[0] if skipped else "")
    header = _OUTPUT.match(output.stdout, len(_STARTED))
    if error or header is None:
        raise _refuse_unreadable(error or "git did not report the hash of the saved files")
    nested_repositories = [
        path
        for path in split_paths(os.fsdecode(header["new"]))
        if path.endswith("/") and path.partition("/")[0] not in PLACEHOLDERS
    ]
    if nested_repositories:
        raise ChangeRefusedError(
            "a result cannot contain nested repositories or checked-out submodules; delete the"
            f" content or the .git directory of {format_paths(nested_repositories)}"
        )
    try:
        store_pack(staging, output.stdout[header.end() :], strict=True)
    except SomaError as failure:
        raise _refuse_unreadable(str(failure)) from failure
    snapshot = Snapshot(header["tree"].decode(), tuple(split_paths(os.fsdecode(header["ignored"]))))
    return _remove_placeholders(staging.git, parent, snapshot)


def _refuse_unreadable(reason: str) -> ChangeRefusedError:
    return ChangeRefusedError(
        f"the working directory cannot be committed ({mask_syntax(reason)}); delete the files that"
        " cause this, or add them to .gitignore"
    )


def _run_script(
    directory: str, parent: str, mirror: Mirror, staging: StagingRepository, confine: Confine
) -> BoundedOutput:
    scratch = os.path.join(os.path.dirname(staging.path), _SCRATCH)
    delete_tree(scratch)
    try:
        borrow_objects(os.path.join(scratch, "objects"), mirror)
        staging.git.run("read-tree", parent, GIT_INDEX_FILE=os.path.join(scratch, "index"))
        with open(os.path.join(scratch, "submodules"), "wb") as file:
            file.write(os.fsencode(join_paths(_list_submodules(staging.git, parent))))
        staging.git.run("config", "alias.snapshot", _SCRIPT)
        # The sandbox's own programs run unconfined, so they must not start in `directory`.
        git = Git.isolated(
            staging.path,
            GIT_DIR=staging.path,
            GIT_WORK_TREE=directory,
            GIT_INDEX_FILE=os.path.join(scratch, "index"),
            GIT_OBJECT_DIRECTORY=os.path.join(scratch, "objects"),
            SNAPSHOT_SCRATCH=scratch,
            SNAPSHOT_PARENT=staging.git.resolve_tree(parent),
        )
        prefix = confine([directory, staging.path, mirror.objects, find_git()], [scratch])
        return git.run_bounded("snapshot", max_bytes=MAX_SNAPSHOT_BYTES, prefix=prefix)
    finally:
        delete_tree(scratch)


def _list_submodules(git: Git, commit: str) -> list[str]:
    entries = split_paths(git.run("ls-tree", "-r", "-z", commit))
    return [entry.partition("\t")[2] for entry in entries if entry.startswith(SUBMODULE_MODE)]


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
