"""Collect the documents of an import: its own files, and those that they reference (IMPORT-5).

A referenced file has the scope of the files that include it, unless it has one of its own. The
author of a reference is not always the user, so it reaches only Markdown in the same repository
that is not personal.
"""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Mapping
from functools import cache

from peer.extensions.engines.git.command import Git, join_paths, split_paths
from peer.extensions.engines.references import (
    MAX_REFERENCE_DEPTH,
    is_file_name,
    list_references,
)
from peer.extensions.memory.markdown import files
from peer.extensions.memory.markdown.exporting import GENERATOR
from peer.extensions.memory.markdown.rule_scope import (
    Globs,
    derive_globs,
    find_rule_directory,
    merge_globs,
)
from peer.extensions.memory.markdown.sections import Document, parse_document
from peer.kernel.base.repository import find_repository
from peer.kernel.base.text import JsonModel
from soma_protocol.errors import SomaError
from soma_protocol.records import record

_MAX_REFERENCES = 2_000  # Per import, including repeated ones.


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
        references: The scope that each referenced file inherits.
        skipped: The files that could not be read, whose earlier insights stay.
        left_out: The references that are never followed.
    """

    def __init__(self, path: str) -> None:
        """Read all documents of a path, which is a result of `resolve_import_path`."""
        self._path = path
        self._listing = listing = files.list_markdown_files(path)
        self._find_repository = cache(find_repository)
        self._texts: dict[str, str] = {}
        self.documents: dict[str, Document] = {}
        self.references: dict[str, Globs] = {}
        self.skipped = [SkippedText(name, None, why) for name, why in listing.unreadable.items()]
        self.left_out: dict[str, SkippedText] = {}
        listed = set(listing.files)
        for file in listing.files:
            target = _resolve_file(file) if self._is_rule(file) else None
            if target and target != file and target in listed:  # It is another name for that file.
                self._inherit(target, derive_globs(self.locate(file), {}))
            else:
                self._read(file)
        self._follow_references()

    @property
    def has_unread_rules(self) -> bool:
        """Whether a file that may have references could not be read."""
        unread = (entry.file for entry in self.skipped)
        return bool(self._listing.unreadable) or any(
            file == self._path or self._is_rule(file) for file in unread
        )

    def locate(self, file: str) -> str:
        """Return a file's path from the top of its repository, or else of the import."""
        return files.make_relative(file, self._find_top(file))

    def find_globs(self, file: str, inherited: Mapping[str, Globs]) -> Globs:
        """Return a document's scope, given what files inherit through other imports."""
        own = derive_globs(self.locate(file), self.documents[file].fields)
        return own or merge_globs([*self.references.get(file, ()), *inherited.get(file, ())])

    def _find_top(self, file: str) -> str:
        if repository := self._find_repository(os.path.dirname(file)):
            return repository.root
        return self._path if os.path.isdir(self._path) else os.path.dirname(self._path)

    def _is_rule(self, file: str) -> bool:
        return find_rule_directory(self.locate(file)) is not None

    def _read(self, file: str) -> None:
        if file in self._texts:
            return
        self._texts[file] = ""
        try:
            text = self._texts[file] = files.read_markdown_file(file)
        except SomaError as error:
            self.skipped.append(SkippedText(file, None, str(error)))
            return
        self.documents[file] = parse_document(text)

    def _inherit(self, file: str, globs: Globs) -> bool:
        """Add to the scope of a referenced file, and return whether that has changed it."""
        previous = self.references.get(file)
        self.references[file] = merge_globs([*(previous or ()), *globs])
        return self.references[file] != previous

    def _follow_references(self) -> None:
        pending = deque(
            (file, 0)
            for file in self.documents
            if file == self._path or file in self.references or self._is_rule(file)
        )
        count = 0
        while pending:
            file, depth = pending.popleft()
            # An export quotes other peers, who must not choose the files to publish.
            if self.documents[file].fields.get("generator") == GENERATOR:
                continue
            for word in filter(is_file_name, list_references(self._texts[file])):
                if (count := count + 1) > _MAX_REFERENCES:
                    self.skipped.append(SkippedText(file, None, "it has too many references"))
                    return
                target = self._read_reference(file, word, depth)
                if target and self._inherit(target, self.find_globs(file, {})):
                    pending.append((target, depth + 1))

    def _read_reference(self, file: str, word: str, depth: int) -> str | None:
        """Read the document that a reference names and return its path, or report why not."""
        name = os.path.expanduser(word) if word.startswith("~/") else word
        target = os.path.normpath(os.path.join(os.path.dirname(file), name))
        if file.endswith(".mdc") and not _resolve_file(target):  # Cursor starts at the top.
            target = os.path.normpath(os.path.join(self._find_top(file), name))
        if (resolved := _resolve_file(target)) in self.documents:
            return resolved
        if reason := self._find_refusal(file, target, depth):
            self.left_out[target] = SkippedText(target, None, reason)
        else:
            self._read(target)
            if target not in self.documents:  # An unreadable file keeps its earlier insights.
                self._inherit(target, ())
        return target if target in self.documents else None

    def _find_refusal(self, file: str, target: str, depth: int) -> str | None:
        top = self._find_top(file)
        if not files.is_within(target, top) or self._find_top(target) != top:
            return "it is outside the repository or folder"
        if not target.lower().endswith(files.SUFFIXES) or not target.isprintable():
            return "it is not Markdown"
        if _resolve_file(target) != target:
            return "it is missing or a link"
        if depth >= MAX_REFERENCE_DEPTH:
            return f"it is more than {MAX_REFERENCE_DEPTH} references deep"
        is_personal = target.lower().endswith(".local.md") or files.is_agent_memory(target)
        if is_personal or self._is_more_private(target, file):
            return "it is personal, or git ignores it"
        return None

    def _is_more_private(self, target: str, file: str) -> bool:
        """Return whether git ignores a file, but not the one that references it."""
        repository = self._find_repository(os.path.dirname(file))
        if repository is None:
            return False
        try:
            ignored = Git.with_user_config(repository.root).run(
                "check-ignore", "-z", "--stdin", stdin=join_paths([target, file]), max_status=1
            )
        except SomaError:
            return True
        return split_paths(ignored) == [target] or ".git" in self.locate(target).split("/")


def _resolve_file(path: str) -> str | None:
    """Return the path, without links, of the file to which a path leads, or None."""
    return os.path.realpath(path) if os.path.isfile(path) else None
