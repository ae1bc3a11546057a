"""Collect the documents of an import, and report the files that they reference (IMPORT-3)."""

from __future__ import annotations

import os
from functools import cache

from peer.extensions.engines.references import (
    is_file_name,
    list_references,
)
from peer.extensions.memory.markdown import files
from peer.extensions.memory.markdown.rule_scope import (
    Globs,
    derive_globs,
    find_rule_directory,
    merge_globs,
)
from peer.extensions.memory.markdown.sections import Document, parse_document
from peer.home.repository import find_repository
from peer.home.text import JsonModel
from soma_protocol.errors import SomaError
from soma_protocol.records import record

_NOT_FOLLOWED = "references are not followed; to share it, import it by its name"


@record
class SkippedText(JsonModel):
    """A file, or one section of it, that was not imported. `reason` is a clause."""

    file: str
    section: str | None
    reason: str


class DocumentCollection:
    """The parsed documents of one import.

    Attributes:
        documents: The documents, by absolute path.
        skipped: The files that could not be read, whose earlier insights stay.
        left_out: The other files that they reference with `@`.
    """

    def __init__(self, path: str) -> None:
        """Read all documents of a path, which is a result of `resolve_import_path`."""
        self._path = path
        self._find_repository = cache(find_repository)
        self._alias_globs: dict[str, list[str]] = {}
        listing = files.list_markdown_files(path)
        self.documents: dict[str, Document] = {}
        self.skipped = [SkippedText(name, None, why) for name, why in listing.unreadable.items()]
        self.left_out: dict[str, SkippedText] = {}
        self._listed = set(listing.files)
        for file in listing.files:
            target = os.path.realpath(file)
            # A rule file may be another name for a file, which then has its scope.
            if target != file and target in self._listed and self._is_rule(file):
                globs = derive_globs(self._locate(file), {})
                self._alias_globs.setdefault(target, []).extend(globs)
            else:
                self._read(file)

    def find_globs(self, file: str) -> Globs:
        """Return a document's scope."""
        own = derive_globs(self._locate(file), self.documents[file].fields)
        return own or merge_globs(self._alias_globs.get(file, ()))

    def _locate(self, file: str) -> str:
        """Return a file's path from the top of its repository, or else of the import."""
        if repository := self._find_repository(os.path.dirname(file)):
            return files.make_relative(file, repository.root)
        top = self._path if os.path.isdir(self._path) else os.path.dirname(self._path)
        return files.make_relative(file, top)

    def _is_rule(self, file: str) -> bool:
        return find_rule_directory(self._locate(file)) is not None

    def _read(self, file: str) -> None:
        try:
            text = files.read_markdown_file(file)
        except SomaError as error:
            self.skipped.append(SkippedText(file, None, str(error)))
            return
        self.documents[file] = parse_document(text)
        if file == self._path or self._is_rule(file):
            for word in filter(is_file_name, list_references(text)):
                name = os.path.expanduser(word) if word.startswith("~/") else word
                target = os.path.normpath(os.path.join(os.path.dirname(file), name))
                if target not in self._listed:
                    self.left_out[target] = SkippedText(target, None, _NOT_FOLLOWED)
