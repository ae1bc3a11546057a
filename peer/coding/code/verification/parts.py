"""Divide a repository into the parts whose coverage is measured separately (COVER-1).

A part is the code of one language in one package, which is the top directory or one with a
manifest. A package's examples, scripts and documentation are parts of their own. Tests and the
settings of tools belong to a part, but are not its code, so breaking them would prove nothing.
"""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import NamedTuple

from peer.coding.code.git.patches import escape_bytes
from peer.coding.code.verification.file_names import classify_name, match_path
from peer.coding.code.verification.languages import LANGUAGES, Language, find_language
from peer.coding.code.verification.scripts import ScriptFinder
from peer.coding.tasks.ecosystems.project import AUXILIARY
from peer.coding.tasks.git.trees import Tree

MANIFESTS = " ".join(language.manifests for language in LANGUAGES)
_NOT_CODE = ".* *.{config,conf}.* *.d.{ts,cts,mts} {Grunt,gulp}file.* build.rs manage.py"
_EMPTY_BLOBS = {hashlib.new(name, b"blob 0\0").hexdigest() for name in ("sha1", "sha256")}
_PROSE = "*.{md,rst,adoc} LICENSE*"


class Part(NamedTuple):
    """The code of one language in a directory, which is "" for the top."""

    directory: str
    language: Language

    def __str__(self) -> str:
        """Return the name that users see."""
        return f"{self.language.name} code in {escape_bytes(self.directory) or '.'}/"


def _is_auxiliary(directory: str) -> bool:
    return any(map(AUXILIARY.fullmatch, directory.split("/")))


def _marks_package(tree: Tree, path: str) -> bool:
    """Return whether a file only makes its directory a Python package, and so has no code."""
    return (
        posixpath.basename(path) == "__init__.py" and tree.entries[path].object_id in _EMPTY_BLOBS
    )


class PartIndex:
    """The parts of a tree.

    Attributes:
        code: The source files of each part.
        tested: The parts that have test files.
    """

    def __init__(self, tree: Tree, commands: str) -> None:
        scripts = ScriptFinder(commands, tree.entries, tree.read_text)
        self._scripts = scripts.roles.keys() - scripts.uncertain_scripts
        self._manifests = [path for path in tree.entries if match_path(path, MANIFESTS)]
        self._packages = set(map(posixpath.dirname, self._manifests))
        self.tested: set[Part] = set()
        self.code: dict[Part, list[str]] = {}
        for path, entry in tree.entries.items():
            if (language := find_language(path)) and entry.mode.startswith("100"):
                part = Part(self._find_directory(path), language)
                if classify_name(path) == "test":
                    self.tested.add(part)
                elif not (self.is_setting(path) or _marks_package(tree, path)):
                    self.code.setdefault(part, []).append(path)

    def is_setting(self, path: str) -> bool:
        """Return whether a file can decide which code the check reaches, without being a test."""
        role = classify_name(path, frozenset({"make", "just", "rake", "pnpm", "task"}))
        return role != "test" and bool(role or path in self._scripts or match_path(path, _NOT_CODE))

    def select(self, paths: Iterable[str]) -> list[Part]:
        """Return the parts of some paths, once each."""
        return list(dict.fromkeys(part for path in paths for part in self._find_part(path)))

    def list_unassigned(self, paths: Iterable[str]) -> list[str]:
        """Return the paths that are in no part, except for prose and the top package's tests."""
        return [
            path
            for path in paths
            if self.code and not (self._find_part(path) or match_path(path, _PROSE))
            if classify_name(path) != "test" or self._find_directory(path)
        ]

    def _find_part(self, path: str) -> list[Part]:
        """Return a path's part, if any. Manifests and data count for the largest one they serve."""
        directory, language = self._find_directory(path), find_language(path)
        if language and Part(directory, language) in self.code:
            return [Part(directory, language)]
        if match_path(path, MANIFESTS):
            return self._find_largest(
                part
                for part in self.code
                if part.language.manifests and match_path(path, part.language.manifests)
                if PurePosixPath(part.directory).is_relative_to(directory)
            )
        if not directory or _is_auxiliary(directory) or match_path(path, _PROSE):
            return []
        return self._find_largest(part for part in self.code if part.directory == directory)

    def list_main_parts(self) -> list[Part]:
        """Return the parts that have a manifest, and the largest one, unless they are auxiliary."""
        parts = [part for part in self.code if not _is_auxiliary(part.directory)]
        declared = {
            Part(posixpath.dirname(path), language)
            for path in self._manifests
            for language in LANGUAGES
            if language.manifests and match_path(path, language.manifests)
        }
        return sorted({*declared.intersection(parts), *self._find_largest(parts)})

    def has_all_tests(self, part: Part) -> bool:
        """Return whether no other part has tests, so that any tests that ran are this part's."""
        return self.tested & {part, *self.list_main_parts()} == {part}

    def _find_largest(self, parts: Iterable[Part]) -> list[Part]:
        return sorted(parts, key=lambda part: len(self.code[part]))[-1:]

    def _find_directory(self, path: str) -> str:
        directory, child = posixpath.dirname(path), ""
        while directory and directory not in self._packages:
            directory, child = posixpath.split(directory)
        return posixpath.join(directory, child) if AUXILIARY.fullmatch(child) else directory
