"""Build a working tree that behaves like the user's clone, from the mirror and a manifest.

The commit decides which submodules and Git LFS files exist and which hashes they have. The manifest
only offers content. Each repository gets a `.git` directory that names no outside path, so the tree
can be moved. No command may have run in the tree yet.

A checkout gets copies of objects, never links or alternates: it works with every implementation of
git, and cannot reach the work of other tasks.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import tempfile
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from peer.coding.tasks.git import bundles, pack_size
from peer.coding.tasks.git.bundles import format_revisions, require_space
from peer.coding.tasks.git.clone.manifest import CloneManifest, RepositoryManifest, format_refs
from peer.coding.tasks.git.command import Git, infer_object_format, join_paths, quote_path
from peer.coding.tasks.git.external_content import (
    LfsFile,
    list_external_content,
    locate_lfs_object,
    read_submodule_names,
)
from peer.coding.tasks.git.mirror import TaskMirror, read_shallow_commits
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.rules import GitRules, append_settings, install_rules
from peer.engines.file_names import GIT_PIN_FILE
from peer.platform.deletion import delete_tree
from soma_protocol.errors import SomaError

MAX_RECEIVED_BYTES = 8 << 30  # The submodules and LFS files of another peer, once checked out.
# An agent without a sandbox has the user's credentials. Git prints this in its refusal.
_NO_PUSH_URL = f"{os.devnull}/tasks-cannot-push"

_CHUNK_BYTES = 1 << 20


class CloneBuilder:
    """Creates the repositories of one checkout."""

    def __init__(
        self, mirror: TaskMirror, manifest: CloneManifest, rules: GitRules, *, is_trusted: bool
    ) -> None:
        """Prepare a checkout. Unless the manifest is the local user's, size limits apply."""
        self._mirror = mirror
        self._manifest = manifest
        self._rules = rules
        self._is_trusted = is_trusted
        self._written_bytes = 0

    def create_repository(self, directory: str, commit: str) -> Git:
        """Create the top repository at a commit, with no index or files; return its runner."""
        entry = self._manifest.top
        git = self._initialize(directory, commit, entry)
        git_directory = os.path.join(directory, ".git")
        Path(git_directory, GIT_PIN_FILE).write_bytes(b"This is the checkout of a task.\n")
        install_rules(self._rules, git_directory, seen_as=".git")
        install_history(self._mirror, entry.commit or commit, commit, git_directory)
        boundary = {*entry.shallow, *read_shallow_commits(self._mirror.path)}
        self._install_refs(git, git_directory, entry, boundary)
        Path(git_directory, "refs", "heads", "peer").write_bytes(f"{commit}\n".encode())
        self._register_submodules(git, directory, commit, "")
        return git

    def write_files(self, git: Git, directory: str, commit: str) -> None:
        """Check out the top repository's files, with all available submodules and LFS content.

        Raises:
            SomaError: The content is damaged or too large, or git failed.
            OSError: A file cannot be written.
        """
        top = os.path.realpath(directory)
        repositories = self._manifest.repositories
        pending = [(git, commit, "")]
        for runner, head, prefix in pending:
            runner.run("read-tree", "--reset", "-u", "HEAD")
            entry = repositories.get(prefix.removesuffix("/"), RepositoryManifest())
            if not (entry.lfs or self._has_submodules(prefix)):
                continue
            content = list_external_content(runner, head)
            self._write_lfs_files(runner, os.path.join(top, prefix), content.lfs_files, entry)
            for submodule in content.submodules:
                path = prefix + submodule.path
                if nested := self._create_submodule(top, path, submodule.hash):
                    pending.append((nested, submodule.hash, f"{path}/"))

    def _initialize(self, directory: str, commit: str, entry: RepositoryManifest) -> Git:
        Git.isolated(os.path.dirname(self._mirror.path)).run(
            *("init", "--quiet", "--template=", "--initial-branch=peer"),
            f"--object-format={infer_object_format(commit)}",
            directory,
            GIT_DEFAULT_REF_FORMAT="files",  # Refs are written and read without git.
        )
        git_directory = os.path.join(directory, ".git")
        os.mkdir(os.path.join(git_directory, "hooks"))
        append_settings(_list_settings(entry), git_directory)
        git = Git.isolated(directory, GIT_DIR=git_directory, GIT_WORK_TREE=directory)
        packs = set(filter(None, (*entry.packs, entry.tag_pack)))
        if not self._is_trusted:
            self._reserve(directory, sum(measure_blobs(self._mirror, packs)))
        for blob in packs:
            install_pack(self._mirror, blob, git, git_directory, is_trusted=self._is_trusted)
        return git

    def _install_refs(
        self, git: Git, git_directory: str, entry: RepositoryManifest, boundary: set[str]
    ) -> None:
        """Write the refs, and tell git which objects the user lacks too."""
        if shallow := _filter_shallow_commits(git, boundary):
            Path(git_directory, "shallow").write_bytes(bundles.format_revisions(shallow).encode())
        if entry.is_partial:
            for pack in Path(git_directory, "objects", "pack").glob("*.pack"):
                pack.with_suffix(".promisor").touch()
        Path(git_directory, "packed-refs").write_bytes(format_refs(self._mirror, entry))
        if entry.default_branch:
            remote = Path(git_directory, "refs", "remotes", "origin")
            remote.mkdir(parents=True)
            (remote / "HEAD").write_bytes(f"ref: {entry.default_branch}\n".encode())

    def _has_submodules(self, prefix: str) -> bool:
        return any(path and path.startswith(prefix) for path in self._manifest.repositories)

    def _register_submodules(self, git: Git, directory: str, commit: str, prefix: str) -> None:
        """Do what `git submodule init` does, for the submodules that are available."""
        if not self._has_submodules(prefix):
            return
        settings = {}
        for path, name in read_submodule_names(git, commit).items():
            if entry := self._manifest.repositories.get(prefix + path):
                settings[f"submodule.{name}.url"] = entry.origin or f"./{path}"
                settings[f"submodule.{name}.active"] = "true"
        append_settings(settings, os.path.join(directory, ".git"))

    def _create_submodule(self, top: str, path: str, commit: str) -> Git | None:
        """Create a submodule's repository without its files; return None if it is unavailable."""
        entry = self._manifest.repositories.get(path)
        directory = os.path.join(top, path)
        is_directory = _is_free_of_links(directory) and os.path.isdir(directory)
        if entry is None or not is_directory or os.listdir(directory):
            return None
        git = self._initialize(directory, commit, entry)
        git_directory = os.path.join(directory, ".git")
        if commit != entry.commit and not git.resolve_commit(commit):
            delete_tree(git_directory)
            return None
        self._install_refs(git, git_directory, entry, set(entry.shallow))
        if not self._is_trusted:
            self._reserve(directory, bundles.check_checkout_size(git, commit))
        git.run("update-ref", "--no-deref", "HEAD", commit)
        self._register_submodules(git, directory, commit, f"{path}/")
        return git

    def _write_lfs_files(
        self, git: Git, directory: str, files: Sequence[LfsFile], entry: RepositoryManifest
    ) -> None:
        """Replace pointers, and fill the LFS store so that `git lfs pull` needs no server."""
        files = [file for file in files if file.sha256 in entry.lfs]
        if not files:
            return
        blobs = [entry.lfs[file.sha256] for file in files]
        self._reserve(directory, 3 * sum(measure_blobs(self._mirror, blobs)))
        with open_blobs(self._mirror, blobs) as stream:
            for file in files:
                stored = Path(locate_lfs_object(os.path.join(directory, ".git", "lfs"), file))
                if extract_blob(stream, stored) != (file.sha256, file.size):
                    raise SomaError(
                        f"the Git LFS content of {format_paths([file.entry.path])} does not match"
                        " its pointer; submit the task again"
                    )
                path = os.path.join(directory, file.entry.path)
                if _is_free_of_links(path) and os.path.isfile(path):
                    shutil.copyfile(stored, path)
        hide_lfs_files(git, files)

    def _reserve(self, directory: str, size_bytes: int) -> None:
        self._written_bytes += size_bytes
        if not self._is_trusted and self._written_bytes > MAX_RECEIVED_BYTES:
            raise SomaError(
                f"the received submodules and Git LFS files exceed {MAX_RECEIVED_BYTES >> 30} GiB;"
                " run the task on the machine that has the repository"
            )
        require_space(directory, size_bytes)


def hide_lfs_files(git: Git, files: Sequence[LfsFile]) -> None:
    """Keep git, which has no LFS filter here, from reporting these files or resetting them."""
    if paths := join_paths([file.entry.path for file in files]):
        git.run("update-index", "-z", "--skip-worktree", "--stdin", stdin=paths)


def _list_settings(entry: RepositoryManifest) -> dict[str, str]:
    settings = {"gc.auto": "0", "maintenance.auto": "false"}
    has_remote_refs = any(name.startswith("refs/remotes/origin/") for name in entry.branches)
    if entry.origin or entry.lfs or entry.is_partial or has_remote_refs:
        settings |= {
            "remote.origin.url": entry.origin or ".",
            "remote.origin.pushurl": _NO_PUSH_URL,
            "remote.origin.fetch": "+refs/heads/*:refs/remotes/origin/*",
        }
    if entry.is_partial:
        # A repository that asked itself for a missing object would never finish.
        settings["remote.origin.url"] = entry.origin or os.devnull
        settings["remote.origin.promisor"] = "true"
    return settings


def _filter_shallow_commits(git: Git, candidates: set[str]) -> list[str]:
    """Return the candidates that a new repository has without all of their parents."""
    if not candidates:
        return []
    options = ("--ignore-missing", "--no-walk", "--parents", "--missing=allow-any", "--stdin")
    listing = git.run("rev-list", *options, stdin=bundles.format_revisions(candidates))
    stdin = bundles.format_revisions(listing.split())
    present = set(re.findall(r"(?m)^\w+", git.run("rev-list", *options, stdin=stdin)))
    rows = map(str.split, listing.splitlines())
    return [commit for commit, *parents in rows if not present.issuperset(parents)]


def _is_free_of_links(path: str) -> bool:
    """Return whether no part of a path is a link, which a case-insensitive name could be."""
    return os.path.realpath(path) == os.path.normpath(path)


def install_history(mirror: TaskMirror, base: str, commit: str, git_directory: str) -> None:
    """Copy the history of the user's commit `base` and of `commit` from the mirror."""
    target = Path(git_directory, "objects", "pack")
    mirror.git.run(
        *("-c", "core.fsync=none", "pack-objects", "--quiet", "--revs"),
        *("--window=0", "--delta-base-offset", str(target / "pack")),
        stdin=format_revisions({base, commit}),
        # Git writes its temporary file here, and the mirror may be on another file system.
        GIT_OBJECT_DIRECTORY=str(target.parent),
        GIT_ALTERNATE_OBJECT_DIRECTORIES=quote_path(mirror.objects),
    )


def install_pack(
    mirror: TaskMirror, blob: str, git: Git, git_directory: str, *, is_trusted: bool
) -> None:
    """Add the pack in a blob of the mirror to a repository. Git computes the objects' hashes.

    Raises:
        SomaError: The pack is damaged, or is untrusted and unpacks to an excessive size.
    """
    target = Path(git_directory, "objects", "pack")
    pack = target / f"pack-{blob}.pack"
    with pack.open("wb") as file:
        mirror.git.run_to_file(file, "cat-file", "blob", blob)
    if not is_trusted:
        pack_size.check_size(pack.read_bytes(), 20 if git.read_object_format() == "sha1" else 32)
    git.run("index-pack", str(pack))


def measure_blobs(mirror: TaskMirror, blobs: Collection[str]) -> list[int]:
    """Return the size in bytes of each blob, or raise SomaError if the mirror lacks one."""
    if not blobs:
        return []
    stdin = "".join(f"{blob}\n" for blob in blobs)
    listing = mirror.git.run("cat-file", "--batch-check", stdin=stdin)
    rows = [line.split() for line in listing.split("\n")]
    if any(row[1] != "blob" for row in rows):
        raise SomaError("the repository's submodules or tags are incomplete; submit the task again")
    return [int(row[2]) for row in rows]


@contextmanager
def open_blobs(mirror: TaskMirror, blobs: Sequence[str]) -> Iterator[IO[bytes]]:
    """Yield a stream from which `extract_blob` reads some blobs of the mirror, in their order."""
    with tempfile.TemporaryFile(dir=mirror.path) as stream:
        stdin = "".join(f"{blob}\n" for blob in blobs)
        mirror.git.run_to_file(stream, "cat-file", "--batch=%(objectsize)", stdin=stdin)
        stream.seek(0)
        yield stream


def extract_blob(stream: IO[bytes], path: Path) -> tuple[str, int]:
    """Write the next blob of `open_blobs` to a file; return its SHA-256 and its size in bytes."""
    size = int(stream.readline())
    digest = hashlib.sha256()
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        while chunk := stream.read(min(size - file.tell(), _CHUNK_BYTES)):
            digest.update(chunk)
            file.write(chunk)
    stream.readline()
    return digest.hexdigest(), size
