"""Where the marker and steward documents lie. Who may sign them is decided elsewhere."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from soma_protocol import limits
from soma_protocol.errors import MissingError, ShareError, ShareUnavailableError, WrongShareError
from soma_registry import layout
from soma_registry.interface import Rank, Share

if TYPE_CHECKING:
    from soma_protocol.governance.verify import StewardDocument

FOLDERS = (layout.CHARTER, layout.ORDERS)
NameFilter = Callable[[str], bool]
_DOCUMENT_FILTERS: tuple[NameFilter, ...] = (layout.is_document_file, layout.is_order_file)

MAX_LISTED_NAMES = 4_096
MAX_REMOVED_TEMPORARIES = 100  # cleared at each signing, should somebody make a flood of them


def create_network_folders(share: Share) -> None:
    """The folders of a new network; everyone may create files in them, and remove only its own."""
    for folder in (layout.CHARTER, layout.ORDERS, layout.PEERS):
        share.make_folder(folder, shared=True)


def fetch_marker(share: Share) -> bytes:
    """The marker, so that nothing is ever made by accident where a drive is not mounted.

    ShareUnavailableError where the folder is empty, WrongShareError where it holds other things.
    """
    try:
        return share.read(layout.MARKER, layout.MARKER_BYTES_MAX)
    except MissingError as error:
        if not share.list_names("", 1):
            raise ShareUnavailableError(
                "the folder is empty, as a mount point is while its drive is away;"
                " mount the drive and try again"
            ) from error
        raise WrongShareError(
            "no NETWORK.json here, so this folder is no network; name the shared folder, the one"
            " that `peer init` was given"
        ) from error


def iter_document_paths(share: Share) -> Iterator[str]:
    """The paths of all files in `charter/` and `orders/` that are named like documents.

    However many there are, with no more than `names_max` names in memory: whoever knows no document
    yet, or signs the next one, must have seen all, and nobody's crowd may keep it from that.
    ShareUnavailableError where one of the folders cannot be listed.
    """
    return _iter_paths(share, _DOCUMENT_FILTERS)


def list_document_paths(share: Share, names_max: int, rank: Rank) -> list[str]:
    """The same, but no more of each folder than `names_max` paths, those that `rank` puts first."""
    return _list_ranked_paths(share, names_max, rank, _DOCUMENT_FILTERS)


def iter_partial_document_paths(share: Share) -> Iterator[str]:
    """The paths of all documents that wait for more signatures, in the same way."""
    return _iter_paths(share, (layout.is_partial_document_file, layout.is_partial_document_file))


def _iter_paths(share: Share, name_filters: tuple[NameFilter, ...]) -> Iterator[str]:
    for folder, is_ours in zip(FOLDERS, name_filters, strict=True):
        found = [""]
        while found:

            def later(path: str, last: str = found[-1]) -> str | None:
                return path if path > last else None

            found = _list_folder_paths(share, folder, MAX_LISTED_NAMES, later, is_ours)
            yield from found
            if len(found) < MAX_LISTED_NAMES:
                break


def _list_ranked_paths(
    share: Share, names_max: int, rank: Rank, name_filters: tuple[NameFilter, ...]
) -> list[str]:
    found: list[str] = []
    for folder, is_ours in zip(FOLDERS, name_filters, strict=True):
        found += _list_folder_paths(share, folder, names_max, rank, is_ours)
    return found


def _list_folder_paths(
    share: Share, folder: str, names_max: int, rank: Rank, name_filter: NameFilter
) -> list[str]:
    def place(name: str) -> Any:
        return rank(f"{folder}/{name}") if name_filter(name) else None

    try:
        try:
            names = share.list_names(folder, names_max, place)
        except MissingError:  # somebody deleted it; whoever knows what was in it puts that back
            fetch_marker(share)
            share.make_folder(folder, shared=True)
            names = []
    except ShareError as error:
        raise ShareUnavailableError(
            f"{folder}/ cannot be listed, so a halt could be hidden ({error});"
            " restore the folder, empty if need be"
        ) from error
    return [f"{folder}/{name}" for name in names]


def fetch_document(share: Share, path: str) -> bytes:
    """The bytes of a steward document; ShareError where it cannot be had."""
    return share.read(path, limits.steward_bytes_max)


def is_published(share: Share, document: StewardDocument) -> bool:
    """Whether just these bytes stand where everybody looks for the document."""
    path = layout.document_path(document.type, document.number, document.digest)
    with suppress(ShareError):
        return fetch_document(share, path) == document.data
    return False


def publish_document(share: Share, document: StewardDocument) -> None:
    """Put a steward document where everybody looks for it."""
    path = layout.document_path(document.type, document.number, document.digest)
    share.write(path, document.data)


def publish_missing_documents(share: Share, documents: Iterable[StewardDocument]) -> None:
    """Place those that the shared folder does not show."""
    for document in documents:
        if not is_published(share, document):
            publish_document(share, document)


def publish_partial_document(share: Share, part: StewardDocument) -> None:
    """Put a document with the signature of one steward where the others look for it."""
    (key,) = part.keys
    share.write(layout.partial_document_path(part.type, part.number, part.digest, key), part.data)


def remove_partial_documents(share: Share, document: StewardDocument) -> None:
    """The parts of a document go, where they can: it stands there whole, or is given up."""
    path = layout.document_path(document.type, document.number, document.digest)
    folder, _, name = path.rpartition("/")
    start = name.removesuffix("json")

    def place(name: str) -> str | None:
        return name if name.startswith(start) and layout.is_partial_document_file(name) else None

    with suppress(ShareError):
        for part in share.list_names(folder, MAX_LISTED_NAMES, place):
            with suppress(ShareError):  # whoever may not remove it leaves it, and nobody reads it
                share.remove(f"{folder}/{part}")


def remove_temporary_files(share: Share, steward: str) -> None:
    """What a death of this steward's program left half written goes, where that can be."""
    for folder in FOLDERS:
        left: list[str] = []

        def note(name: str, left: list[str] = left) -> None:
            if layout.is_temporary(name, steward) and len(left) < MAX_REMOVED_TEMPORARIES:
                left.append(name)

        with suppress(ShareError):  # it harms nobody
            share.list_names(folder, 1, note)
            share.remove_many(folder, left)
