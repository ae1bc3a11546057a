"""Pack and unpack the files and commits that travel with a remote task and with its result.

Artifacts are sent as message attachments. Workers handle them; a tick never does. Attachments are
released once they are unpacked, so an interrupted unpack is repeated and a finished one is not.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from functools import partial

from peer.core.context import Context
from peer.core.deletion import delete_tree
from peer.mail.attachments import AttachmentSource, make_file_source, store_attachments
from peer.mail.save_attachments import sanitize_filename, save_attachments
from peer.storage.blobs import CHUNK_BYTES
from peer.storage.paths import make_private_folder
from peer.storage.tasks import Task
from peer.tasks.bundles import parse_bundle
from peer.tasks.git_rules import GitRules
from peer.tasks.paths import FILES, get_task_dir
from peer.tasks.results import RESULT_DIR
from peer.tasks.task_branch import open_branch, receive_task
from soma_protocol import canonical, limits
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import Attachment

_BUNDLE = "commits/bundle"  # No file can have this name. Several parts are concatenated in order.
_ATTRIBUTES = "commits/attributes"  # The submitter's git attributes that no commit contains.
_GIT_PARTS = (_BUNDLE, _ATTRIBUTES)


def list_file_names(attachments: Sequence[Attachment]) -> tuple[str, ...]:
    """Return the sanitized names of the attachments that are ordinary files."""
    return tuple(
        sanitize_filename(attachment.name)
        for attachment in attachments
        if attachment.name not in _GIT_PARTS
    )


def list_file_hashes(attachments: Sequence[Attachment]) -> tuple[str, ...]:
    """Return the signed SHA-256 hashes of the attachments that are ordinary files."""
    return tuple(
        attachment.sha256 for attachment in attachments if attachment.name not in _GIT_PARTS
    )


def has_commits(attachments: Sequence[Attachment]) -> bool:
    """Return whether the attachments include a git bundle."""
    return any(attachment.name == _BUNDLE for attachment in attachments)


def pack_artifacts(peer: Context, task: Task, files: Sequence[str]) -> tuple[Attachment, ...]:
    """Store files and a task's commits as attachments, so that a message can refer to them.

    Args:
        peer: The local peer.
        task: The task. If it has a repository, its commits are attached as a git bundle.
        files: The paths of the files to attach.

    Raises:
        UsageError: The attachments are too large for a message.
        SomaError: Git failed.
    """
    sources = [make_file_source(path) for path in files]
    bundle_path = os.path.join(get_task_dir(peer, task.id), f"{os.getpid()}.bundle")
    try:
        if task.options.repo:
            sources += _export_commits(peer, task, bundle_path)
            if len(sources) > limits.attachments_max and os.path.exists(bundle_path):
                raise UsageError(
                    f"the task's commits ({os.path.getsize(bundle_path) >> 20} MiB) and files are"
                    " too large for a message; run the task on the machine that has the repository"
                )
        stored = store_attachments(peer, sources, encrypted=False)
        return tuple(entry.attachment for entry in stored)
    finally:
        if os.path.exists(bundle_path):
            os.unlink(bundle_path)


def _export_commits(peer: Context, task: Task, bundle_path: str) -> list[AttachmentSource]:
    """Write a task's bundle, and return its parts with the submitter's attributes."""
    with open_branch(peer, task) as branch:
        if not branch.write_bundle(bundle_path):
            return []
        rules = GitRules() if task.options.coordinator else branch.read_rules()
    offsets = range(0, os.path.getsize(bundle_path), limits.blob_bytes_max)
    sources = [
        AttachmentSource(_BUNDLE, partial(_read_chunk, bundle_path, offset)) for offset in offsets
    ]
    # A worker must know every filter, or it would put a secret into the shared folder unencrypted.
    if rules.global_attributes or rules.info_attributes:
        attributes = {"global": rules.global_attributes, "info": rules.info_attributes}
        sources.append(
            AttachmentSource(_ATTRIBUTES, lambda: iter([json.dumps(attributes).encode()]))
        )
    return sources


def _read_chunk(path: str, offset: int) -> Iterator[bytes]:
    """Yield the bytes of a file from an offset, up to the size limit of one attachment."""
    with open(path, "rb") as file:
        file.seek(offset)
        remaining_bytes = limits.blob_bytes_max
        while chunk := file.read(min(remaining_bytes, CHUNK_BYTES)):
            remaining_bytes -= len(chunk)
            yield chunk


def unpack_artifacts(peer: Context, task: Task) -> None:
    """Move the attachments of a task, or of its result, to the task's folder and branch.

    After an error the attachments are kept, so a repeated call fails in the same way.

    Raises:
        ChangeRefusedError: A result changes a submodule or a file with a git filter, such as Git
            LFS.
        SomaError: The commits are invalid, or git failed.
    """
    is_result = not task.options.coordinator
    message_id = (
        canonical.decode(task.metadata_json.encode()).get("message") if is_result else task.cause
    )
    if not message_id or not peer.home.attachments.list_for_item(message_id):
        return
    folder = os.path.join(get_task_dir(peer, task.id), RESULT_DIR if is_result else FILES)
    delete_tree(folder)  # An interruption may have left some of the files.
    make_private_folder(folder)
    message = peer.home.messages.get(message_id)
    parts = dict.fromkeys(_GIT_PARTS, b"")
    for saved in save_attachments(peer, message, folder):
        if saved.name in parts:
            with open(saved.path, "rb") as file:
                parts[saved.name] += file.read()
            os.unlink(saved.path)
    if parts[_BUNDLE] and task.options.repo:
        bundle = parse_bundle(parts.pop(_BUNDLE))
        if is_result:
            with open_branch(peer, task) as branch:
                branch.receive_result(bundle, message.author)
        else:
            receive_task(peer, task, bundle, _parse_attributes(parts[_ATTRIBUTES]))
    with peer.home.transaction():
        peer.home.attachments.release([message_id])


def _parse_attributes(data: bytes) -> GitRules:
    if not data:
        return GitRules()
    try:
        attributes = json.loads(data)
        return GitRules(
            global_attributes=os.fsdecode(os.fsencode(attributes["global"])),
            info_attributes=os.fsdecode(os.fsencode(attributes["info"])),
        )
    except (KeyError, RecursionError, TypeError, ValueError) as error:
        raise SomaError("the git attributes that came with the task are damaged") from error
