"""Read rules and skills from a source, in the layouts of all agent programs.

Only text and a skill's files are taken: no hook, tool list, model or other setting. An
item that is left out for any reason, including a limit, is recorded as a `Lack` (EQUIP-1).
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Sequence
from dataclasses import field
from typing import NamedTuple

from peer.agents.definition.directory import SKILL_FILE
from peer.coding.tasks.git.file_sources import LFS_POINTER, CommitSource, Source, SourceFile
from peer.coding.tasks.repository.repo_config import find_path_problem
from peer.coding.tasks.wire.task_messages import Lack
from peer.engines.catalog import list_equipment_paths
from peer.engines.references import (
    MAX_REFERENCE_DEPTH,
    is_file_name,
    list_references,
)
from peer.engines.skill_format import (
    MAX_SKILL_BYTES,
    SkillDocument,
    SkillError,
    parse_front_matter,
    parse_skill,
)
from peer.home.text import one_line
from peer.platform.encoding import decode_bytes
from peer.platform.files import CONFLICT_PROBLEM, is_conflict_copy
from soma_protocol.records import record

MAX_SOURCE_BYTES = 32 << 20
MAX_TEXT_FILES = 500  # Per source.
MAX_DIRECTORY_ENTRIES = 1_000  # Per skill or directory of rules, including subdirectories.
MAX_PROMPT_RULE_CHARS = 48_000  # Per source.
_MAX_VISITED_PATHS = 50_000
_SESSION_SKILL = "peer"  # `peer connect` installs it. It describes tools that a task does not have.


class Rule(NamedTuple):
    """A file of instructions.

    Attributes:
        text: Its text, followed by that of its imports.
        patterns: The paths to which it is limited, if any.
        is_inline: Whether the prompt has its text, and not only its name.
    """

    path: str
    text: str
    patterns: tuple[str, ...]
    is_inline: bool


class BundledSkill(NamedTuple):
    """A repository's or a personal skill, with its files by their paths within its folder."""

    path: str
    document: SkillDocument
    source: Source
    files: dict[str, SourceFile]


@record(frozen=False)
class Equipment:
    """Rules and skills.

    Attributes:
        lacks: The items that were left out.
        files: All files from which the others can be loaded again.
    """

    rules: list[Rule] = field(default_factory=list)
    skills: dict[str, BundledSkill] = field(default_factory=dict)
    lacks: list[Lack] = field(default_factory=list)
    files: list[SourceFile] = field(default_factory=list)


def load_equipment(source: Source, max_bytes: int = MAX_SOURCE_BYTES) -> Equipment:
    """Read the equipment of a commit, or the personal equipment in any other source.

    Raises:
        OSError: A personal file has just become unreadable.
        GitError: The commit cannot be read.
    """
    return _Loader(source, max_bytes).load()


def make_lack(kind: str, name: str, reason: str) -> Lack:
    """Return a `Lack` that can be sent and shown, whatever characters its name has."""
    return Lack(kind, one_line("".join(filter(str.isprintable, name)), 120), one_line(reason, 200))


def find_scope(path: str, locations: Sequence[str]) -> str | None:
    """Return the directory, as "" or with a final slash, below which a path is in a location."""
    offsets = [f"/{path}/".find(f"/{location}/") for location in locations if location in path]
    return min((path[:offset] for offset in offsets if offset >= 0), default=None)


def _normalize_name(name: str) -> str:
    return re.sub(r"[^\w.]+", "-", name.lower()).strip("-._")[:60]


class _Loader:
    def __init__(self, source: Source, max_bytes: int) -> None:
        self._source = source
        self._is_personal = not isinstance(source, CommitSource)
        self._size_reason = f"beyond the limit of {max_bytes >> 20} MiB in total"
        self._remaining_bytes = max_bytes
        self._remaining_visits = _MAX_VISITED_PATHS
        self._equipment = Equipment()
        self._texts: dict[str, str] = {}
        self._general_paths = set[str]()  # The files that apply to all paths.

    def load(self) -> Equipment:
        scopes = self._list_scopes()
        for scope in scopes:
            for path, file in self._list_documents("rules", scope):
                self._add_rule(path, file, scope)
        folders: dict[str, BundledSkill] = {}
        for scope in scopes:
            for directory in self._list_paths("skills", scope):
                folders |= self._add_skills(directory)
        for path, file in self._list_documents("commands"):
            self._add_skill(posixpath.basename(path).removesuffix(".md"), path, file)
        for folder, skill in folders.items():  # Large files must not displace any instructions.
            self._add_skill_files(folder, skill)
        return self._equipment

    def _report(self, kind: str, name: str, reason: str) -> None:
        lack = make_lack(kind, name, reason)
        if len(self._equipment.lacks) < MAX_TEXT_FILES and lack not in self._equipment.lacks:
            self._equipment.lacks.append(lack)

    def _list_paths(self, kind: str, scope: str = "") -> list[str]:
        return [scope + path for path in list_equipment_paths(kind, personal=self._is_personal)]

    def _list_scopes(self) -> list[str]:
        """Return the top, and the subdirectories with rules or skills of their own."""
        paths = self._source.entries if isinstance(self._source, CommitSource) else ()
        locations = [*self._list_paths("rules"), *self._list_paths("skills")]
        return sorted({"", *(find_scope(path, locations) or "" for path in paths)})

    def _check_reachable(self, path: str, folder: str = "") -> bool:
        self._remaining_visits -= 1
        if self._remaining_visits < 0:
            self._report("limit", "further instructions and skills", "there are too many files")
        elif is_conflict_copy(posixpath.basename(path)):
            self._report("invalid", path, f"it {CONFLICT_PROBLEM}")
        elif not self._source.is_unreachable(path, folder):
            return True
        elif self._is_personal:
            self._report("link", path, "unreadable, or a link to an unrelated file")
        else:
            self._report("link", path, "in a submodule, or a link out of the commit")
        return False

    def _walk(self, top: str, folder: str = "") -> Iterator[tuple[str, SourceFile]]:
        """Yield the files at or below a path, the least nested ones first."""
        paths = [top]
        for count, path in enumerate(paths):
            if count > MAX_DIRECTORY_ENTRIES:
                self._report("limit", f"part of {top}", f"over {MAX_DIRECTORY_ENTRIES} files")
                return
            is_supporting = path not in (top, f"{top}/{SKILL_FILE}")
            if not self._check_reachable(path, folder if is_supporting else ""):
                continue
            if file := self._source.find_file(path):
                yield path, file
            elif len(paths) <= MAX_DIRECTORY_ENTRIES + 1:
                paths.extend(f"{path}/{name}" for name in self._source.list_directory(path))

    def _list_documents(self, kind: str, scope: str = "") -> list[tuple[str, SourceFile]]:
        entries = (entry for top in self._list_paths(kind, scope) for entry in self._walk(top))
        return [(path, file) for path, file in entries if path.endswith(".md")]

    def _read_text(self, file: SourceFile) -> str:
        """Return a file's text, or "" after reporting why it cannot be used."""
        if file.size_bytes > MAX_SKILL_BYTES:
            self._report("limit", file.path, f"larger than {MAX_SKILL_BYTES:,} bytes; split it")
            return ""
        if file.size_bytes > self._remaining_bytes:
            self._report("limit", file.path, self._size_reason)
            return ""
        self._remaining_bytes -= file.size_bytes
        if file.path in self._texts:
            return self._texts[file.path]
        if len(self._texts) >= MAX_TEXT_FILES:
            self._report("limit", file.path, f"beyond the limit of {MAX_TEXT_FILES} files")
            return ""
        [content] = self._source.read_files([file])
        decoded = decode_bytes(content)
        text = decoded.annotate()
        if decoded.is_binary or content.startswith(LFS_POINTER):
            self._report("invalid", file.path, "not stored as plain text")
            text = ""
        else:
            self._equipment.files.append(file)
        self._texts[file.path] = text
        return text

    def _add_rule(self, path: str, file: SourceFile, scope: str) -> None:
        if file.path in self._general_paths or not (text := self._read_text(file).strip()):
            return
        try:
            listed = parse_front_matter(text)[0].get("paths") or []
        except SkillError:  # A horizontal line looks like the start of front matter.
            listed = []
        if isinstance(listed, str):
            listed = re.findall(r"(?:\{[^{}]*\}|[^,])+", listed)
        patterns = tuple(scope + pattern.strip() for pattern in listed if isinstance(pattern, str))
        if scope and not patterns:
            patterns = (f"{scope}**",)
        seen = set(self._general_paths) if patterns else self._general_paths
        text = self._expand_imports(file.path, text, seen)
        rules = self._equipment.rules
        if any((rule.text, rule.patterns) == (text, patterns) for rule in rules):
            return
        used_chars = sum(len(rule.text) for rule in rules if rule.is_inline)
        is_inline = not patterns and used_chars + len(text) <= MAX_PROMPT_RULE_CHARS
        if not patterns and not is_inline:
            self._report("limit", path, "too long for the prompt; the agent is told to read it")
        rules.append(Rule(path, text, patterns, is_inline))

    def _expand_imports(self, path: str, text: str, seen: set[str], depth: int = 0) -> str:
        """Return a text followed by the files that it imports, except those in `seen`."""
        seen.add(path)
        sections = [text]
        for word in list_references(text):
            target = self._locate_import(path, word)
            file = self._source.find_file(target)
            if file is None:
                if is_file_name(word):
                    place = "readable" if self._is_personal else "in the commit"
                    self._report("import", target, f"imported, but not {place}")
            elif file.path in seen:
                continue
            elif file.path != target:
                self._report("import", target, "imported through a link; import its target")
            elif depth >= MAX_REFERENCE_DEPTH:
                self._report("limit", target, f"more than {MAX_REFERENCE_DEPTH} imports deep")
            elif imported := self._read_text(file).strip():
                expanded = self._expand_imports(target, imported, seen, depth + 1)
                sections.append(f"Imported from {target}:\n{expanded}")
        return "\n\n".join(sections)

    def _locate_import(self, importer: str, word: str) -> str:
        path = word if word.startswith("~/") else posixpath.join(posixpath.dirname(importer), word)
        # A `..` must not remove the `~`, which would make the path relative to this process.
        prefix = "~/" if path.startswith("~/") else ""
        return prefix + posixpath.normpath(path.removeprefix(prefix))

    def _add_skills(self, directory: str) -> dict[str, BundledSkill]:
        """Add the skills in a directory and in its groups, and return them by folder."""
        skills = {}
        folders = [directory]
        for folder in folders:
            name = posixpath.basename(folder)
            paths = [f"{folder}/{SKILL_FILE}", f"{folder}/{SKILL_FILE.lower()}"]
            if not all(map(self._check_reachable, (folder, *paths))):
                continue
            if file := next(filter(None, map(self._source.find_file, paths)), None):
                if skill := self._add_skill(name, folder, file):
                    skills[folder] = skill
            elif folder.count("/") < directory.count("/") + 3 and len(folders) < _MAX_VISITED_PATHS:
                folders.extend(f"{folder}/{child}" for child in self._source.list_directory(folder))
        return skills

    def _add_skill(self, name: str, path: str, file: SourceFile) -> BundledSkill | None:
        name = _normalize_name(name) or "skill"
        if (self._is_personal and name == _SESSION_SKILL) or not (text := self._read_text(file)):
            return None
        try:
            document = parse_skill(text)
        except SkillError as error:
            self._report("invalid", path, error.problem)
            return None
        if other := self._equipment.skills.get(name):
            if other.document.body != document.body:
                self._report("invalid", path, "another skill has its name")
            return None
        skill = BundledSkill(path, document, self._source, {SKILL_FILE: file})
        self._equipment.skills[name] = skill
        return skill

    def _add_skill_files(self, folder: str, skill: BundledSkill) -> None:
        for path, file in self._walk(folder, folder):
            name = path.removeprefix(f"{folder}/")
            if name.lower() == SKILL_FILE.lower():
                continue
            if find_path_problem(name):
                self._report("invalid", path, "its name is not portable")
            elif file.size_bytes > self._remaining_bytes:
                self._report("limit", f"part of {folder}", self._size_reason)
            else:
                self._remaining_bytes -= file.size_bytes
                skill.files[name] = file
                self._equipment.files.append(file)
