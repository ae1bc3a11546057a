"""Files and commits that go with a task to whoever does it, and come back with its result.

Rules: they travel as attachments of its messages. Workers pack and unpack them, never a tick. What
is unpacked is let go, so it is unpacked once, whatever is interrupted.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator, Sequence
from functools import partial

from peer.core.context import Context
from peer.mail.attachments import Source, file_source, keep_attachments
from peer.mail.save_attachments import safe_name, save
from peer.storage.blobs import part_bytes
from peer.storage.paths import make_private_folder
from peer.storage.tasks import Task
from peer.tasks import repository
from peer.tasks.fetching import RESULT
from peer.tasks.queue import FILES, folder_of
from protocol import canonical, limits
from protocol.errors import UsageError
from protocol.messages import Attachment

ORIGIN = "origin.git"  # the commits that came with a task of somebody else, in its folder
PROOF = ("command", "status", "commit", "tree", "learned")  # in what is told of a result
_BUNDLE = "commits/bundle"  # which no file can be called; several are one, in their order


def names(attachments: Sequence[Attachment]) -> tuple[str, ...]:
    """What the files among attachments are called here."""
    return tuple(safe_name(one.name) for one in attachments if one.name != _BUNDLE)


def hashes(attachments: Sequence[Attachment]) -> tuple[str, ...]:
    """Those of the same files, as their author signed them."""
    return tuple(one.sha256 for one in attachments if one.name != _BUNDLE)


def has_commits(attachments: Sequence[Attachment]) -> bool:
    """Whether commits are among attachments."""
    return any(one.name == _BUNDLE for one in attachments)


def pack(
    peer: Context, task: Task, files: Sequence[str], since: str = ""
) -> tuple[Attachment, ...]:  # fmt: skip
    """Keep files and the commits of a task, those `since` one, so that a message can name them.

    UsageError where they are too large, SomaError where git refuses.
    """
    sources, repo = [file_source(path) for path in files], task.options.repo
    bundle = os.path.join(folder_of(peer, task.id), f"{os.getpid()}.bundle")
    make_private_folder(os.path.dirname(bundle))
    try:
        if repo and repository.bundle(repo, repository.branch_of(task.id), bundle, since):
            size = os.path.getsize(bundle)
            begins = range(0, size, limits.blob_bytes_max)
            if len(sources) + len(begins) > limits.attachments_max:
                raise UsageError(
                    f"the commits of {repo} have {size >> 20} MiB, too much for a message; have"
                    " it done on this machine"
                )
            sources += [Source(_BUNDLE, partial(_part, bundle, at)) for at in begins]
        return tuple(one.attachment for one in keep_attachments(peer, sources, encrypted=False))
    finally:
        if os.path.exists(bundle):
            os.unlink(bundle)


def _part(path: str, at: int) -> Iterator[bytes]:
    """As much of a file as one attachment can hold."""
    with open(path, "rb") as file:
        file.seek(at)
        left = limits.blob_bytes_max
        while part := file.read(min(left, part_bytes)):
            left -= len(part)
            yield part


def unpack(peer: Context, task: Task) -> None:
    """Bring what came with a task, or with its result, to its folder and its branch."""
    is_mine = not task.options.keeper
    item = canonical.decode(task.made.encode()).get("message") if is_mine else task.cause
    if not item or not peer.home.attachments.of(item):
        return
    folder = os.path.join(folder_of(peer, task.id), RESULT if is_mine else FILES)
    shutil.rmtree(folder, ignore_errors=True)  # an interruption may have left a part
    make_private_folder(folder)
    message = peer.home.messages.get(item)
    parts = [one.path for one in save(peer, message, folder) if one.name == _BUNDLE]
    if parts and task.options.repo:
        with open(parts[0], "ab") as whole:
            for path in parts[1:]:
                with open(path, "rb") as part:
                    shutil.copyfileobj(part, whole)
        branch = repository.branch_of(task.id)
        repository.take_in(os.path.dirname(folder), task.options.repo, branch, parts[0],
                           message.author)  # fmt: skip
    for path in parts:
        os.unlink(path)
    with peer.home.transaction():
        peer.home.attachments.let_go([item])
