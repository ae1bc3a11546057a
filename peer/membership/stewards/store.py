"""A steward's local archive of the documents that they signed or saw in effect.

Without it, a steward could overwrite a newer roster that was deleted from the shared folder. A new
version is based on the newest one in either the shared folder or the archive.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from typing import Protocol

from peer.home.storage.paths import (
    DOCUMENTS_FOLDER,
    make_private_folder,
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


class FolderArchive:
    """A document archive stored as files in a steward's directory."""

    def __init__(self, folder: str) -> None:
        self._folder = os.path.join(folder, DOCUMENTS_FOLDER)

    def store(self, document: StewardDocument) -> None:
        """Write a signed document to the archive directory. Idempotent."""
        path = layout.document_path(document.type, document.number, document.hash)
        make_private_folder(self._folder)
        write_private(os.path.join(self._folder, path.replace("/", ".")), document.data)

    def read_all(self) -> Iterator[bytes]:
        """Yield the bytes of every archived document, in order of file name.

        Raises:
            HomeError: The archive directory cannot be read.
        """
        try:
            names = sorted(os.listdir(self._folder))
        except FileNotFoundError:
            return
        except OSError as error:
            # Signing without the archive could overwrite a newer version.
            raise HomeError(
                f"cannot read {self._folder} ({error.strerror}); check its owner and permissions"
            ) from error
        for name in names:
            if name.endswith(".json"):
                yield read_private(os.path.join(self._folder, name))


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
