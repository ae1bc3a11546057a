"""What a steward's home remembers: every document its steward signed or saw in force.

A steward who forgot the newest roster would sign over it, so the base of a new version is the
newest of what the shared folder shows and what is kept here.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from typing import Protocol

from peer.storage.paths import DOCUMENTS_FOLDER, make_private_folder, read_private, write_private
from soma_protocol.errors import HomeError, RuleError
from soma_protocol.governance.verify import StewardDocument, verify_first_root
from soma_registry import layout


class DocumentArchive(Protocol):
    """Where a steward keeps documents."""

    def store(self, document: StewardDocument) -> None:
        """Remember a document; again is harmless."""
        ...

    def read_all(self) -> Iterable[bytes]:
        """The bytes of every document kept, one after the other."""
        ...


class FolderArchive:
    """Documents in a steward's directory."""

    def __init__(self, folder: str) -> None:
        self._folder = os.path.join(folder, DOCUMENTS_FOLDER)

    def store(self, document: StewardDocument) -> None:
        """See `SignedDocuments.keep`."""
        make_private_folder(self._folder)
        path = layout.document_path(document.type, document.number, document.digest)
        write_private(os.path.join(self._folder, path.replace("/", ".")), document.data)

    def read_all(self) -> Iterator[bytes]:
        """See `SignedDocuments.everything`."""
        try:
            names = sorted(os.listdir(self._folder))
        except FileNotFoundError:
            return
        except OSError as error:
            # Whoever signed without what stands here would sign over it.
            raise HomeError(
                f"{self._folder} cannot be read ({error.strerror}); check who owns it"
            ) from error
        for name in names:
            if name.endswith(".json"):
                yield read_private(os.path.join(self._folder, name))


def load_first_root(archive: DocumentArchive, network: str) -> StewardDocument:
    """Root version 1 as it is kept; HomeError where it does not."""
    for data in archive.read_all():
        try:
            return verify_first_root(data, network)
        except RuleError:
            continue
    raise HomeError(
        "the first root is not remembered here; run the command beside the shared folder once"
    )
