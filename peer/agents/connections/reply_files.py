"""Bring the files of a reply to the turn that gets its result (CALL-41).

They are written below the turn's directory for attachments, which every engine can read and attach
from. The reply to a changing call may reach a later turn, so its files are also kept with the call.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256

from peer.agents.connections.results import MAX_REPLY_CHARS, CallResult
from peer.agents.connections.store import StoredCall
from peer.agents.connections.transport import Reply, ReplyFile
from peer.agents.connections.uploads import MissingFileError, load_upload, store_file
from peer.bus.mail.save_attachments import sanitize_filename
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder, open_private
from soma_protocol.errors import HomeError

MAX_TURN_BYTES = 256 << 20  # Beyond this, a turn's oldest files are deleted.
_LOST = "A file of the reply is lost, because the agent has moved or the disk has failed."


def keep_reply(agent: LocalPeer, reply: Reply) -> str:
    """Store the files of a masked reply, and return its `StoredCall.reply_parts`."""
    references, notices = [], [*reply.notices]
    for file in reply.files:
        try:
            references.append(store_file(agent, file))
        except HomeError:  # The call's outcome must be recorded in any case.
            notices.append(_LOST)
    parts = [reply.headers, references, notices]
    return json.dumps(parts) if any(parts) else ""


def load_reply(agent: LocalPeer, call: StoredCall) -> Reply:
    """Return the reply to a stored call, with a notice in place of each file that is lost."""
    headers, references, notices = json.loads(call.reply_parts or "[[], [], []]")
    files = []
    for reference in references:
        try:
            files.append(load_upload(agent, reference))
        except MissingFileError:
            notices.append(_LOST)
    return Reply(
        call.reply, headers=tuple(map(tuple, headers)), files=files, notices=tuple(notices)
    )


class ReplyFolder:
    """The files that replies have brought to a turn. Several threads may use it."""

    def __init__(self, inputs: str) -> None:
        """Use the turn's directory for attachments. With "", no file can be saved."""
        self._inputs = inputs
        self._sizes: dict[str, int] = {}

    def deliver(self, result: CallResult, reply: Reply) -> CallResult:
        """Save a reply's files and its text if that is long, and add their paths to its result."""
        result = result._replace(images=reply.images, headers=reply.headers, notices=reply.notices)
        try:
            result = result._replace(files=self._save(reply.files))
            if len(reply.text) > MAX_REPLY_CHARS:
                [path] = self._save([ReplyFile("reply.txt", reply.text.encode())])
                result = result._replace(text_path=path)
        except OSError, HomeError:
            notice = "The reply cannot be saved as a file; the disk may be full."
            result = result._replace(notices=(*reply.notices, notice))
        is_missing = bool(result.notices) and not (result.text or result.files)
        # A change has been made even if its reply is missing.
        return result._replace(is_error=True) if is_missing and not result.id else result

    def _save(self, files: Sequence[ReplyFile]) -> tuple[str, ...]:
        if not files:
            return ()
        if not self._inputs:
            raise OSError("the turn has no directory")
        room_bytes = MAX_TURN_BYTES - sum(len(file.data) for file in files)
        for path in tuple(self._sizes):
            if sum(tuple(self._sizes.values())) > room_bytes:
                self._sizes.pop(path, None)
                with suppress(OSError):
                    os.unlink(path)
        paths = []
        for file in files:
            folder = os.path.join(self._inputs, f"reply-{sha256(file.data).hexdigest()[:16]}")
            make_private_folder(folder)
            path = os.path.join(folder, sanitize_filename(file.name))
            # Another caller may be reading an identical file, so it is not truncated first.
            with open(open_private(path, os.O_WRONLY), "wb") as target:
                target.write(file.data)
                target.truncate()
            self._sizes.pop(path, None)
            self._sizes[path] = len(file.data)
            paths.append(path)
        return tuple(paths)
