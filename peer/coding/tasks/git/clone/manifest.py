"""Describe the parts of the user's clone that no commit contains, and store them as a commit.

Those parts are tags, base branches, submodules and Git LFS content. Their data is kept in the
mirror as plain blobs, which a *manifest* names. The objects of a submodule are packs inside such
blobs, so they can be shallow or use another hash function, and no result can refer to them.

The manifest is the only file of a commit whose parents each hold a group of blobs. All of these
commits depend only on their content. An ordinary bundle therefore delivers a manifest, and leaves
out the groups that its recipient has.

A manifest may come from another peer. Its types admit only values that are safe in git's files.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from itertools import groupby
from typing import Any, NamedTuple

from peer.coding.tasks.git.command import Git, GitError
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.objects import read_blob
from soma_protocol.errors import SomaError

MAX_LIST_BYTES = 32 << 20  # For a manifest, and for the tags of one repository.
MAX_REPOSITORIES = 1_024
MAX_PACKS = 32  # Per repository.
HASH_PATTERN = "(?:[0-9a-f]{40}|[0-9a-f]{64})"
# The rules of `git check-ref-format` that keep a name from leaving its directory or its line.
REF_PATTERN = r"(?:/(?!\.)[^\x00-\x20\x7f/\\:~^?*\[]+)+"
URL_PATTERN = r"(?:https?://|git://|ssh://(?:git@)?|git@)?\w[\w.-]*(?::\d+)?[:/][\w.~%+/-]+"

_FILE_NAME = "manifest.json"
# These groups and the 256 prefix groups must fit into the 4,096 lines of a bundle's header.
_MAX_SEPARATE_BLOBS = 512
_BRANCH_PATTERN = f"refs/(?:heads|remotes){REF_PATTERN}"
# Git walks the newest commits first, so with this date it finds known groups without a search.
_COMMIT = "commit refs/manifest\nmark :{}\ncommitter peer <peer> 2147483647 +0000\ndata 0\n"
_RESET = "reset refs/manifest\n"  # The next commit has no parent, and no ref is written.


class RepositoryManifest(NamedTuple):
    """The user's repository, or one of its submodules.

    Attributes:
        commit: The user's commit, or the one that it records for the submodule.
        origin: The URL of the remote `origin` without credentials, or "".
        branches: The commit of each base branch, by full name. All are in the history of `commit`.
        default_branch: The full name of the branch to which `origin/HEAD` points, or "".
        tags: The blob that lists the reachable tags as `HASH refs/tags/NAME` lines, or "".
        tag_pack: The blob with the pack of the annotated ones, or "".
        packs: The blobs with the packs of the history, unless the mirror itself has it.
        shallow: The commits whose parents the user lacks.
        is_partial: Whether the user may lack the files of older commits.
        lfs: The blob of each Git LFS file that is available, by its SHA-256.
    """

    commit: str = ""
    origin: str = ""
    branches: Mapping[str, str] = {}
    default_branch: str = ""
    tags: str = ""
    tag_pack: str = ""
    packs: tuple[str, ...] = ()
    shallow: tuple[str, ...] = ()
    is_partial: bool = False
    lfs: Mapping[str, str] = {}

    def list_blobs(self) -> list[str]:
        """Return the hashes of all blobs that it names."""
        return list(filter(None, (self.tags, self.tag_pack, *self.packs, *self.lfs.values())))


class CloneManifest(NamedTuple):
    """The repositories of a clone, by path. The top one has the path ""."""

    repositories: Mapping[str, RepositoryManifest] = {}

    @property
    def top(self) -> RepositoryManifest:
        """The repository in which the tasks work."""
        return self.repositories.get("", RepositoryManifest())

    @property
    def content_fingerprint(self) -> str:
        """A hash of the available submodules, their tags and the Git LFS files."""
        content = [
            (path, entry.commit, entry.tags, entry.shallow, sorted(entry.lfs))
            for path, entry in sorted(self.repositories.items())
            if path
        ]
        return _hash_values(content, sorted(self.top.lfs))

    @property
    def fingerprint(self) -> str:
        """A hash of that content and of the tags. A new commit alone does not change it."""
        return _hash_values(self.content_fingerprint, self.top.tags, self.top.shallow)


def store_manifest(mirror: TaskMirror, manifest: CloneManifest) -> str:
    """Write the commit of a manifest whose blobs the mirror has, and return its hash."""
    commands = _format_commits(manifest, _group_blobs(mirror.git, manifest))
    return mirror.git.run("fast-import", "--quiet", stdin="".join(commands))


def load_manifest(mirror: TaskMirror, commit: str | None) -> CloneManifest:
    """Return the manifest in a commit of the mirror, or an empty one for None.

    Raises:
        SomaError: The commit is missing or has no valid manifest.
    """
    if commit is None:
        return CloneManifest()
    return parse_manifest(_read_list(mirror.git, f"{commit}:{_FILE_NAME}"))


def parse_manifest(data: bytes) -> CloneManifest:
    """Decode an untrusted manifest, or raise SomaError."""
    try:
        entries = json.loads(data)
        if len(entries) > MAX_REPOSITORIES:
            raise ValueError("it has too many submodules")
        return CloneManifest({path: _parse_repository(entry) for path, entry in entries.items()})
    except (AttributeError, RecursionError, TypeError, ValueError) as error:
        raise SomaError(
            "the list of the repository's tags and submodules is invalid; submit the task again"
        ) from error


def format_refs(mirror: TaskMirror, repository: RepositoryManifest) -> bytes:
    """Return a repository's branches and tags as the lines of git's file `packed-refs`."""
    lines = [f"{commit} {name}".encode() for name, commit in repository.branches.items()]
    if repository.tags:
        is_valid = re.compile(f"{HASH_PATTERN} refs/tags{REF_PATTERN}".encode()).fullmatch
        lines += filter(is_valid, _read_list(mirror.git, repository.tags).split(b"\n"))
    return b"".join(line + b"\n" for line in lines)


def _read_list(git: Git, name: str) -> bytes:
    try:
        return read_blob(git, name, MAX_LIST_BYTES)
    except GitError as error:
        raise SomaError(
            f"cannot read the repository's tags and submodules ({error}); send them again"
            " with `peer task rebase`"
        ) from error


def _parse_repository(fields: Any) -> RepositoryManifest:
    entry = RepositoryManifest(**fields)
    hashes = [entry.commit, *entry.branches.values(), *entry.shallow, *entry.packs]
    values_by_pattern = {
        HASH_PATTERN: [*hashes, *entry.lfs, *entry.lfs.values()],
        f"|{HASH_PATTERN}": [entry.tags, entry.tag_pack],
        f"|{URL_PATTERN}": [entry.origin],
        _BRANCH_PATTERN: list(entry.branches),
        f"|{_BRANCH_PATTERN}": [entry.default_branch],
    }
    for pattern, values in values_by_pattern.items():
        if not all(re.fullmatch(pattern, value) and value.isprintable() for value in values):
            raise ValueError("it has an invalid name")
    if len(entry.packs) > MAX_PACKS:
        raise ValueError("it has too many packs")
    return entry._replace(packs=tuple(entry.packs), shallow=tuple(entry.shallow))


def _group_blobs(git: Git, manifest: CloneManifest) -> list[list[str]]:
    """Return a group for each of the largest blobs, and groups of the others by hash prefix.

    A group is sent again in full when it gains or loses a blob.
    """
    blobs = sorted(
        {blob for entry in manifest.repositories.values() for blob in entry.list_blobs()}
    )
    if len(blobs) > _MAX_SEPARATE_BLOBS:
        lines = git.run("cat-file", "--batch-check", stdin="\n".join(blobs)).splitlines()
        sizes = {
            fields[0]: int(fields[2]) for fields in map(str.split, lines) if fields[1] == "blob"
        }
        blobs.sort(key=lambda blob: -sizes.get(blob, 0))
    others = groupby(sorted(blobs[_MAX_SEPARATE_BLOBS:]), key=lambda blob: blob[:2])
    return [[blob] for blob in blobs[:_MAX_SEPARATE_BLOBS]] + [list(group) for _, group in others]


def _format_commits(manifest: CloneManifest, groups: list[list[str]]) -> Iterator[str]:
    """Yield the commands with which `git fast-import` writes a manifest and prints its commit."""
    marks = range(2, len(groups) + 2)
    for mark, group in zip(marks, groups, strict=True):
        yield _COMMIT.format(mark)
        yield from (f"M 100644 {blob} {blob}\n" for blob in group)
        yield _RESET
    fields = {path: entry._asdict() for path, entry in manifest.repositories.items()}
    text = json.dumps(fields, sort_keys=True)
    yield _COMMIT.format(1)
    yield from (f"merge :{mark}\n" for mark in marks)
    yield f"M 100644 inline {_FILE_NAME}\ndata {len(text)}\n{text}\n{_RESET}\nget-mark :1\n"


def _hash_values(*values: object) -> str:
    return hashlib.sha256(ascii(values).encode()).hexdigest()
