"""Decide whether the user's uncommitted changes may be given to a task, and describe them.

The user has not reviewed these files for a commit, and even a local task shows them to a model's
vendor. They are therefore checked for every destination, before anything is stored.
"""

from __future__ import annotations

import re
from pathlib import Path

from peer.coding.tasks.git.command import SUBMODULE_MODE, GitError
from peer.coding.tasks.git.path_text import format_paths, mask_syntax
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.git.working_tree import (
    TreeSnapshot,
    list_edited_submodules,
    open_working_tree,
    snapshot_working_tree,
)
from peer.home.local_peer import LocalPeer
from peer.home.secrets import SecretDetector
from peer.home.storage.paths import get_home_root
from peer.home.text import format_count
from peer.platform.encoding import decode_losslessly
from soma_protocol.errors import SecretError, UsageError

_MAX_LISTED_FILES = 40
# Such a file holds bare passwords, which have no recognisable format.
ENVIRONMENT_FILE = re.compile(r"(^|/)\.env(\.(?![^/]*(example|sample|template|dist)$)[^/]+)?$")


def capture_uncommitted(peer: LocalPeer, path: str) -> TreeSnapshot:
    """Return a snapshot of the working tree that contains `path`, from which a task may start.

    Raises:
        UsageError: A submodule or a filtered file has changed, or a merge is unfinished.
        SecretError: The changes add a secret, and the user has not allowed that.
    """
    repository = open_working_tree(path)
    # The commit's hash names a merge queue, which separate submissions must not share.
    message = f"Uncommitted changes\n\nSnapshot {peer.entropy.random_bytes(8).hex()}"
    snapshot = snapshot_working_tree(repository, message)
    submodules = {
        change.path
        for change in snapshot.changes
        if SUBMODULE_MODE in (change.old_mode, change.new_mode) or change.path == ".gitmodules"
    }
    submodules.update(list_edited_submodules(repository.path))
    for kind, paths in (
        ("submodules", sorted(submodules)),
        ("files with a git filter (such as git-crypt or LFS)", snapshot.filtered),
    ):
        if paths:
            raise UsageError(
                f"a task cannot get uncommitted changes to {kind}: {format_paths(paths)}; commit "
                "or undo those first"
            )
    _refuse_secrets(peer, repository, snapshot)
    return snapshot


def _refuse_secrets(peer: LocalPeer, repository: UserRepository, snapshot: TreeSnapshot) -> None:
    """Raise SecretError for a secret that the last commit does not have."""
    assert peer.folder is not None
    home = Path(get_home_root(peer.folder)).resolve()
    top = Path(repository.path).resolve()
    if any((top / path).is_relative_to(home) for path in snapshot.contents):
        raise SecretError(f"the working tree has the keys in {home}", "add that to .gitignore")
    is_user = peer.caller.session_id is None
    if is_user and peer.caller.allows_secrets:
        return
    added = _list_added(snapshot)
    findings = {path: "passwords" for path in added if ENVIRONMENT_FILE.search(path)}
    detector = SecretDetector(peer, [repository.path])
    for path, content in snapshot.contents.items():
        text = decode_losslessly(content)
        for kind, secret in {(kind, text[start:end]) for kind, start, end in detector.locate(text)}:
            if not _is_committed(repository, snapshot.parent, path, secret):
                findings.setdefault(path, kind)
    if findings:
        kinds = " and ".join(sorted(set(findings.values())))
        override = " (--allow-secret overrides this check)" if is_user else ""
        raise SecretError(
            f"the uncommitted changes to {format_paths(findings)} seem to contain {kinds}, so "
            "nothing was sent",
            f"remove the secret, or list the file in .gitignore if it is untracked{override}",
        )


def _list_added(snapshot: TreeSnapshot) -> list[str]:
    """Return the files that the last commit lacks. An agent can stage even an ignored one."""
    added = [change.path for change in snapshot.changes if change.old_mode == "000000"]
    return list(dict.fromkeys([*snapshot.untracked, *added]))


def _is_committed(repository: UserRepository, commit: str, path: str, secret: str) -> bool:
    """Return whether a commit has a secret: in any file, or in `path` if it has several lines."""
    if "\n" in secret:
        return secret in repository.git.query("cat-file", "blob", f"{commit}:{path}")
    text = secret.encode(errors="replace")
    try:  # Other users could read an argument.
        repository.git.run("grep", "-qF", "--no-recurse-submodules", "-f", "-", commit, stdin=text)
    except GitError:
        return False
    return True


def describe_snapshot(snapshot: TreeSnapshot, recipients: str) -> list[str]:
    """Return lines that tell the user which files `recipients`, such as "scout", will get."""
    lines = ["there are no uncommitted changes, so the work starts from your last commit"]
    if snapshot.changes:
        files = format_count(len(snapshot.changes), "file")
        lines = [f"the repository, with uncommitted changes in {files}, goes to {recipients}"]
    added = _list_added(snapshot)
    lines += [
        f"  {'untracked' if path in snapshot.untracked else 'new'}: {mask_syntax(path)}"
        for path in added[:_MAX_LISTED_FILES]
    ]
    if (excess := len(added) - _MAX_LISTED_FILES) > 0:
        lines.append(f"  and {excess} more, which `git status -uall` lists")
    if snapshot.nested:
        lines.append(f"  left out, as nested repositories: {format_paths(snapshot.nested)}")
    return lines
