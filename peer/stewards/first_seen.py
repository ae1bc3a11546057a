"""Record when a steward first saw each valid document.

A thief chooses the time in a document, so a reset orders documents by this record instead. It is an
append-only file with one line per document. A lost line only makes a document look newer, so that a
reset asks about it.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from peer.storage.paths import DOCUMENTS_FOLDER, open_private
from soma_protocol.governance.documents import DELEGATION
from soma_protocol.governance.effective import DocumentSummary
from soma_protocol.governance.verify import StewardDocument
from soma_registry import layout

_LOG_FILE = "first-seen.log"
_SOURCES = {"home": True, "folder": False, "archive": None}


class Sighting(NamedTuple):
    """The first time that a steward saw a document.

    Attributes:
        at_ms: The local wall-clock time.
        signed_here: Whether the document came from this home instead of the shared folder, or
            None if it was archived before this record began.
        number: The document's version, or 0 if it is unversioned.
        keys: The keys that signed it.
    """

    at_ms: int
    signed_here: bool | None
    type: str
    scope: str
    number: int
    keys: frozenset[str]


class FirstSeenLog:
    """The sightings in a steward's directory, or in memory if no directory is given."""

    def __init__(self, folder: str | None = None) -> None:
        self._folder = folder
        self._lines: dict[str, str] = {}
        if folder is not None:
            path = os.path.join(folder, _LOG_FILE)
            with suppress(OSError), open(path, encoding="ascii", errors="replace") as file:
                for line in file:
                    digest, _, fields = line.rstrip().partition(" ")
                    self._lines.setdefault(digest, fields)

    def read_all(self) -> dict[str, Sighting]:
        """Return every sighting by digest, skipping damaged lines."""
        sightings = {}
        for digest, line in self._lines.items():
            with suppress(ValueError):
                at_ms, source, type_, scope, number, *keys = line.split()
                sightings[digest] = Sighting(
                    int(at_ms), _SOURCES.get(source), type_, scope, int(number), frozenset(keys)
                )
        return sightings

    def is_signed_here(self, digest: str) -> bool:
        """Return whether a document came from this home."""
        sighting = self.read_all().get(digest)
        return sighting is not None and bool(sighting.signed_here)

    def record(
        self,
        documents: Iterable[DocumentSummary | StewardDocument],
        now_ms: int,
        *,
        signed_here: bool = False,
    ) -> list[str]:
        """Record the documents that are new, and return their digests.

        Args:
            documents: Valid documents.
            now_ms: The wall-clock time.
            signed_here: Whether this home has just signed them.
        """
        added = {}
        for document in documents:
            if document.hash in self._lines:
                continue
            archived_ms = self._get_archive_time_ms(document)
            # Creating a network archives its first documents without recording them.
            is_initial = (
                archived_ms is not None and document.number == 1 and document.type != DELEGATION
            )
            source = "folder" if archived_ms is None else "archive"
            if signed_here or is_initial:
                source = "home"
            fields = (
                min(archived_ms or now_ms, now_ms),
                source,
                document.type,
                document.scope,
                document.number,
            )
            added[document.hash] = " ".join(map(str, (*fields, *sorted(document.keys))))
        self._lines |= added
        if added and self._folder is not None:
            # A line starts with the separator, so that an interrupted write damages no later one.
            text = "".join(f"\n{digest} {line}" for digest, line in added.items())
            path = os.path.join(self._folder, _LOG_FILE)
            # A full disk must not prevent a halt.
            with (
                suppress(OSError),
                open(open_private(path, os.O_WRONLY | os.O_APPEND), "ab") as file,
            ):
                file.write(text.encode())
        return list(added)

    def _get_archive_time_ms(self, document: DocumentSummary | StewardDocument) -> int | None:
        """Return when a document that predates its record was archived, or None if it was not."""
        if self._folder is None:
            return None
        name = layout.document_path(document.type, document.number, document.hash)
        path = os.path.join(self._folder, DOCUMENTS_FOLDER, name.replace("/", "."))
        with suppress(OSError), open(path, "rb") as file:
            # A file name has so little of the digest that a thief could match it.
            if f'"hash":"{document.hash}"'.encode() in file.read():
                return os.fstat(file.fileno()).st_mtime_ns // 1_000_000
        return None
