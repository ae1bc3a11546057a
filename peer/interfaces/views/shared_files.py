"""List a directory of the shared folder, or decrypt a file. Signatures are not verified."""

from __future__ import annotations

import os
import posixpath
from contextlib import suppress
from pathlib import Path
from typing import Any

from peer.home.caller import require_user
from peer.home.encryption.keyring import find_cluster_key
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.trust.governance.document_texts import decrypt_body
from peer.trust.governance.refresh import refresh_documents
from soma_protocol import canonical, limits, wire
from soma_protocol.encrypted_fields import decrypt_fields, read_field_key_id
from soma_protocol.errors import (
    INVALID_FILE_ERRORS,
    MissingError,
    NotFoundError,
    RuleError,
    SomaError,
    SpecialFileError,
    UndecryptableError,
    UnknownKeyError,
    UsageError,
)
from soma_protocol.file_encryption import build_context, decrypt_parts
from soma_protocol.governance.texts import TextBody, dump_texts, has_texts
from soma_protocol.governance.trust import BODY_TYPES
from soma_protocol.peer_documents import HEARTBEAT
from soma_protocol.signing import parse_decoded_envelope
from soma_registry.interface import check_folder

MAX_LISTED_ENTRIES = 10_000
_MAX_FILE_BYTES = 8 * 1024 * 1024
_LIST_FILES = "list the files with `peer network inspect`"


def read_shared_file(peer: LocalPeer, name: str) -> dict[str, Any] | list[str] | bytes:
    """Return a document as JSON, any other file as bytes, and a directory as a list of paths.

    The content of a document's encrypted field is added as `decrypted`, which is None if the peer
    cannot read it. A list has at most `MAX_LISTED_ENTRIES` paths; directories end with a slash.

    Args:
        peer: The member whose keys are used.
        name: The path within the shared folder, or the file's path on this machine.

    Raises:
        HumanNeededError: The caller is an agent.
        UsageError: The path is outside the shared folder, or is a file of an agent's copy.
        NotFoundError: There is no such file.
        SomaError: The file is damaged, or the peer has no key to it.
    """
    require_user(peer.caller, "inspect the files of the shared folder")
    path = _resolve_path(peer, name)
    refresh_documents(peer)
    with suppress(MissingError, SpecialFileError):
        return [
            posixpath.join(path, entry.name) + ("/" if entry.size is None else "")
            for entry in peer.share.list_entries(path, MAX_LISTED_ENTRIES)
        ]
    try:
        match path.split("/"):
            case ["peers", _, "blobs", digest]:
                return _decrypt_blob(peer, digest, peer.share.read(path, limits.blob_bytes_max))
            case ["peers", _, "copies", reader, agent, _]:
                raise UsageError(
                    f"the files of a copy are encrypted for {reader}, and cannot be inspected",
                    f"see `peer agent show {agent}` on a machine of its owner",
                )
        data = peer.share.read(path, _MAX_FILE_BYTES)
    except MissingError, SpecialFileError:
        raise NotFoundError(f"the shared folder has no file {path}", _LIST_FILES) from None
    except UnknownKeyError:
        raise SomaError(
            f"{peer.name} has no key to {path}",
            "inspect it as its author or as one of its recipients",
        ) from None
    except (RuleError, UndecryptableError, *INVALID_FILE_ERRORS) as error:
        raise SomaError(f"cannot inspect the file: {error}") from error
    return _parse_document(peer, path, data)


def _resolve_path(peer: LocalPeer, name: str) -> str:
    path = name
    if os.path.lexists(name) or os.path.isabs(name):
        with suppress(ValueError):  # A file of the same name may lie outside the shared folder.
            path = (
                Path(os.path.realpath(name))
                .relative_to(os.path.realpath(peer.identity.share))
                .as_posix()
            )
    path = "" if path == "." else path.removesuffix("/")
    try:
        check_folder(path)
    except ValueError:
        raise UsageError(
            f"{name[:200]!r} is not a file in the shared folder", _LIST_FILES
        ) from None
    return path


def _decrypt_blob(peer: LocalPeer, digest: str, data: bytes) -> bytes:
    if canonical.sha256_hex(data) != digest:
        raise RuleError("SEAL-7", "the attachment was modified or truncated")
    for item_data in peer.home.attachments.list_item_data(digest):
        for attachment in load_stored_item(item_data, understood=False).head.attachments:
            if attachment.sha256 == digest and attachment.key is not None:
                with suppress(RuleError):  # Any member can name the file with a wrong key.
                    key = canonical.decode_base64(attachment.key, limits.key_bytes)
                    return b"".join(decrypt_parts(key, [data]))
    raise SomaError(
        f"no message of {peer.name} has the key to this attachment",
        "if it was sent to you, run `peer tick` first",
    )


def _parse_document(peer: LocalPeer, path: str, data: bytes) -> dict[str, Any] | bytes:
    try:
        document = canonical.decode(data)
    except RuleError:
        return data
    if not isinstance(document, dict):
        return data
    signed = document.get("signed")
    if not isinstance(signed, dict) or not isinstance(signed.get("encrypted"), str | dict):
        return document
    decrypted = None
    with suppress(RuleError):
        decrypted = _decrypt_field(peer, path, document)
    return document | {"decrypted": decrypted}


def _decrypt_field(peer: LocalPeer, path: str, document: dict[str, Any]) -> dict[str, Any] | None:
    envelope = parse_decoded_envelope(document, (HEARTBEAT, *BODY_TYPES), ("head",))
    if envelope.type == HEARTBEAT:
        text = str(envelope.signed["encrypted"])
        key = find_cluster_key(peer, read_field_key_id(text))
        context = build_context(peer.identity.network, peer.identity.cluster, path)
        return None if key is None else decrypt_fields(key, context, text)
    body = wire.validate(BODY_TYPES[envelope.type], envelope.body, "AUTH-1")
    body = decrypt_body(peer, envelope.hash, body)
    return dump_texts(body) if isinstance(body, TextBody) and has_texts(body) else None
