"""Save the attachments of a message as files with safe names.

A name chosen by another peer can only create one new file in the target folder. It cannot be a
path, a device or a hidden file, or contain characters that disguise it. Existing files are never
overwritten; a number is appended instead. A partly written file is deleted.
"""

from __future__ import annotations

import os
import re
import unicodedata
from collections.abc import Iterable, Iterator

from peer.bus.delivery.download import download_attachment
from peer.bus.mail.attachments import read_attachment
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.text import JsonModel
from peer.platform.files import O_BINARY
from soma_protocol.errors import HomeError, NotFoundError, RuleError, ShareError, UsageError
from soma_protocol.messages import Attachment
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
    """A saved attachment: its original name, its local path and its size in bytes."""

    name: str
    path: str
    size: int


def save_attachments(peer: LocalPeer, message: StoredMessage, folder: str) -> list[Saved]:
    """Write a message's attachments to a folder, downloading published ones if necessary.

    Args:
        peer: The local peer.
        message: The message.
        folder: An existing destination folder.

    Raises:
        NotFoundError: There is no attachment, or it was erased or deleted.
        RuleError: An attachment cannot be decrypted.
        ShareError: An attachment cannot be downloaded.
        UsageError: The folder does not exist or is not writable.
    """
    if message.state == "erased":
        raise NotFoundError(f"{message.id[:8]} and its attachments were erased by the author")
    head = load_stored_item(message.data, understood=False).head
    if not (files := head.attachments):
        raise NotFoundError(f"{message.id[:8]} has no attachment; remove --save")
    if not os.path.isdir(folder):
        raise UsageError(f"{folder} is not a folder; create it, or choose another one")
    for file in files:
        if peer.blobs.get_size(file.sha256) is None:
            fetch_attachment(peer, message, file)
    return [_write_file(folder, file, read_attachment(peer, file)) for file in files]


def fetch_attachment(peer: LocalPeer, message: StoredMessage, file: Attachment) -> None:
    """Download a published attachment into the home. Raises like `save_attachments`."""
    if message.is_local or message.audience != ALL:
        raise NotFoundError(
            f"attachment {file.name or file.sha256[:8]} is no longer stored, because its message "
            "is too old"
        )
    if not download_attachment(peer, peer.short_name(message.author), file.sha256, file.size):
        raise ShareError(
            f"attachment {file.name} is damaged in the shared folder; ask {message.author} to "
            "send it again"
        )


def _write_file(folder: str, file: Attachment, chunks: Iterable[bytes]) -> Saved:
    path, descriptor = _create_unique_file(folder, sanitize_filename(file.name))
    size = 0
    try:
        with open(descriptor, "wb") as out:
            for chunk in chunks:
                out.write(chunk)
                size += len(chunk)
    except OSError as error:
        os.unlink(path)
        raise UsageError(f"cannot write {path} ({error.strerror})") from error
    except HomeError, RuleError:
        os.unlink(path)
        raise
    return Saved(file.name, path, size)


def _create_unique_file(folder: str, name: str) -> tuple[str, int]:
    """Create a new file, numbering its name if it exists; return its path and descriptor."""
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_BINARY
    for path in (os.path.join(folder, candidate) for candidate in _generate_names(name)):
        try:
            return path, os.open(path, flags, 0o600)
        except FileExistsError:
            continue
        except OSError as error:
            raise UsageError(f"cannot write {path} ({error.strerror})") from error
    raise UsageError(
        f"{folder} already has {MAX_NAME_ATTEMPTS} files called {name}; choose another folder"
    )


def _generate_names(name: str) -> Iterator[str]:
    yield name
    stem, extension = os.path.splitext(name)
    for number in range(2, MAX_NAME_ATTEMPTS + 1):
        yield f"{stem}-{number}{extension}"


def sanitize_filename(name: str) -> str:
    """Convert an untrusted attachment name into a safe file name without a path."""
    basename = re.split(r"[/\\]", name)[-1]
    visible = "".join(
        "_" if char in _FORBIDDEN_CHARS else char for char in basename if _is_visible(char)
    ).strip(" .")
    stem, extension = os.path.splitext(visible)
    extension = extension if len(extension.encode()) <= 20 else ""
    max_stem_bytes = MAX_NAME_BYTES - len(extension.encode())
    short_stem = (
        (stem if extension else visible).encode()[:max_stem_bytes].decode("utf-8", "ignore")
    )
    safe_name = short_stem.rstrip(" .") + extension
    if not safe_name.strip("._ "):
        return "attachment"
    # A leading dash or tilde has a special meaning in shell commands.
    return f"_{safe_name}" if _match_device_name(safe_name) or safe_name[0] in "-~" else safe_name


def _is_visible(character: str) -> bool:
    """Return False for control characters and those that reorder or hide other characters."""
    return unicodedata.category(character) not in ("Cc", "Cf", "Cs", "Co", "Cn", "Zl", "Zp")
