"""List the files in a watched folder and below it, without following any link (ROUTINE-5)."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from peer.platform.files import CONFLICT_PROBLEM, is_conflict_copy
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError

MAX_ENTRIES = 10_000
_MAX_IDENTIFIED_BYTES = 100 << 20
# Browsers, editors and synchronisation programs use these for files that are not finished.
_TEMPORARY_PREFIXES = (".", "~$")
_TEMPORARY_SUFFIXES = (".part", ".partial", ".crdownload", ".download", ".tmp", "~")


class FolderListing(NamedTuple):
    """The state of a watched folder. Paths are relative to it.

    Attributes:
        signatures: The signature of each regular file that is not empty, by path.
        skipped: The reason why each other entry is left out, by path.
        error: The reason why the folder cannot be watched, or "". It then has no entries.
        digest: A hash that changes with all of these.
    """

    signatures: dict[str, str]
    skipped: dict[str, str]
    error: str
    digest: str


class SeenFile(NamedTuple):
    """A file that a routine has been given, or that was in its folder from the start.

    Attributes:
        signature: The result of `format_signature`.
        sha256: The hash of its content, or "" if it is an original file that has not been read.
        is_absent: Whether it has left the folder, or is empty.
    """

    signature: str
    sha256: str = ""
    is_absent: bool = False


def list_folder(root: str) -> FolderListing:
    """Return the state of the folder at an absolute path."""
    statuses: dict[str, os.stat_result] = {}
    skipped: dict[str, str] = {}
    try:
        error = _walk(root, statuses, skipped)
    except FileNotFoundError:
        error = "is missing"
    except OSError as failure:
        error = f"cannot be read ({failure.strerror})"
    if error:
        return FolderListing({}, {}, error, error)
    signatures = {path: format_signature(statuses[path]) for path in sorted(statuses)}
    state = ascii([signatures, sorted(skipped.items())])
    return FolderListing(signatures, skipped, "", sha256(state.encode()).hexdigest()[:32])


def identify_files(root: str, listing: FolderListing) -> dict[str, SeenFile]:
    """Return the files of a folder that is about to be watched, with hashes as far as is quick.

    The first check hashes the rest, but cannot recognize one that has been touched by then.
    """
    files = {path: SeenFile(signature) for path, signature in listing.signatures.items()}
    room_bytes = _MAX_IDENTIFIED_BYTES
    for path, signature in listing.signatures.items():
        if (size := get_size(signature)) <= room_bytes:
            room_bytes -= size
            with suppress(UsageError, OSError):
                files[path] = hash_file(root, os.path.join(root, path), signature) or files[path]
    return files


def hash_file(root: str, path: str, signature: str) -> SeenFile | None:
    """Return a file below `root` with its hash, or None if it no longer has a signature.

    Raises:
        UsageError: It cannot be opened, or its path has a link.
        OSError: It cannot be read.
    """
    with open_untrusted_file(root, path) as file:
        digest = sha256(file.read(get_size(signature))).hexdigest()
    return SeenFile(signature, digest) if format_signature(os.lstat(path)) == signature else None


def get_size(signature: str) -> int:
    """Return the number of bytes in the file that has a signature."""
    return int(signature.split(maxsplit=1)[0])


def format_signature(status: os.stat_result) -> str:
    """Return a file's size, modification time, inode and time of change, as four words.

    A file whose signature is unchanged need not be read, because no program can set the last word.
    """
    return f"{status.st_size} {status.st_mtime_ns} {status.st_ino} {status.st_ctime_ns}"


def _walk(root: str, statuses: dict[str, os.stat_result], skipped: dict[str, str]) -> str:
    """Fill in the entries below a folder, and return the reason why that is impossible, or ""."""
    if os.path.realpath(root) != root:
        return "leads through a link, which is not followed"
    paths = _list_paths(root, "")
    for path in paths:  # The list grows with each subfolder.
        if len(paths) > MAX_ENTRIES:
            return f"has more than {MAX_ENTRIES} entries"
        try:
            status = os.lstat(os.path.join(root, path))
            if is_conflict_copy(os.path.basename(path)):
                skipped[path] = CONFLICT_PROBLEM
            elif stat.S_ISDIR(status.st_mode):
                paths.extend(_list_paths(root, path))
            elif not stat.S_ISREG(status.st_mode):
                skipped[path] = "is a link or not a regular file"
            elif status.st_size:  # Scanners create a file long before they fill it.
                statuses[path] = status
        except FileNotFoundError:
            continue
        except OSError as error:
            skipped[path] = f"cannot be read ({error.strerror})"
    return ""


def _list_paths(root: str, folder: str) -> list[str]:
    return [
        os.path.join(folder, name)
        for name in os.listdir(os.path.join(root, folder))
        if not (name.startswith(_TEMPORARY_PREFIXES) or name.endswith(_TEMPORARY_SUFFIXES))
    ]
