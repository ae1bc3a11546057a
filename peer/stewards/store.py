"""A steward's local archive of the documents that they signed or saw in effect.

Without it, a steward could overwrite a newer roster that was deleted from the shared folder. A new
version is based on the newest one in either the shared folder or the archive. Superseded rosters
are kept in packs (see `history`).
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, MutableMapping
from typing import Protocol

from peer.storage.paths import (
    DOCUMENTS_FOLDER,
    make_private_folder,
    make_write_error,
    read_private,
    write_private,
)
from soma_protocol.errors import HomeError, RuleError
from soma_protocol.governance.verify import StewardDocument, verify_first_root
from soma_registry import layout


class DocumentArchive(Protocol):
    """The interface to a steward's local copies of signed documents."""

    def store(self, document: StewardDocument) -> None:
        """Save a copy of a signed document. Idempotent."""
        ...

    def read_all(self) -> Iterable[bytes]:
        """Iterate over the bytes of every archived document."""
        ...

    def discard(self, path: str) -> None:
        """Remove the copy of the document with this shared-folder path. Idempotent."""
        ...

    def open_packs(self, cluster: str) -> MutableMapping[str, bytes]:
        """Return the packs that this steward wrote for a cluster, by shared-folder path."""
        ...


class _PrivateFiles(MutableMapping[str, bytes]):
    """The files with one suffix in a private directory, by their path in the shared folder.

    Every method raises HomeError if the directory cannot be read or written.
    """

    def __init__(self, folder: str, suffix: str) -> None:
        self._folder = folder
        self._suffix = suffix

    def _locate(self, path: str) -> str:
        return os.path.join(self._folder, path.replace("/", "."))

    def __getitem__(self, path: str) -> bytes:
        return read_private(self._locate(path))

    def __setitem__(self, path: str, data: bytes) -> None:
        make_private_folder(self._folder)
        write_private(self._locate(path), data)

    def __delitem__(self, path: str) -> None:
        try:
            os.unlink(self._locate(path))
        except FileNotFoundError:
            pass
        except OSError as error:
            raise make_write_error(self._locate(path), error) from error

    def __contains__(self, path: object) -> bool:
        return any(path == listed for listed in self)

    def __iter__(self) -> Iterator[str]:
        try:
            names = sorted(os.listdir(self._folder))
        except FileNotFoundError:
            names = []
        except OSError as error:
            # Signing without the archive could overwrite a newer version.
            raise HomeError(
                f"cannot read {self._folder} ({error.strerror}); check its owner and permissions"
            ) from error
        return (name.replace(".", "/", 1) for name in names if name.endswith(self._suffix))

    def __len__(self) -> int:
        return sum(1 for _ in self)


class FolderArchive:
    """A document archive stored as files in a steward's directory."""

    def __init__(self, folder: str) -> None:
        self._folder = os.path.join(folder, DOCUMENTS_FOLDER)
        self._documents = _PrivateFiles(self._folder, ".json")

    def store(self, document: StewardDocument) -> None:
        """Write a signed document to the archive directory. Idempotent."""
        path = layout.document_path(document.type, document.number, document.hash)
        self._documents[path] = document.data

    def read_all(self) -> Iterator[bytes]:
        """Yield the bytes of every archived document, in order of file name.

        Raises:
            HomeError: The archive directory cannot be read.
        """
        for path in self._documents:
            try:
                yield self._documents[path]
            except HomeError:
                if path in self._documents:  # Otherwise, another command has just packed it.
                    raise

    def discard(self, path: str) -> None:
        """Remove the copy of the document with this shared-folder path. Idempotent."""
        del self._documents[path]

    def open_packs(self, cluster: str) -> MutableMapping[str, bytes]:
        """Return the packs that this steward wrote for a cluster, by shared-folder path."""
        return _PrivateFiles(os.path.join(self._folder, f"history.{cluster}.packs"), ".gz")


def load_first_root(archive: DocumentArchive, network: str) -> StewardDocument:
    """Return version 1 of a network's root from a steward's archive.

    Raises:
        HomeError: The archive does not contain it.
    """
    for data in archive.read_all():
        try:
            return verify_first_root(data, network)
        except RuleError:
            continue
    raise HomeError(
        "the network's first root is missing from this steward's archive; run the command once "
        "while the shared folder is available"
    )
