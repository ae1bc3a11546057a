"""Keep the files that calls send, and those in the replies to changing calls (CALL-42).

A file is copied when its call is made. From then on the call holds a *reference*, such as
`offer.pdf (5120 bytes, sha256:9f86d081884c7d659a2feaa0c55ad015)`, so the file that the owner
approves is the one that is sent. A caller always names paths (`peer.agents.upload_paths`).

The copies do not move with the agent. A call that lacks one fails without being sent.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from hashlib import sha256

from peer.agents.connections.store import CallStore
from peer.agents.connections.transport import MAX_FILE_BYTES, NotSentError, ReplyFile
from peer.bus.mail.attachments import AttachmentSource, screen_attachment
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.blobs import BlobStore, FolderBlobStore
from soma_protocol import DAY_MS
from soma_protocol.errors import HomeError, UsageError

_FOLDER = "call_files"
_DIGEST_CHARS = 32
_DIGEST = rf"sha256:([0-9a-f]{{{_DIGEST_CHARS}}})"
_REFERENCE = rf"(.*) \(([0-9]+) bytes, {_DIGEST}\)"


class MissingFileError(NotSentError):
    """The copy of a call's file is lost or damaged. Its connection is not at fault."""


def store_upload(agent: LocalPeer, source: AttachmentSource) -> str:
    """Copy a file, and return its reference, which depends only on its name and content.

    Raises:
        UsageError: The file is unreadable or too large.
        SecretError: It contains one of the home's secrets.
    """
    data = bytearray()
    for chunk in screen_attachment(agent, source, is_public=False).read():
        data += chunk
        if len(data) > MAX_FILE_BYTES:
            raise UsageError(
                f"{source.name} is larger than {MAX_FILE_BYTES >> 20} MiB", "send a smaller file"
            )
    return store_file(agent, ReplyFile(source.name, bytes(data)))


def store_file(agent: LocalPeer, file: ReplyFile) -> str:
    """Keep a file durably, and return its reference. Raise `HomeError` if the disk fails."""
    blob = _open_store(agent).put([file.data])
    name = "".join(char if char.isprintable() else "_" for char in file.name)
    return f"{name} ({blob.size} bytes, sha256:{blob.sha256[:_DIGEST_CHARS]})"


def load_upload(agent: LocalPeer, reference: str) -> ReplyFile:
    """Return the file with a reference, or raise `MissingFileError`, which is a `NotSentError`."""
    store = _open_store(agent)
    match = re.fullmatch(_REFERENCE, reference)
    if match and match[1].isprintable():
        with suppress(HomeError):
            for digest in (name for name in store.list_sizes() if name.startswith(match[3])):
                data = b"".join(store.read_chunks(digest))
                if sha256(data).hexdigest() == digest and str(len(data)) == match[2]:
                    return ReplyFile(match[1], data)
    raise MissingFileError(
        f"this machine has no intact version of {match[1] if match else reference[:80]!r}",
        "make the call again with the file's path",
    )


def _open_store(agent: LocalPeer) -> BlobStore:
    if agent.folder is None:  # A simulated agent.
        return agent.blobs
    return FolderBlobStore(os.path.join(agent.folder, _FOLDER))


def prune_files(agent: LocalPeer) -> None:
    """Delete the copies that no stored call names, except new ones, whose call may yet come."""
    if agent.folder is None or not (names := _open_store(agent).list_sizes()):
        return
    texts = agent.home[CallStore].list_texts_with("sha256:")
    needed = {digest for text in texts for digest in re.findall(_DIGEST, text)}
    for name in names:
        path = os.path.join(agent.folder, _FOLDER, name)
        with suppress(OSError):
            is_old = os.stat(path).st_mtime * 1000 < agent.clock.wall_ms() - DAY_MS
            if is_old and name[:_DIGEST_CHARS] not in needed:
                os.unlink(path)
