"""Copy the tags, base branches, submodules and Git LFS content of a user's commit to the mirror.

Only the user's own commit selects the content, so another peer obtains nothing by naming it.
Nothing outside that commit's history is copied: a tag must be reachable from it, and a base branch
is recorded at the last commit that both share, which is all that `git diff main...` needs.

Data that an earlier manifest has is used again. A submodule that has advanced gets one more pack.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

from peer.coding.tasks.git.bundles import format_revisions
from peer.coding.tasks.git.clone.manifest import (
    MAX_PACKS,
    URL_PATTERN,
    CloneManifest,
    RepositoryManifest,
)
from peer.coding.tasks.git.command import Git, quote_path
from peer.coding.tasks.git.external_content import (
    LocalContent,
    locate_content,
    select_sent_content,
)
from peer.coding.tasks.git.mirror import TaskMirror, read_shallow_commits
from peer.coding.tasks.git.path_text import format_paths
from peer.coding.tasks.git.user_repository import UserRepository, is_partial_clone
from peer.platform.encoding import encode_losslessly
from peer.platform.temporary import open_temporary_directory
from soma_protocol.errors import UsageError

_USUAL_BASE_BRANCHES = ("main", "master", "develop", "trunk")
_ORIGIN = "refs/remotes/origin/"


def capture_clone(
    mirror: TaskMirror,
    repository: UserRepository,
    commit: str,
    branch: str,
    previous: CloneManifest,
    *,
    is_remote: bool,
) -> CloneManifest:
    """Store the blobs of a clone in the mirror, and return their manifest.

    Args:
        mirror: The peer's private repository.
        repository: The user's repository.
        commit: A commit of the user.
        branch: The name of its branch, or `HEAD`.
        previous: An earlier manifest whose blobs the mirror has, or an empty one.
        is_remote: Whether the content must fit into a message.

    Raises:
        UsageError: Git LFS content is damaged.
        SomaError: Git failed.
    """
    top = repository.working_tree or repository.path
    git = repository.open_top()
    repositories = {}
    local = locate_content(git, repository.git_directory, commit, top)
    for path, content in (select_sent_content(local) if is_remote else local).walk():
        earlier = previous.repositories.get(path, RepositoryManifest())
        entry = RepositoryManifest(
            commit=content.commit,
            origin=remove_credentials(content.git.read_setting("remote.origin.url", "bool-or-str")),
            shallow=tuple(sorted(read_shallow_commits(content.git_directory))),
            is_partial=is_partial_clone(content.git),
            lfs=_store_lfs_files(mirror, content, earlier),
        )
        refs = [] if path else _list_refs(git)
        if path or any(name.startswith("refs/tags/") for name, _, _ in refs):
            entry = _add_tags(mirror, content.git, entry, earlier)
        entry = _add_branches(git, entry, branch, refs)
        if path or entry.is_partial:
            entry = entry._replace(packs=_store_history(mirror, content.git, entry, earlier))
        repositories[path] = entry
    return CloneManifest(repositories)


def remove_credentials(url: str) -> str:
    """Return a git URL without a login or a query, or "" if it is local or not understood."""
    if not re.match(r"\w+://|[^/]{2,}:", url):
        return ""
    if not url.startswith(("git@", "ssh://git@")):
        url = re.sub(r"^(\w+://)?[^/]*@", r"\1", url)
    url = re.sub(r"[?#][^@]*\Z", "", url)
    is_known = "://" not in url or url.startswith(("https:", "http:", "ssh:", "git:"))
    return url if is_known and re.fullmatch(URL_PATTERN, url) else ""


def _list_refs(git: Git) -> list[list[str]]:
    """Return the name, the hash and the target or upstream of each branch and tag."""
    layout = "--format=%(refname) %(objectname) %(symref)%(upstream)"
    listing = git.run("for-each-ref", layout, "refs/heads", "refs/remotes", "refs/tags")
    return [line.split(" ") for line in listing.split("\n") if line]


def _add_branches(
    git: Git, entry: RepositoryManifest, branch: str, listed: Sequence[Sequence[str]]
) -> RepositoryManifest:
    rows = [row for row in listed if "".join(row).isprintable()]
    commits = {name: commit for name, commit, _ in rows}
    targets = {name: target for name, _, target in rows}
    default = targets.get(f"{_ORIGIN}HEAD", "")
    names = {branch, default.removeprefix(_ORIGIN), *_USUAL_BASE_BRANCHES} - {"HEAD"}
    refs = {prefix + name for name in names for prefix in ("refs/heads/", _ORIGIN)}
    refs = (refs | {targets.get(ref, "") for ref in refs}) & commits.keys()
    bases = {entry.commit: entry.commit}
    for commit in {commits[ref] for ref in refs} - {entry.commit}:
        bases[commit] = git.query("--no-replace-objects", "merge-base", entry.commit, commit)
    branches = {
        ref: bases[commits[ref]]
        for ref in refs
        # The checkout's own branch is named `peer`.
        if bases[commits[ref]] and not ref.startswith("refs/heads/peer/")
    }
    return entry._replace(branches=branches, default_branch=default if default in branches else "")


def _add_tags(
    mirror: TaskMirror, git: Git, entry: RepositoryManifest, earlier: RepositoryManifest
) -> RepositoryManifest:
    options = ("--format=%(objectname) %(refname)", f"--merged={entry.commit}", "refs/tags")
    listing = git.run("for-each-ref", *options, GIT_NO_REPLACE_OBJECTS="1")
    if not listing:
        return entry
    blob = mirror.git.run("hash-object", "-w", "--stdin", stdin=listing)
    if blob == earlier.tags:
        return entry._replace(tags=blob, tag_pack=earlier.tag_pack)
    tags = {line.partition(" ")[0] for line in listing.split("\n")}
    pack = _store_pack(mirror, git, format_revisions(tags, [entry.commit]))
    return entry._replace(tags=blob, tag_pack=pack)


def _store_history(
    mirror: TaskMirror, git: Git, entry: RepositoryManifest, earlier: RepositoryManifest
) -> tuple[str, ...]:
    if earlier.packs and (earlier.shallow, earlier.is_partial) == (entry.shallow, entry.is_partial):
        if earlier.commit == entry.commit:
            return earlier.packs
        base = git.query("--no-replace-objects", "merge-base", earlier.commit, entry.commit)
        # In a partial clone, the earlier packs may lack an old file that is in use again.
        if base == earlier.commit and len(earlier.packs) < MAX_PACKS and not entry.is_partial:
            revisions = format_revisions([entry.commit], [base])
            return (*earlier.packs, _store_pack(mirror, git, revisions))
    return (_store_pack(mirror, git, format_revisions([entry.commit])),)


def _store_pack(mirror: TaskMirror, git: Git, revisions: str) -> str:
    """Store a range of the user's objects as one blob; return its hash, or "" for no objects."""
    options = ("--objects", "--missing=allow-any", "--stdin")
    objects = git.run_binary("rev-list", *options, stdin=revisions, GIT_NO_REPLACE_OBJECTS="1")
    if not objects:
        return ""
    with open_temporary_directory("peer-pack-") as folder:
        path = os.path.join(folder, "pack")
        with open(path, "wb") as file:
            options = ("--window=0", "--delta-base-offset", "--stdout")
            git.run_to_file(file, "pack-objects", "--quiet", *options, stdin=objects)
        return _store_files(mirror, [path])[0]


def _store_lfs_files(
    mirror: TaskMirror, content: LocalContent, earlier: RepositoryManifest
) -> dict[str, str]:
    blobs = {}
    new_paths = {}
    for file, path in content.lfs_files:
        if file.sha256 in earlier.lfs:
            blobs[file.sha256] = earlier.lfs[file.sha256]
            continue
        with Path(path).open("rb") as reader:
            if hashlib.file_digest(reader, "sha256").hexdigest() != file.sha256:
                raise UsageError(
                    f"the Git LFS content of {format_paths([file.entry.path])} is damaged in your"
                    " repository; run `git lfs fsck` and `git lfs pull` there"
                )
        new_paths[file.sha256] = path
    if new_paths:
        blobs.update(zip(new_paths, _store_files(mirror, list(new_paths.values())), strict=True))
    return blobs


def _store_files(mirror: TaskMirror, paths: Sequence[str]) -> list[str]:
    # Packs and most large files are compressed already.
    command = ("-c", "core.compression=0", "hash-object", "-w", "--no-filters", "--stdin-paths")
    listing = encode_losslessly("".join(f"{quote_path(path)}\n" for path in paths))
    return mirror.git.run(*command, stdin=listing).split()
