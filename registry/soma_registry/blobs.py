"""Attachments in the shared folder: files in their author's own folder, each named by its SHA-256.

Only their author writes them. What lies there is nothing but bytes until they were hashed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from soma_protocol.errors import MissingError, SpecialFileError
from soma_registry import layout, peer_folder
from soma_registry.interface import Share

# A folder with many more was filled by somebody else.
MAX_LISTED_BLOBS = 10_000
MAX_JUNK_REMOVED = 5_000


def get_blob_sizes(share: Share, author: str, hashes: Collection[str]) -> dict[str, int | None]:
    """Those of these files that lie in a folder, with their sizes; None: no regular file."""

    def rank(name: str) -> str | None:
        return name if name in hashes else None

    try:
        entries = share.list_entries(layout.blobs_folder(author), len(hashes), rank)
    except (MissingError, SpecialFileError):
        return {}
    return {entry.name: entry.size for entry in entries}


def scan_own_blobs(share: Share, owner: str) -> dict[str, int | None]:
    """What lies in the own folder under names of the form; its owner makes way for it.

    Where junk crowds it, some of that goes at each call.
    """
    where = layout.blobs_folder(owner)
    junk = 0

    def rank(name: str) -> str | None:
        nonlocal junk
        is_blob = layout.is_blob_file(name)
        junk += not is_blob
        return name if is_blob else None

    try:
        entries = share.list_entries(where, MAX_LISTED_BLOBS, rank)
    except MissingError:
        return {}
    except SpecialFileError:
        peer_folder.ensure_own_folder(share, owner, where)
        return {}
    if junk:
        share.remove_many(where, share.list_names(where, MAX_JUNK_REMOVED, _rank_junk))
    return {entry.name: entry.size for entry in entries}


def _rank_junk(name: str) -> str | None:
    return None if layout.is_blob_file(name) else name


def publish_blob(
    share: Share, owner: str, sha256: str, read_chunks: Callable[[], Iterable[bytes]]
) -> None:
    """Put a file into the own folder; `read` gives its parts, from the first one at each call."""
    peer_folder.write_own_file_chunks(share, owner, blob_path(owner, sha256), read_chunks)


def remove_blob(share: Share, owner: str, sha256: str) -> None:
    """Remove a file, or whatever stands at its name, from the own folder."""
    try:
        share.remove(blob_path(owner, sha256))
    except MissingError:
        return


def blob_path(author: str, sha256: str) -> str:
    """Where a file lies."""
    return f"{layout.blobs_folder(author)}/{sha256}"
