"""List, read and write the network marker and steward documents, without verifying them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from soma_protocol import limits
from soma_protocol.errors import (
    MissingError,
    ShareError,
    ShareUnavailableError,
    SpecialFileError,
    WrongShareError,
)
from soma_registry import layout
from soma_registry.batch import get_batching
from soma_registry.drive.access import iter_prefetched, share_reads
from soma_registry.interface import Rank, Share

if TYPE_CHECKING:
    from soma_protocol.governance.verify import StewardDocument

FOLDERS = (layout.CHARTER, layout.ORDERS)
# A check for new documents reads these; see `soma_registry.drive.access.prefetch`.
LISTING_KEYS = tuple(f"{folder}/" for folder in FOLDERS)
PREFETCH_KEYS = (layout.MARKER, *LISTING_KEYS)
NameFilter = Callable[[str], bool]
_DOCUMENT_FILTERS: tuple[NameFilter, ...] = (layout.is_document_file, layout.is_order_file)

MAX_LISTED_NAMES = 4_096
MAX_REMOVED_TEMPORARIES = 100  # Per signing command, to bound the work during a flood.


def create_network_folders(share: Share) -> None:
    """Create a new network's top-level folders, in which users can remove only their own files."""
    for folder in (layout.CHARTER, layout.ORDERS, layout.PEERS):
        share.make_folder(folder, shared=True)


def restore_folders(share: Share, folders: Iterable[str] = FOLDERS) -> None:
    """Recreate the top-level folders that are missing, or were replaced by a file or link."""
    for folder in folders:
        try:
            share.list_names(folder, 1)
        except MissingError:
            share.make_folder(folder, shared=True)
        except SpecialFileError:
            share.remove(folder)
            share.make_folder(folder, shared=True)


def fetch_marker(share: Share) -> bytes:
    """Read `NETWORK.json`, which identifies the network and shows that the drive is mounted.

    Raises:
        ShareUnavailableError: The folder is empty, like an unmounted mount point.
        WrongShareError: The folder has content but no marker.
    """
    try:
        return share.read(layout.MARKER, layout.MARKER_BYTES_MAX)
    except MissingError as error:
        if not share.list_names("", 1):
            raise ShareUnavailableError(
                "the shared folder is empty, so its drive may be unmounted",
                "mount the drive and try again; on a git remote, run `peer member repair --remote`",
            ) from error
        raise WrongShareError(
            "this folder has no NETWORK.json, so it is not a network",
            "use the shared folder that was passed to `peer init`",
        ) from error


def iter_document_paths(share: Share) -> Iterator[str]:
    """Yield the path of every file in `charter/` and `orders/` that is named like a document.

    The listing is complete even during a flood, because a new peer or a signing steward must see
    every document. It is paged to bound memory.

    Raises:
        ShareUnavailableError: A folder cannot be listed.
    """
    for folder, name_filter in zip(FOLDERS, _DOCUMENT_FILTERS, strict=True):
        batch = [""]
        while batch:

            def rank_after_last(path: str, last: str = batch[-1]) -> str | None:
                return path if path > last else None

            batch = _list_folder_paths(
                share, folder, MAX_LISTED_NAMES, rank_after_last, name_filter
            )
            yield from batch
            if len(batch) < MAX_LISTED_NAMES:
                break


def list_document_paths(share: Share, names_max: int, rank: Rank) -> list[str]:
    """Return the best-ranked steward document paths from each of `charter/` and `orders/`.

    Args:
        share: The shared folder.
        names_max: The maximum number of paths per folder.
        rank: The sort key of a path, which returns None to omit it.
    """
    paths: list[str] = []
    for folder, name_filter in zip(FOLDERS, _DOCUMENT_FILTERS, strict=True):
        paths += _list_folder_paths(share, folder, names_max, rank, name_filter)
    return paths


def _list_folder_paths(
    share: Share, folder: str, names_max: int, rank: Rank, name_filter: NameFilter
) -> list[str]:
    def rank_name(name: str) -> Any:
        return rank(f"{folder}/{name}") if name_filter(name) else None

    try:
        try:
            names = share.list_names(folder, names_max, rank_name)
        except MissingError:
            # Recreate a deleted folder. Peers that have its documents restore them.
            fetch_marker(share)
            share.make_folder(folder, shared=True)
            names = []
    except ShareError as error:
        raise ShareUnavailableError(
            f"cannot list {folder}/, so a halt order could be hidden ({error})",
            "restore the folder, even if empty; on a git remote, run `peer member repair --remote`",
        ) from error
    return [f"{folder}/{name}" for name in names]


def fetch_document(share: Share, path: str) -> bytes:
    """Read an unverified steward document, or raise ShareError."""
    return share.read(path, limits.steward_bytes_max)


def overwrite_file(share: Share, path: str, data: bytes) -> None:
    """Write a file, replacing a directory or special file that would block its path.

    Args:
        share: The shared folder.
        path: The path of a document.
        data: Its content.
    """
    try:
        share.write(path, data)
    except SpecialFileError:
        share.remove(path)  # Only a regular file can be a document, so nothing is lost.
        share.write(path, data)


def _get_path(document: StewardDocument) -> str:
    return layout.document_path(document.type, document.number, document.hash)


def is_published(share: Share, document: StewardDocument) -> bool:
    """Return whether the shared folder holds exactly this document at its standard path."""
    path = _get_path(document)
    with suppress(ShareError):
        return fetch_document(share, path) == document.data
    return False


def publish_document(share: Share, document: StewardDocument) -> None:
    """Write a steward document to its standard path in the shared folder."""
    path = _get_path(document)
    overwrite_file(share, path, document.data)


def publish_missing_documents(share: Share, documents: Iterable[StewardDocument]) -> None:
    """Write those steward documents that are missing or altered in the shared folder."""
    with share_reads(share), get_batching(share).batch():
        for document in iter_prefetched(share, documents, _get_path):
            if not is_published(share, document):
                publish_document(share, document)


def remove_temporary_files(share: Share, steward: str) -> None:
    """Remove the temporary files that a steward's crashed command left behind, if possible."""
    for folder in FOLDERS:
        leftovers: list[str] = []

        def collect(name: str, leftovers: list[str] = leftovers) -> None:
            if layout.is_temporary(name, steward) and len(leftovers) < MAX_REMOVED_TEMPORARIES:
                leftovers.append(name)

        with suppress(ShareError):  # Leftovers are harmless.
            share.list_names(folder, 1, collect)
            share.remove_many(folder, leftovers)
