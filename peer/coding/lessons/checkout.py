"""Recognise insights that an agent already gets from the files that it loads itself.

The checkout wins. An insight is withheld if the agent loads its source file, whatever that file
says now, or if a loaded file has the same text. The loaded files are derived from the disk and the
program's descriptor, because most programs do not report them, and none does so before the first
hook.

The files are only compared, never shown. An insight's claimed source can withhold only that
insight. Hooks import this module, so it must stay light.
"""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import islice
from pathlib import PurePath

from peer.coding.lessons.storage.imports import ImportStore
from peer.engines.catalog import get_program, list_equipment_paths, list_fallback_rules
from peer.engines.references import (
    MAX_REFERENCE_DEPTH,
    list_candidates,
    list_references,
)
from peer.home.local_peer import LocalPeer
from peer.home.storage.nodes import KnowledgeNode
from peer.platform.encoding import decode_bytes
from peer.platform.files import O_BINARY, O_NONBLOCK
from soma_protocol import canonical

_MAX_FILE_BYTES = 256 * 1024
_MAX_FILES = 500  # Per directory, with the files that they reference.
_MAX_TOTAL_BYTES = 2 << 20  # Of those files.
_MAX_PARSED_BYTES = 64 * 1024  # Beyond this total, a reference in a code block counts too.
_MIN_PHRASE_WORDS = 4  # A shorter text can occur inside an unrelated sentence.
_HEADING = re.compile(r"\A(?![-*] ).*[^.!\n]\n\n")
_WORD = re.compile(r"\w+")


def _normalize(text: str) -> str:
    return " ".join(_WORD.findall(text.casefold()))


class _Texts:
    """Texts that are compared without regard to markup, case and line wrapping."""

    def __init__(self, texts: Iterable[str]) -> None:
        lines = [_normalize(line) for text in texts for line in text.splitlines()]
        self._lines = {"", *lines}
        self._words = f" {' '.join(filter(None, lines))} "

    def contain(self, text: str) -> bool:
        if len(self._lines) == 1 or not (words := _normalize(text)):
            return False
        if words.count(" ") + 1 >= _MIN_PHRASE_WORDS and f" {words} " in self._words:
            return True
        return all(_normalize(line) in self._lines for line in text.splitlines())


class _LoadedFiles:
    """Some instruction files and those that they include, by their paths without links.

    Attributes:
        texts: The text that reaches the agent.
        truncated: The text of the files that are too long to reach it completely.
    """

    def __init__(
        self, paths: Iterable[str], *, has_references: bool, max_bytes: int, top: str
    ) -> None:
        total_bytes = 0
        contents: dict[str, bytes] = {}
        pending = deque((path, 0) for path in islice(paths, _MAX_FILES))
        while pending and len(contents) < _MAX_FILES and total_bytes < _MAX_TOTAL_BYTES:
            path, depth = pending.popleft()
            path = os.path.realpath(path)
            if top and not PurePath(path).is_relative_to(top):
                continue
            if path not in contents and (content := _read_start(path)) is not None:
                contents[path] = content
                total_bytes += len(content)
                if has_references and depth < MAX_REFERENCE_DEPTH:
                    targets = _list_included(path, content, parses=total_bytes <= _MAX_PARSED_BYTES)
                    pending.extend((target, depth + 1) for target in targets)
        self.paths = set(contents)
        content = b"\n".join(contents.values())
        self.texts = _Texts([content[: max_bytes or None].decode(errors="replace")])
        self.truncated = _Texts(
            [content.decode(errors="replace")] if 0 < max_bytes < len(content) else []
        )


def _read_start(path: str) -> bytes | None:
    """Return the start of a regular file, or None. A pipe in its place cannot block the call."""
    if not os.path.isfile(path):
        return None
    try:
        with open(os.open(path, os.O_RDONLY | O_NONBLOCK | O_BINARY), "rb") as file:
            return file.read(_MAX_FILE_BYTES)
    except OSError:
        return None


def _list_included(path: str, content: bytes, *, parses: bool) -> list[str]:
    def locate(words: list[str]) -> list[str]:
        names = (os.path.expanduser(word) if word[:2] == "~/" else word for word in words)
        targets = (os.path.join(os.path.dirname(path), name) for name in names)
        return list(filter(os.path.isfile, islice(targets, _MAX_FILES)))

    text = decode_bytes(content, is_cut=True).text
    candidates = locate(list_candidates(text))
    return locate(list_references(text)) if candidates and parses else candidates


def _list_documents(directory: str, names: Iterable[str]) -> Iterator[str]:
    """Yield the named files that exist, and the Markdown files in the named directories."""
    for name in names:
        path = os.path.join(directory, name)
        if os.path.isfile(path):
            yield path
        for parent, _, children in islice(os.walk(path, followlinks=True), _MAX_FILES):
            yield from (os.path.join(parent, child) for child in children if child.endswith(".md"))


def _identify_copy(node: KnowledgeNode) -> tuple[str, ...]:
    """Return a key that is equal for an author's imports of one section from identical files."""
    body = canonical.decode(node.data).get("body", {})
    if digest := (body.get("source") or {}).get("digest"):
        return node.author, digest, body["text"], *(body.get("triggers") or {}).get("paths", ())
    return (node.id,)


class AgentCheckout:
    """The instruction files of one agent in one directory. Create one for each selection."""

    def __init__(
        self,
        peer: LocalPeer,
        program: str | None,
        root: str | None,
        cwd: str | None,
        *,
        task_rules: Sequence[str] | None = None,
    ) -> None:
        """Prepare the check, which reads no file until it is used.

        Args:
            peer: The local peer.
            program: The agent program's name. An unknown program loads nothing.
            root: The top of the working tree, if there is one.
            cwd: The agent's working directory.
            task_rules: None for a session. A task gets the checkout's rules for all programs,
                whichever runs it, and these texts.
        """
        self._peer = peer
        self._program = get_program(program or "")
        self._root = os.path.realpath(root) if root else ""
        self._cwd = os.path.realpath(cwd) if cwd else self._root
        self._is_task = task_rules is not None
        self._task_texts = _Texts(task_rules or ())
        self._nested: dict[str, _LoadedFiles] = {}
        self._sources: dict[str, str] = {}

    def exclude_loaded(self, nodes: Iterable[KnowledgeNode]) -> list[KnowledgeNode]:
        """Return the insights that the agent lacks.

        Teams copy their rules into one file per program. If the agent loads one of them, the same
        author's copies from the others are withheld too, because they could contradict it.
        """
        keyed = [(node, _identify_copy(node)) for node in nodes]
        loaded = {key for node, key in keyed if self.is_loaded_by_agent(node)}
        return [node for node, key in keyed if key not in loaded]

    def is_loaded_by_agent(self, node: KnowledgeNode) -> bool:
        """Return whether showing an insight would repeat or contradict one of the files."""
        body = canonical.decode(node.data).get("body", {})
        text = body.get("text", "")
        groups = list(self._initial_files)
        origins = set[str]()
        if (source := body.get("source")) is not None:
            text = _HEADING.sub("", text)
            if path := body.get("repository") and source.get("path"):
                origins.add(self._resolve_source(path))
            elif node.author == self._peer.address:
                origins.update(self._peer.home[ImportStore].list_files(node.id))
            globs = (body.get("triggers") or {}).get("paths", ())
            groups += self._list_nested_files([path or "", *globs])
        return self._task_texts.contain(text) or any(
            (origins & group.paths and not group.truncated.contain(text))
            or group.texts.contain(text)
            for group in groups
        )

    def _resolve_source(self, path: str) -> str:
        if path not in self._sources:
            self._sources[path] = self._root and os.path.realpath(os.path.join(self._root, path))
        return self._sources[path]

    @cached_property
    def _ancestors(self) -> list[str]:
        """The directories whose files the agent loads at its start, outermost first."""
        if self._is_task or not self._cwd:
            return [self._root] if self._root else []
        paths = [*map(str, reversed(PurePath(self._cwd).parents)), self._cwd]
        top = "" if self._program.loads_rules_above_root else self._root or self._cwd
        return [path for path in paths if len(path) >= len(top)]

    @cached_property
    def _initial_files(self) -> list[_LoadedFiles]:
        program = self._program
        paths = (path for directory in self._ancestors for path in self._list_rules(directory))
        groups = [self._load(paths, 0 if self._is_task else program.max_rule_bytes)]
        directory, variable = program.personal_directory
        if directory and not self._is_task:
            if moved := os.environ.get(variable):
                directory = os.path.join(moved, program.login_path_variables[variable])
            names = [*program.personal_paths.get("rules", ())]
            groups.append(self._load(_list_documents(os.path.expanduser(directory), names)))
        return groups

    def _list_nested_files(self, paths: Iterable[str]) -> Iterator[_LoadedFiles]:
        """Yield the files that the agent loads when it works on some paths or globs."""
        if not self._root or not (self._is_task or self._program.loads_nested_rules):
            return
        for path in paths:
            directory = self._root
            for name in path.split("/")[:-1]:
                if not name.strip(".") or "\\" in name or ":" in name:
                    break
                directory = os.path.join(directory, name)
                if directory not in self._nested:
                    if not os.path.isdir(directory) or os.path.islink(directory):
                        break
                    is_reached = self._is_task or PurePath(directory).is_relative_to(self._cwd)
                    rules = self._list_rules(directory) if is_reached else []
                    self._nested[directory] = self._load(rules)
                yield self._nested[directory]

    def _list_rules(self, directory: str) -> Iterable[str]:
        if self._is_task:
            return _list_documents(directory, list_equipment_paths("rules"))
        program = self._program
        names = program.session_rules
        parents = [directory] if program.falls_back_per_directory else [*self._ancestors, directory]
        paths = {PurePath(parent, name) for parent in parents for name in names}
        personal = PurePath(os.path.expanduser(program.personal_directory[0]))
        if not any(os.path.isfile(path) for path in paths if path.parent != personal):
            names = [*names, *list_fallback_rules(program)]
        return _list_documents(directory, names)

    def _load(self, paths: Iterable[str], max_bytes: int = 0) -> _LoadedFiles:
        has_references = self._is_task or self._program.expands_references
        # A confined agent could otherwise test guesses about any file, by seeing what is withheld.
        top = self._root if self._is_task else ""
        return _LoadedFiles(paths, has_references=has_references, max_bytes=max_bytes, top=top)
