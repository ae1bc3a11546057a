"""Serve the attachments of messages, from the user's home, its agents or its copies of them."""

from __future__ import annotations

import os
from contextlib import closing

from peer.agents.replication.copies import load_description
from peer.agents.requests.records import TeamRecords
from peer.bus.mail.attachments import join_attachments
from peer.bus.mail.save_attachments import fetch_attachment
from peer.bus.mail.sender import find_message
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.blobs import BLOB_FOLDER, FolderBlobStore
from peer.home.storage.mail.messages import StoredMessage
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Form
from peer.interfaces.web.paging import parse_number
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Attachment
from soma_protocol.page import ALL
from soma_protocol.records import replace

# Any other file is only downloaded, so that none can run as a page of the dashboard.
_IMAGE_TYPES = {b"\x89PNG\r\n\x1a\n": "image/png", b"\xff\xd8\xff": "image/jpeg"}


def read_file(peer: Peer, query: Form, id: str, number: str, name: str) -> tuple[bytes, str]:
    """Return the content and media type of the attachment with a `number`, from 0, of a message.

    The `name` is only for the browser.

    Raises:
        NotFoundError: This machine cannot get the file.
        ShareError: The file is published, and cannot be read from the shared folder.
    """
    data = _load_attachment(peer.local, id, parse_number(number))
    types = (kind for start, kind in _IMAGE_TYPES.items() if data.startswith(start))
    return data, next(types, "application/octet-stream")


def _load_attachment(host: LocalPeer, message_id: str, index: int) -> bytes:
    with closing(TeamRecords(host)) as records:
        holders = (host.name, *records.agents)
        messages = (
            records.read(name, lambda peer: find_message(peer, message_id)) for name in holders
        )
        if (message := next(filter(None, messages), None)) is None:
            raise NotFoundError("the file's message has been erased, or is not on this machine")
        files = load_stored_item(message.data, understood=True).head.attachments
        if index >= len(files):
            raise NotFoundError("the message has no such file", "follow a link of the dashboard")
        file = files[index]
        for name in holders:
            if (data := records.read(name, lambda peer: _read_stored(peer, file))) is not None:
                return data
    if machines := _list_other_machines(host, message, records.agents):
        raise NotFoundError(
            f"{host.name} has no copy of this file",
            f"open this page on {' or '.join(machines)}, which has it unless it has expired",
        )
    fetch_attachment(host, message, file)
    return join_attachments(host, [file])


def _read_stored(holder: LocalPeer, file: Attachment) -> bytes | None:
    if copy := None if holder.folder else load_description(holder.home):
        blobs = FolderBlobStore(os.path.join(copy.folder, BLOB_FOLDER))
        holder = replace(holder, cached_blobs=blobs)
    is_stored = holder.blobs.get_size(file.sha256) == file.size
    return join_attachments(holder, [file]) if is_stored else None


def _list_other_machines(host: LocalPeer, message: StoredMessage, agents: list[str]) -> list[str]:
    """Return the other machines whose agents have sent or received a direct message."""
    names = [] if message.audience == ALL else [message.author, message.audience]
    hosts = (
        get_authorization(host).get_host(name)
        for name in map(host.short_name, names)
        if name in agents
    )
    return sorted({machine for machine in hosts if machine and machine != host.name})
