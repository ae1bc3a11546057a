"""Saving: the attachments of a message are written out as files, under names that do no harm.

Rules: a name that somebody else chose names nothing but one new file in the folder that was asked
for: no path, no device, nothing hidden, nothing that reads otherwise than it is spelled. What is
there already stays; a number is added. A file that cannot be written as a whole does not stay.
"""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Iterable, Iterator

from peer.core.context import Context
from peer.core.text import JsonModel
from peer.delivery.download import download_attachment
from peer.mail.encryption import decrypt_item
from peer.storage.messages import StoredMessage
from soma_protocol import canonical
from soma_protocol.encryption import decrypt_parts
from soma_protocol.errors import HomeError, NotFoundError, RuleError, ShareError, UsageError
from soma_protocol.messages import Encrypted, load_stored_item
from soma_protocol.page import ALL
from soma_protocol.records import record

MAX_NAME_BYTES = 150
MAX_NAME_ATTEMPTS = 1_000
_match_device_name = re.compile(
    r"(?i)(con|prn|aux|nul|conin\$|conout\$|(com|lpt)[0-9¹²³])(\.|\Z)"
).match
_FORBIDDEN_CHARS = '/\\<>:"|?*'


@record
class Saved(JsonModel):
    """A file that was written: what its author calls it, where it is, and its bytes."""

    name: str
    path: str
    size: int


@record
class _AttachedFile:
    sha256: str
    stored_bytes: int
    name: str
    key: bytes | None


def save_attachments(
    peer: Context, message: StoredMessage, folder: str, name: str | None = None
) -> list[Saved]:
    """Write the attachments of a message into a folder; all, or those called `name`.

    Published ones are fetched now. NotFoundError where there are none, ShareError where they cannot
    be had, UsageError where the folder cannot be written.
    """
    if message.state == "erased":
        raise NotFoundError(f"{message.id[:8]} was erased by its author, its attachments, too")
    files = [one for one in _list_attachments(peer, message) if name is None or one.name == name]
    if not files:
        called = "" if name is None else f" called {name!r}"
        raise NotFoundError(f"{message.id[:8]} has no attachment{called}; `peer read` lists them")
    if not os.path.isdir(folder):
        raise UsageError(f"{folder} is no folder; make it, or name another one with --to")
    for one in files:
        if peer.blobs.get_size(one.sha256) is None:
            _download_attachment(peer, message, one)
    return [_write_file(folder, one, _read_content(peer, one)) for one in files]


def _list_attachments(peer: Context, message: StoredMessage) -> list[_AttachedFile]:
    item = load_stored_item(message.data, bool(message.understood))
    if not isinstance(item.body, Encrypted):
        return [
            _AttachedFile(one.sha256, one.size, one.name, None) for one in item.head.attachments
        ]
    opened = decrypt_item(peer, item, message.audience)
    if opened is None:
        raise NotFoundError(f"{message.id[:8]} is encrypted, and no key of this home opens it")
    stored = {one.sha256: one.size for one in item.head.attachments}
    return [
        _AttachedFile(
            one.sha256, stored[one.sha256], one.name, canonical.decode_base64(one.key, 32)
        )
        for one in opened.files
        if one.sha256 in stored
    ]


def _download_attachment(peer: Context, message: StoredMessage, file: _AttachedFile) -> None:
    if message.is_local or message.audience != ALL:
        raise NotFoundError(
            f"{file.name or file.sha256[:8]} is not in this home any more; its message is too old"
        )
    if not download_attachment(
        peer, peer.short_name(message.author), file.sha256, file.stored_bytes
    ):
        raise ShareError(
            f"{file.name} is damaged in the shared folder; ask {message.author} to send it"
        )


def _read_content(peer: Context, file: _AttachedFile) -> Iterable[bytes]:
    parts = peer.blobs.read_chunks(file.sha256)
    return parts if file.key is None else decrypt_parts(file.key, parts)


def _write_file(folder: str, file: _AttachedFile, parts: Iterable[bytes]) -> Saved:
    path, descriptor = _create_unique_file(folder, sanitize_filename(file.name))
    size = 0
    try:
        with open(descriptor, "wb") as out:
            for part in parts:
                out.write(part)
                size += len(part)
    except OSError as error:
        os.unlink(path)
        raise UsageError(f"{path} cannot be written ({error.strerror})") from error
    except (HomeError, RuleError):
        os.unlink(path)
        raise
    return Saved(file.name, path, size)


def _create_unique_file(folder: str, name: str) -> tuple[str, int]:
    """A new file of this name, or of this name with a number; nothing is ever replaced."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0)
    for path in (os.path.join(folder, one) for one in _generate_names(name)):
        try:
            return path, os.open(path, flags, 0o600)
        except FileExistsError:
            continue
        except OSError as error:
            raise UsageError(f"{path} cannot be written ({error.strerror})") from error
    raise UsageError(
        f"{folder} holds {MAX_NAME_ATTEMPTS} files called {name} already; name another one"
    )


def _generate_names(name: str) -> Iterator[str]:
    yield name
    stem, ending = os.path.splitext(name)
    for number in range(2, MAX_NAME_ATTEMPTS + 1):
        yield f"{stem}-{number}{ending}"


def sanitize_filename(name: str) -> str:
    """What a file may be called, for whatever its author calls it."""
    last = re.split(r"[/\\]", name)[-1]
    shown = "".join("_" if c in _FORBIDDEN_CHARS else c for c in last if _is_visible(c)).strip(" .")
    stem, ending = os.path.splitext(shown)
    ending = ending if len(ending.encode()) <= 20 else ""
    room = MAX_NAME_BYTES - len(ending.encode())
    kept = (stem if ending else shown).encode()[:room].decode("utf-8", "ignore")
    cut = kept.rstrip(" .") + ending
    if not cut.strip("._ "):
        return "attachment"
    return (
        f"_{cut}" if _match_device_name(cut) or cut[0] in "-~" else cut
    )  # those mean something to shells


def _is_visible(character: str) -> bool:
    """Neither a control character, nor one that changes the order or look of others."""
    return unicodedata.category(character) not in ("Cc", "Cf", "Cs", "Co", "Cn", "Zl", "Zp")
