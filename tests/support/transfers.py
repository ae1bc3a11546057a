"""Craft the commits and attachments that an honest or hostile peer sends with a task."""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from peer.core.context import Context
from peer.governance.approval_requests import compose_automatic
from peer.storage.tasks import Task
from peer.tasks import artifacts
from soma_protocol.messages import Attachment, Note
from soma_protocol.records import replace
from tests.support.git_repositories import run_git


def build_pack(*entries: bytes) -> bytes:
    """Return a pack with the given encoded objects."""
    pack = b"PACK\0\0\0\2" + len(entries).to_bytes(4) + b"".join(entries)
    return pack + hashlib.sha1(pack).digest()


def pack_objects(repository: Path, *hashes: str) -> bytes:
    """Return a pack with exactly the given objects."""
    command = ["git", "pack-objects", "-q", "--stdout"]
    return subprocess.check_output(command, cwd=repository, input="\n".join([*hashes, ""]).encode())


def build_bundle(commit: str, pack: bytes) -> bytes:
    """Return a bundle that names a commit, whatever the pack contains."""
    return f"# v2 git bundle\n{commit} HEAD\n\n".encode() + pack


def bundle_commits(repository: Path, *revisions: str) -> bytes:
    """Return a bundle that git itself has written."""
    command = ["git", "bundle", "create", "-q", "-", *revisions]
    return subprocess.check_output(command, cwd=repository)


def commit_in_clone(repository: Path, *scripts: str, identity: tuple[str, ...] = ()) -> Path:
    """Clone a repository, make one commit per script, and return the clone."""
    clone = repository.parent / "clone"
    run_git(clone.parent, "clone", "-q", str(repository), clone.name)
    for script in scripts:
        subprocess.run(["sh", "-ec", script], cwd=clone, check=True)
        run_git(clone, "add", "--all", "--force")
        run_git(clone, *identity, "commit", "-qm", "result")
    return clone


def receive_attachments(
    peer: Context,
    task: Task,
    purpose: artifacts.Purpose,
    files: Mapping[str, bytes],
    sender: str = "scout@lab",
) -> None:
    """Store attachments as a tick does when a message about a task arrives."""
    attachments = tuple(
        Attachment(name=name, **peer.blobs.put([data])._asdict()) for name, data in files.items()
    )
    item = compose_automatic(peer, Note(text="task"), attachments=attachments)
    item = replace(item, head=replace(item.head, author=sender))
    with peer.home.transaction():
        artifacts.record_received(peer, task, item, purpose)
