"""Find work that an agent has left in git, but not in the files of its working directory.

It can be on a branch or tag, in a stash, on a detached HEAD that the agent has left, in a linked
worktree, or in a clone inside the working directory or the sandbox's home. Commits that the agent
has discarded, for example by amending them or by deleting their branch, do not count.

A confined script does the search, as for a snapshot. It reads the agent's refs as text and borrows
its objects, so that git never loads the agent's configuration or index. Only names are returned.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence

from peer.coding.code.git.snapshot import Confine, open_reader
from peer.coding.tasks.git.mirror import StagingRepository, TaskMirror
from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.platform.deletion import is_real_directory
from peer.platform.encoding import decode_losslessly
from peer.platform.shell import join_posix

MAX_DIFF_BYTES = 64 << 20  # For all places together.
_UNREADABLE = "git data that cannot be read"
_CHANGE_PREFIXES = (b"new mode ", b"new file mode ", b"deleted file mode ")

# For each place, this prints its name, its change, and the result's change since the same commit.
# An empty line ends each field, because a diff without context has none.
_SCRIPT = r"""
read_file() { if [ -f "$1" ]; then cat "$1"; fi; }
resolve() { git rev-parse -q --verify --end-of-options "$1^{commit}" 2>/dev/null; }
print_name() { printf '%s' "$1" | tr '\n' ' '; printf '\n\n'; }
print_diff() {
  eval "set -- $1 $2 -- $(cat "$SNAPSHOT_SCRATCH/exclusions")"
  echo diff
  git diff-tree -r -p -U0 --full-index --no-renames --ignore-submodules "$@"
  echo
}
# The arguments are a name, a commit, and the commit or tree that has the work.
report() {
  fork=$(git merge-base "$2" "$STRAY_BASE" $known) || fork=$STRAY_BASE
  [ "$fork" != "$3" ] || return 0
  print_name "$1"
  print_diff "$fork" "$3"
  print_diff "$fork" "$STRAY_RESULT"
}
list_loose_refs() {
  for file in "$1"/*; do
    if [ -L "$file" ]; then :
    elif [ -d "$file" ]; then list_loose_refs "$file"
    elif [ -f "$file" ]; then printf '%s %s\n' "$(cat "$file")" "${file#"$store"/}"; fi
  done
}
# The user may have thousands of tags, and none of them is the agent's work.
omit_user_refs() {
  awk 'BEGIN { while ((getline ref <(ENVIRON["SNAPSHOT_SCRATCH"] "/refs")) > 0) known[ref] }
    !($0 in known)'
}
list_refs() {
  list_loose_refs "$store/refs/$1"
  read_file "$store/packed-refs" | ${2:-cat} | while read -r hash ref; do
    case $ref in "refs/$1"/*) [ -f "$store/$ref" ] || printf '%s %s\n' "$hash" "$ref" ;; esac
  done
}
read_head() {
  value=$(read_file "$1/HEAD")
  resolve "$(list_refs heads | {
    while read -r hash ref; do [ "ref: $ref" != "$value" ] || value=$hash; done
    printf '%s' "$value"
  })"
}
# The arguments are a name, a working directory and its git directory.
report_files() (
  commit=$(read_head "$3") || commit=$STRAY_BASE
  if [ ! -e "$2/.git" ]; then
    print_name "$1"
    printf 'unreadable\n\ndiff\n\n'
    exit
  fi
  cd "$2"
  GIT_WORK_TREE=$PWD
  git read-tree "$commit"
  git ls-files -z --modified --others --exclude-standard >"$SNAPSHOT_SCRATCH/names"
  git update-index -z --add --remove --replace --stdin <"$SNAPSHOT_SCRATCH/names"
  tree=$(git write-tree)
  report "$1" "$commit" "$tree"
)
report_store() {
  { list_refs heads omit_user_refs; list_refs tags omit_user_refs; } | while read -r hash ref; do
    case $ref in refs/tags/*) kind=tag ;; *) kind=branch ;; esac
    [ "$hash" != "$head" ] && commit=$(resolve "$hash") || continue
    report "$kind ${ref#refs/*/}$1" "$commit" "$commit"
  done
  read_file "$store/logs/refs/stash" | while read -r _ hash _; do
    commit=$(resolve "$hash") || continue
    # The third parent of a stash has its untracked files.
    git read-tree "$commit" $(resolve "$commit^3")
    tree=$(git write-tree)
    report "the stash$1" "$commit" "$tree"
  done
  read_file "$store/logs/HEAD" |
    sed -nE 's/^([0-9a-f]+) .*checkout: moving from [0-9a-f]{40,} to .*/\1/p' |
    while read -r hash; do
      commit=$(resolve "$hash") || continue
      report "detached commit $(printf %.12s "$commit")$1" "$commit" "$commit"
    done
  for entry in "$store"/worktrees/*; do
    [ -f "$entry/gitdir" ] || continue
    path=$(cat "$entry/gitdir")
    case $path in ../*) path=$entry/$path ;; esac
    report_files "worktree ${entry##*/}$1" "${path%/.git}" "$entry"
  done
}
alternates=$GIT_OBJECT_DIRECTORY/info/alternates
store=$STRAY_GIT_DIRECTORY
printf '%s\n' "$store/objects" >>"$alternates"
head=$(read_head "$store") || :
known=$head
report_store ""
find "$PWD" ${STRAY_HOME:+"$STRAY_HOME"} -maxdepth 5 -type d -name .git -prune 2>/dev/null |
  while IFS= read -r store; do
    [ "$store" != "$PWD/.git" ] || continue
    # A repository without the base is another project, such as a dependency.
    GIT_OBJECT_DIRECTORY=$store/objects git cat-file -e "$STRAY_BASE" 2>/dev/null || continue
    printf '%s\n' "$store/objects" >>"$alternates"
    known="$head $(list_refs remotes | while read -r hash _; do resolve "$hash" || :; done)"
    clone=${store%/.git}
    report_files "clone ${clone##*/}" "$clone" "$store"
    report_store " of clone ${clone##*/}"
  done
"""


def find_stray_work(
    directory: str,
    base: str,
    result: str,
    mirror: TaskMirror,
    staging: StagingRepository,
    confine: Confine,
    excluded_paths: Sequence[str],
    *,
    user_refs: bytes,
) -> list[str]:
    """Return the untrusted names of the places with changes that a snapshot lacks.

    A place that cannot be read, such as a worktree in a deleted temporary directory, is included.

    Args:
        directory: The agent's working directory.
        base: The commit on which the agent worked.
        result: The snapshot's commit, which is a child of `base`.
        mirror: The peer's private repository, which has both.
        staging: A repository with the user's rules for line endings and ignored files.
        confine: Provides the sandbox for the search.
        excluded_paths: The paths that never become part of a result.
        user_refs: The lines of `packed-refs` with which the checkout was created.

    Raises:
        SomaError: The sandbox did not start.
    """
    home = f"{directory}.home" if is_real_directory(f"{directory}.home") else ""

    def confine_with_home(readable: Sequence[str], writable: Sequence[str]) -> Sequence[str]:
        return confine([*readable, home] if home else readable, writable)

    with open_reader(directory, mirror, staging, confine_with_home) as reader:
        exclusions = [f":(top,literal,exclude){path}" for path in excluded_paths]
        reader.write_text("exclusions", join_posix(exclusions))
        reader.write_text("refs", decode_losslessly(user_refs))
        try:
            output = reader.run(
                _SCRIPT,
                directory,
                "index",
                MAX_DIFF_BYTES,
                STRAY_BASE=base,
                STRAY_RESULT=result,
                STRAY_GIT_DIRECTORY=f"{directory}/.git".replace(os.sep, "/"),
                STRAY_HOME=home,
            )
        except ChangeRefusedError:
            return [_UNREADABLE]
    fields = output.split(b"\n\n")
    places = zip(fields[::3], fields[1::3], fields[2::3], strict=False)
    return sorted(
        {
            name.decode(errors="replace")
            for name, stray_diff, result_diff in places
            if stray_diff == b"unreadable" or not _is_contained(stray_diff, result_diff)
        }
    )


def _is_contained(stray_diff: bytes, result_diff: bytes) -> bool:
    """Return whether the result adds and removes at least the same lines in the same files.

    A three-way merge would report a conflict as soon as the agent had edited an adjacent line.
    """
    stray = _count_changes(stray_diff)
    result = _count_changes(result_diff)
    return +stray <= +result and -stray <= -result


def _count_changes(diff: bytes) -> Counter[tuple[bytes, bytes]]:
    """Count by file how often a diff adds each line, minus how often it removes the line."""
    changes = Counter[tuple[bytes, bytes]]()
    file_header = previous_line = b""
    for line in diff.split(b"\n"):
        if line.startswith(b"diff --git "):
            file_header = line
        elif line.startswith((b"+", b"-")):
            changes[file_header, line[1:]] += 1 if line.startswith(b"+") else -1
        elif line.startswith(_CHANGE_PREFIXES):
            changes[file_header, line] += 1
        elif line.startswith(b"Binary files "):  # The previous line has the hash of the content.
            changes[file_header, previous_line] += 1
        previous_line = line
    return changes
