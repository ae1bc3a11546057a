"""Read the instructions, skills and notes in an agent's directory, for the prompt of any engine.

In the sandbox, no program loads these files by itself, so each reaches the model once. Imports and
links are followed only within the directory, and `protection` keeps the engine from changing any
file that was consulted here.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Iterator

from peer.agents.definition.directory import NOTES_FILE, read_beginning, read_own_file
from peer.extensions.engines.catalog import list_equipment_paths
from peer.extensions.engines.references import (
    MAX_REFERENCE_DEPTH,
    is_file_name,
    list_references,
)
from peer.extensions.engines.sandbox.paths import has_prefix
from peer.extensions.engines.skill_format import (
    MAX_SKILL_BYTES,
    SKILL_FILE,
    SkillError,
    parse_skill,
)
from peer.home.text import one_line
from peer.home.untrusted import REQUEST_MARGIN, quote_untrusted

MAX_INSTRUCTION_BYTES = 48_000  # Of all files together.
MAX_INSTRUCTION_FILES = 100
MAX_SKILLS = 100
MAX_NOTES_BYTES = 8_000
_MAX_DESCRIPTION_CHARS = 300
_PERSONA_FILES = ("IDENTITY.md", "SOUL.md", "GOALS.md")


def list_skill_directories() -> list[str]:
    """Return the directories in which an agent's skills may lie, relative to its own."""
    return ["skills", *list_equipment_paths("skills")]


class Instructions:
    """The standing orders in an agent's directory.

    Attributes:
        sources: The relative paths that were consulted, including those that do not exist.
        omissions: The reason for each file that was left out.
    """

    def __init__(self, directory: str) -> None:
        self.sources: list[str] = []
        self.omissions: list[str] = []
        self._directory = directory
        self._names_by_text: dict[str, str] = {}
        self._skills: dict[str, str] = {}  # The line in the prompt, by name.
        self._remaining_bytes = MAX_INSTRUCTION_BYTES
        for name in (*_PERSONA_FILES, *list_equipment_paths("rules")):
            is_directory = not name.endswith(".md")
            for path in self._match(name, "*.md", "*/*.md") if is_directory else [name]:
                self._add_file(path, 0)
        for name in list_skill_directories():
            for path in self._match(name, f"*/{SKILL_FILE}", f"*/*/{SKILL_FILE}"):
                self._add_skill(path)

    def format_sections(self) -> Iterator[str]:
        """Yield the instructions and the skills, which only the owner changes."""
        for text, name in self._names_by_text.items():
            quotation = quote_untrusted(f"{name}:\n{text}", REQUEST_MARGIN)
            yield f"# Instructions from your owner\n{quotation}"
        if self._skills:
            listing = quote_untrusted("\n".join(self._skills.values()), REQUEST_MARGIN)
            yield f"# Your skills; read a skill's file before you use it\n{listing}"

    def format_notes(self) -> str:
        """Return the section with the agent's own notes, or "" if it has none."""
        notes = read_own_file(self._directory, NOTES_FILE, MAX_NOTES_BYTES)
        return notes and f"# Your notes, from {NOTES_FILE}\n{quote_untrusted(notes)}"

    def _match(self, name: str, *patterns: str) -> list[str]:
        root = os.path.join(self._directory, name)
        paths = (path for pattern in patterns for path in glob.glob(pattern, root_dir=root))
        return sorted(os.path.join(name, path) for path in paths)

    def _read(self, name: str, max_bytes: int) -> str:
        path = os.path.realpath(os.path.join(self._directory, name))
        if not has_prefix(path, [self._directory]):
            self.omissions.append(f"{name} lies outside the directory; copy it there")
            return ""
        text = read_beginning(self._directory, os.path.relpath(path, self._directory), max_bytes)
        if not text and os.path.isfile(path) and os.stat(path).st_nlink > 1:
            self.omissions.append(f"{name} has several hard links; replace it with a copy")
        return text

    def _add_file(self, name: str, depth: int) -> None:
        if name in (NOTES_FILE, *self.sources):
            return
        self.sources.append(name)
        text = self._read(name, MAX_INSTRUCTION_BYTES)
        if not text or text in self._names_by_text:
            return
        size_bytes = len(text.encode())
        if self._remaining_bytes <= 0 or len(self.sources) > MAX_INSTRUCTION_FILES:
            self.omissions.append(f"{name} is beyond the limit for instructions; shorten them")
            return
        is_cut = size_bytes > self._remaining_bytes
        if is_cut:
            self.omissions.append(f"the end of {name} is beyond the limit; shorten it")
        self._names_by_text[self._read(name, self._remaining_bytes) if is_cut else text] = name
        self._remaining_bytes -= size_bytes
        # Any other word after `@` is a person's name, under which an engine could create a file.
        for word in filter(is_file_name, list_references(text)):
            target = os.path.join(os.path.dirname(name), os.path.expanduser(word))
            if depth < MAX_REFERENCE_DEPTH:
                self._add_file(os.path.normpath(target), depth + 1)
            else:
                self.omissions.append(f"{target} is imported too indirectly; import it directly")

    def _add_skill(self, path: str) -> None:
        name = os.path.basename(os.path.dirname(path))
        if len(self._skills) >= MAX_SKILLS:
            self.omissions.append(f"{path} is beyond the limit of {MAX_SKILLS} skills")
            return
        self.sources += [os.path.dirname(path), path]
        try:
            skill = parse_skill(self._read(path, MAX_SKILL_BYTES))
        except SkillError as error:
            self.omissions.append(f"{path} is invalid: {error}")
            return
        if not skill.is_manual:
            description = one_line(skill.description, _MAX_DESCRIPTION_CHARS)
            self._skills.setdefault(name, f"{path}: {description}")
