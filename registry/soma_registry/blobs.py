"""Attachment files in the shared folder, stored in their author's folder under their SHA-256.

Only the author writes them. Callers must check the hash of whatever they read.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from soma_protocol.errors import MissingError, SpecialFileError
from soma_registry import layout, peer_folder
from soma_registry.interface import Share

# A folder with more blobs than this has been flooded with junk.
MAX_LISTED_BLOBS = 10_000
MAX_JUNK_REMOVED = 5_000


def get_blob_sizes(share: Share, author: str, hashes: Collection[str]) -> dict[str, int | None]:
    """Return the sizes of those attachments that exist, by hash; None marks a non-regular file.

    Args:
        share: The shared folder.
        author: The short name of the peer that published them.
        hashes: The SHA-256 hashes to look for.
    """

    def rank(name: str) -> str | None:
        return name if name in hashes else None

    try:
        entries = share.list_entries(layout.blobs_folder(author), len(hashes), rank)
    except MissingError, SpecialFileError:
        return {}
    return {entry.name: entry.size for entry in entries}


def scan_own_blobs(share: Share, owner: str) -> dict[str, int | None]:
    """Return the sizes of the local peer's published attachments by hash, and tidy their folder.

    Each call removes a bounded number of junk files, and replaces anything else that is in the
    folder's place.
    """
    folder = layout.blobs_folder(owner)
    junk_count = 0

    def rank(name: str) -> str | None:
        nonlocal junk_count
        is_blob = layout.is_blob_file(name)
        junk_count += not is_blob
        return name if is_blob else None

    try:
        entries = share.list_entries(folder, MAX_LISTED_BLOBS, rank)
    except MissingError:
        return {}
    except SpecialFileError:
        peer_folder.ensure_own_folder(share, owner, folder)
        return {}
    if junk_count:
        share.remove_many(folder, share.list_names(folder, MAX_JUNK_REMOVED, _rank_junk))
    return {entry.name: entry.size for entry in entries}


def _rank_junk(name: str) -> str | None:
    return None if layout.is_blob_file(name) else name


def publish_blob(
    share: Share, owner: str, sha256: str, read_chunks: Callable[[], Iterable[bytes]]
) -> None:
    """Write an attachment to the local peer's `blobs/` folder.

    Args:
        share: The shared folder.
        owner: The local peer's short name.
        sha256: The hash of the content.
        read_chunks: Returns the content in chunks, from the start on each call.
    """
    peer_folder.write_own_file_chunks(share, owner, blob_path(owner, sha256), read_chunks)


def remove_blob(share: Share, owner: str, sha256: str) -> None:
    """Remove an attachment from the local peer's `blobs/` folder, if it exists.

    Args:
        share: The shared folder.
        owner: The local peer's short name.
        sha256: The hash of the content.
    """
    try:
        share.remove(blob_path(owner, sha256))
    except MissingError:
        return


def blob_path(author: str, sha256: str) -> str:
    """Return the shared-folder path of an author's attachment."""
    return f"{layout.blobs_folder(author)}/{sha256}"
