"""Compare two trees file by file, with a size limit for each file's patch.

Paths and patches are untrusted. Bytes that are not UTF-8 are kept as surrogates; `escape_bytes`
turns such a text into valid Unicode.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from peer.coding.tasks.git.command import Git, GitError

ABSENT_MODE = "000000"
EXECUTABLE_MODE = "100755"
MAX_PATCH_CHARS = 512 << 10
MAX_LOCK_FILE_PATCH_CHARS = 8 << 20
MAX_OUTPUT_BYTES = 32 << 20  # For one run of git.

# Git prints no patch for a file above its threshold. Each is tried until the output fits.
_THRESHOLDS = ("16m", "256k", "16k", "1k")
_MAX_RETRIED_FILES = 100
_OPTIONS = ("-r", "--find-renames", "--no-ext-diff", "--no-textconv", "--ignore-submodules=none")
_LOCK_FILE = re.compile(r"(\.lock|[.-]lock\.(json|yaml)|shrinkwrap\.json|\bgo\.sum)\Z")


class FilePatch(NamedTuple):
    """The change of one file, as git reports it.

    Attributes:
        status: Git's letter, such as `A`, `D`, `M` or `R`.
        old_blob: The object's ID before the change, or "" if the file is new.
        new_blob: The object's ID after the change, or "" if the file is deleted.
        is_binary: Whether a version is binary or larger than 16 MiB, so that there is no patch.
        patch: The hunks in unified format, or "" if they were not read or are too large.
    """

    status: str
    old_path: str
    path: str
    old_mode: str
    new_mode: str
    old_blob: str
    new_blob: str
    added: int = 0
    removed: int = 0
    is_binary: bool = False
    patch: str = ""

    @property
    def is_omitted(self) -> bool:
        """Whether lines have changed, but `patch` does not have them."""
        return bool(self.added or self.removed) and not self.patch


def escape_bytes(text: str) -> str:
    """Replace the bytes of a path or patch that are not UTF-8 with backslash escapes."""
    return text.encode(errors="surrogateescape").decode(errors="backslashreplace")


def list_files(git: Git, base: str, tip: str, paths: Sequence[str] = ()) -> list[FilePatch]:
    """Return the changed files without their patches, optionally only those at some paths.

    Raises:
        GitError: Git failed, or the list is too large.
    """
    arguments = ("-z", "--raw", "--numstat", base, tip, "--", *paths)
    listing, is_complete = _run_diff(git, _THRESHOLDS[0], arguments)
    if not is_complete:
        raise GitError("the list of changed files is too large; split the task")
    return list(_parse_listing(listing))


def read_patches(git: Git, base: str, tip: str) -> list[FilePatch]:
    """Return the changed files, each with its patch unless that is too large."""
    files = _read_patches(git, base, tip, ())
    # A lower threshold also drops small changes of large files, so these get a run of their own.
    edited = [file for file in files if file.is_omitted and file.status == "M"]
    edited.sort(key=lambda file: file.added + file.removed)
    if paths := [file.path for file in edited[:_MAX_RETRIED_FILES]]:
        retried = {file.path: file for file in _read_patches(git, base, tip, paths)}
        files = [retried.get(file.path, file) for file in files]
    return [file._replace(patch="") if _is_too_large(file) else file for file in files]


def read_whole_patch(git: Git, base: str, tip: str, path: str) -> list[FilePatch]:
    """Return the change at a path, given as `escape_bytes` returns it, without the file's limit."""
    paths = {
        name
        for file in list_files(git, base, tip)
        if escape_bytes(file.path) == path
        for name in (file.old_path, file.path)
    }
    files = _read_patches(git, base, tip, sorted(paths)) if paths else []
    return [file for file in files if escape_bytes(file.path) == path]


def _is_too_large(file: FilePatch) -> bool:
    limit = MAX_LOCK_FILE_PATCH_CHARS if _LOCK_FILE.search(file.path) else MAX_PATCH_CHARS
    return len(file.patch) > limit


def _read_patches(git: Git, base: str, tip: str, paths: Sequence[str]) -> list[FilePatch]:
    for threshold in _THRESHOLDS:
        output, is_complete = _run_diff(git, threshold, ("--patch", base, tip, "--", *paths))
        if is_complete:
            break
    sections = iter(_split_sections(output)[: None if is_complete else -1])
    files = []
    for file in list_files(git, base, tip, paths):
        # A file that became a link, or the reverse, has two sections.
        patch = "".join(islice(sections, 2 if file.status == "T" else 1))
        is_whole = patch.count("\n+") >= file.added
        files.append(file._replace(patch=patch) if is_whole else file)
    return files


def _run_diff(git: Git, threshold: str, arguments: Sequence[str]) -> tuple[str, bool]:
    """Return the output of `git diff-tree`, and whether it is complete."""
    command = ("--literal-pathspecs", "-c", f"core.bigFileThreshold={threshold}", "diff-tree")
    output = git.run_bounded(*command, *_OPTIONS, *arguments, max_bytes=MAX_OUTPUT_BYTES)
    if output.error and len(output.stdout) <= MAX_OUTPUT_BYTES:
        raise GitError(f"cannot read the changes: {output.error}")
    return output.stdout.decode(errors="surrogateescape"), not output.error


def _parse_listing(listing: str) -> Iterator[FilePatch]:
    """Parse the output of `-z --raw --numstat`: all raw records, then all line counts."""
    fields = iter(listing.split("\0")[:-1])
    files = []
    line_counts = []
    for field in fields:
        if field.startswith(":"):
            old_mode, new_mode, *object_ids, status = field[1:].split()
            old_blob, new_blob = (blob if blob.strip("0") else "" for blob in object_ids)
            old_path = next(fields)
            path = next(fields) if status.startswith("R") else old_path
            files.append(
                FilePatch(status[0], old_path, path, old_mode, new_mode, old_blob, new_blob)
            )
        else:
            added, removed, path = field.split("\t", 2)
            line_counts.append((added, removed))
            if not path:  # The two paths of a rename follow.
                next(fields)
                next(fields)
    for file, (added, removed) in zip(files, line_counts, strict=True):
        if added == "-":
            yield file._replace(is_binary=True)
        else:
            yield file._replace(added=int(added), removed=int(removed))


def _split_sections(output: str) -> list[str]:
    """Return the hunks of each `diff --git` section in a patch.

    Content cannot imitate a header, because git prefixes every line of it and quotes newlines in
    paths. Headers do not identify files, since two renames can have the same one.
    """
    sections = f"\n{output}".removesuffix("\n").split("\ndiff --git ")[1:]
    hunks = (section.partition("\n@@ ")[2] for section in sections)
    return [f"@@ {text}\n" if text else "" for text in hunks]
