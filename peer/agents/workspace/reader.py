"""Read the instructions, skills and notes in an agent's directory, for the prompt of any engine.

In the sandbox, no program loads these files by itself, so each reaches the model once. Imports and
links of instructions are followed only within the directory, and `protection` keeps the engine from
changing any that was consulted here. Notes are writable, so no link to one is followed.

The three parts share one budget, in that order, so the system prompt never depends on the notes.
Within a part, only the longest texts are cut: instructions lose their end, and notes their start.
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import PurePath

from peer.agents.definition.directory import (
    ANSWER_INSTRUCTIONS,
    CHECKLIST_FILE,
    INSTRUCTION_FILES,
    MAIN_NOTES,
    NOTE_FILES,
    NOTE_FOLDERS,
    SKILL_FILE,
    SKILLS_FOLDER,
    Omission,
    list_entries,
)
from peer.engines.catalog import list_equipment_paths
from peer.engines.references import (
    MAX_REFERENCE_DEPTH,
    is_file_name,
    list_references,
)
from peer.engines.skill_format import MAX_SKILL_BYTES, SkillError, parse_skill
from peer.home.text import one_line
from peer.home.untrusted import quote_request, quote_untrusted
from peer.platform.encoding import decode_bytes, decode_ending
from peer.platform.files import CONFLICT_PROBLEM, CONFLICT_REMEDY, is_conflict_copy
from peer.platform.untrusted_files import open_untrusted_file
from soma_protocol.errors import UsageError

MAX_WORKSPACE_BYTES = 80_000  # Of the files' text, without headings and margins.
MAX_INSTRUCTION_BYTES = 48_000
MIN_NOTES_BYTES = 12_000  # The list of skills leaves at least this much.
MAX_NOTES_BYTES = 24_000
MAX_INSTRUCTION_FILES = 100
MAX_SKILLS = 300
_INDEX_BYTES = 2_000  # For the names of the other files.
_MIN_DESCRIPTION_BYTES = 60
_MAX_DESCRIPTION_CHARS = 300
_MAX_FOLDERS = 3_000  # Of one search.
_MAX_NAMED_FILES = 100
_SKIPPED_FOLDERS = (".git", ".venv", "node_modules")
_WIDEST_CHAR_BYTES = 4  # In any encoding. The budgets count bytes of UTF-8.
_DAILY_NOTES = 2
_DAILY_NOTE = re.compile(r"/(\d{4}-\d\d-\d\d)([^/]*)$")


def list_skill_directories() -> list[str]:
    """Return the directories in which an agent's skills may lie, relative to its own."""
    return [SKILLS_FOLDER, *list_equipment_paths("skills")]


def _compute_share(texts: Iterable[bytes], budget_bytes: int) -> int:
    """Return the largest size in bytes at which cutting each text makes all fit into a budget."""
    sizes = sorted(map(len, texts))
    remaining_bytes = budget_bytes
    for index, size in enumerate(sizes):
        if size > (share := remaining_bytes // (len(sizes) - index)):
            return share
        remaining_bytes -= size
    return budget_bytes


def _decode(data: bytes) -> str:
    """Return the text in a piece of UTF-8, without the characters that a cut has split."""
    return data.decode(errors="ignore").strip()


def _format_path(path: str) -> str:
    """Return a path as one line of valid Unicode, because an engine can choose any name."""
    return path if path.isprintable() else ascii(path)


class Workspace:
    """The content of an agent's directory that a model gets. Paths are relative, with slashes.

    Attributes:
        instructions: The text of each instruction file, by its path.
        skills: The description of each skill, by its path.
        notes: The text of each note, by its path.
        sources: The paths that must not change, including those that do not exist.
        omissions: The files that are cut or left out.
    """

    def __init__(self, directory: str, drafts: Mapping[str, str] | None = None) -> None:
        """Read a directory, as if the instruction files and skills in `drafts` had that content."""
        self.instructions: dict[str, str] = {}
        self.skills: dict[str, str] = {}
        self.sources: list[str] = []
        self.omissions: list[Omission] = []
        self._directory = os.path.realpath(directory)
        self._drafts = drafts or {}
        self.notes: dict[str, str] = {}
        self._other_notes: list[str] = []
        self._cut_notes: dict[str, int] = {}  # The size in bytes that would fit.
        self._skill_files: list[str] = []
        self._remarks: dict[str, str] = {}  # About the encoding, by path.
        self._converted: set[str] = set()  # The files that are not in UTF-8.
        remaining_bytes = MAX_WORKSPACE_BYTES - _INDEX_BYTES
        remaining_bytes -= self._load_instructions(MAX_INSTRUCTION_BYTES)
        remaining_bytes -= self._load_skills(remaining_bytes - MIN_NOTES_BYTES)
        self._load_notes(min(remaining_bytes, MAX_NOTES_BYTES))

    def format_instructions(self) -> Iterator[str]:
        """Yield the sections with the instructions and the skills, which only the owner changes."""
        for path, text in self.instructions.items():
            yield "# Instructions from your owner\n" + quote_request(self._format_file(path, text))
        if self.skills:
            lines = (f"{_format_path(path)}: {text}" for path, text in self.skills.items())
            listing = quote_request("\n".join(lines))
            yield f"# Your skills; read a skill's file before you use it\n{listing}"

    def _format_file(self, path: str, text: str) -> str:
        remark = f" ({self._remarks[path]})" if path in self._remarks else ""
        return f"{_format_path(path)}{remark}:\n{text}"

    def format_public_instructions(self) -> Iterator[str]:
        """Yield the instructions for answers to linked clusters: no goals, skills or imports.

        An import or a link can lead to the agent's notes or to the owner's data.
        """
        names = (*ANSWER_INSTRUCTIONS, *list_equipment_paths("rules"))
        for path, text in self.instructions.items():
            if any(map(PurePath(self.resolve(path)).is_relative_to, names)):
                yield f"# Instructions from your owner\n{quote_request(text)}"

    def format_notes(self) -> Iterator[str]:
        """Yield the sections with the agent's notes, and with the names of its other Markdown."""
        for path, text in self.notes.items():
            section = "# Your notes\n" + quote_untrusted(self._format_file(path, text))
            if path in self._cut_notes:
                section += (
                    "\nThis is only the end of that file, which is too long. In this turn, read all"
                    f" of it, and condense it to under {self._cut_notes[path] * 3 // 4} bytes: keep"
                    " the current facts, and move the rest to memory/archive/, where `recall`"
                    " finds it."
                )
            yield section
        groups = ([*self._list_other_documents()], self._other_notes)
        listings = [
            "".join(f"{_format_path(path)}\n" for path in paths).encode() for paths in groups
        ]
        share = _compute_share(listings, _INDEX_BYTES)
        if names := [_decode(line) for data in listings for line in data[:share].split(b"\n")[:-1]]:
            rest = sum(map(len, groups)) - len(names)
            listing = quote_untrusted("\n".join(names)) + f"\n({rest} more are not shown)" * bool(
                rest
            )
            yield f"# Your other files; read one if you need it\n{listing}"

    def list_unloaded_files(self, answer_files: tuple[str, ...]) -> Iterator[Omission]:
        """Yield the minor omissions that take a search of the whole directory.

        The `answer_files` are not among them, since each answer to a linked cluster loads those.
        """
        documents = [name for name in self._list_other_documents() if name not in answer_files]
        known = {self.resolve(path) for path in self._skill_files}
        paths = (path for path in self._walk("") if posixpath.basename(path) == SKILL_FILE)
        on_demand = "read only on demand"
        for names, problem, remedy in (
            (
                [path for path in paths if path not in known],
                "not among the skills",
                f"to use one, move it to {SKILLS_FOLDER}/NAME/",
            ),
            (documents, on_demand, "to load one, write @NAME in AGENTS.md"),
            (self._other_notes, on_demand, "keep the facts for every turn in MEMORY.md"),
        ):
            if names:
                subject = ", ".join(map(_format_path, names[:_MAX_NAMED_FILES]))
                if len(names) > _MAX_NAMED_FILES:
                    subject += f" and {len(names) - _MAX_NAMED_FILES} more"
                verb = "is" if len(names) == 1 else "are"
                yield Omission(subject, f"{verb} {problem}", remedy, is_minor=True)

    def _list_other_documents(self) -> Iterator[str]:
        loaded = {*map(self.resolve, self.instructions), *self.sources, *NOTE_FILES, CHECKLIST_FILE}
        for entry in list_entries(self._directory):
            name = entry.name
            if name.lower().endswith(".md") and name not in loaded and not is_conflict_copy(name):
                yield name

    def _omit(self, path: str, problem: str, remedy: str, *, is_minor: bool = False) -> None:
        omission = Omission(_format_path(path), problem, remedy, is_minor)
        if omission not in self.omissions:
            self.omissions.append(omission)

    def resolve(self, path: str) -> str:
        """Return a path without its links, or "" unless that lies below the directory."""
        try:
            target = os.path.realpath(os.path.join(self._directory, path))
        except OSError, RecursionError:  # An engine can chain links, or remove one meanwhile.
            return ""
        relative = target.removeprefix(self._directory + os.sep)
        return "" if relative == target else relative.replace(os.sep, "/")

    def _walk(self, root: str, *, follows_links: bool = False) -> Iterator[str]:
        """Yield the files below a folder, the shallowest first. Followed links become sources."""
        folders, targets = [root], set()
        for count, folder in enumerate(folders):
            if count == _MAX_FOLDERS:
                problem = f"is searched only in its first {_MAX_FOLDERS:,} folders"
                self._omit(root or ".", problem, "remove some", is_minor=not root)
                return
            is_link = os.path.islink(os.path.join(self._directory, folder))
            if folder and (is_link or folder == root):
                target = self.resolve(folder)
                self.sources += [folder] if is_link and follows_links else []
                if not target or (is_link and not follows_links):
                    self._omit(folder, "is a link that is not followed", "copy the folder there")
                    continue
                if target in targets:
                    continue
                targets.add(target)
            entries = list_entries(self._directory, folder)
            yield from self._sort_entries(folder, entries, folders, follows_links)

    def _sort_entries(
        self, folder: str, entries: list[os.DirEntry[str]], folders: list[str], follows_links: bool
    ) -> Iterator[str]:
        """Yield the files among a folder's entries, and add the others to `folders`."""
        for entry in entries:
            path = posixpath.join(folder, entry.name)
            # Hermes retires a skill by moving it into a hidden folder.
            if entry.name in _SKIPPED_FOLDERS or (follows_links and entry.name.startswith(".")):
                continue
            if is_conflict_copy(entry.name):
                self._omit(path, CONFLICT_PROBLEM, CONFLICT_REMEDY)
            elif entry.is_dir(follow_symlinks=False):
                folders.append(path)
            elif not (follows_links and entry.is_symlink()) or entry.name.endswith(".md"):
                yield path
            # A link inside a skill may lead to its data, which must stay writable.
            elif not any(
                self._exists(f"{parent}/{SKILL_FILE}") for parent in PurePath(path).parents[:-1]
            ):
                folders.append(path)

    def _exists(self, path: str) -> bool:
        return os.path.lexists(os.path.join(self._directory, path))

    def _read(self, path: str, max_bytes: int, *, is_note: bool = False) -> bytes:
        """Return up to `max_bytes` + 1 bytes of UTF-8: a note's end, or another file's start."""
        if not (self._drafts or self._exists(path)):
            return b""
        target = path if is_note else self.resolve(path)
        if target in self._drafts:
            return self._drafts[target].encode()[: max_bytes + 1]
        if not self._exists(path):
            return b""
        if not target:
            self._omit(path, "lies outside the directory", "copy it there")
            return b""
        size_bytes = _WIDEST_CHAR_BYTES * (max_bytes + 4)
        try:
            with open_untrusted_file(self._directory, target) as file:
                data = file.read(size_bytes)
                excess_bytes = os.fstat(file.fileno()).st_size - size_bytes
                if is_note and excess_bytes > 0:
                    file.seek(excess_bytes + -excess_bytes % _WIDEST_CHAR_BYTES)
                    decoded = decode_ending(file.read(size_bytes), data)
                else:
                    decoded = decode_bytes(data, is_cut=excess_bytes > 0)
        except OSError, UsageError:
            self._omit(path, "is a link or unreadable", "put a readable file there")
            return b""
        if remark := "it is not plain text" if decoded.is_binary else decoded.remark:
            self._remarks[path] = remark
            self._omit(path, f"may be misread: {remark}", "save it as UTF-8")
        if decoded.encoding != "utf-8":
            self._converted.add(path)
        data = decoded.text.encode()
        data = data[-max_bytes - 1 :] if is_note else data[: max_bytes + 1]
        return data if len(data) > max_bytes or data.strip() else b""

    def _load_instructions(self, budget_bytes: int) -> int:
        """Read the instruction files and their imports, and return the bytes used."""
        contents: dict[str, bytes] = {}
        for name in (*INSTRUCTION_FILES, *list_equipment_paths("rules")):
            for path in [name] if name.endswith(".md") else self._walk(name, follows_links=True):
                if path.endswith(".md"):
                    self._add_instructions(contents, path, 0)
        share = _compute_share(contents.values(), budget_bytes)
        for path, data in contents.items():
            self.instructions[path] = _decode(data[:share])
            if len(data) > share:
                self.instructions[path] += "\n[The file continues; read it for more]"
                self._omit(
                    path, f"is cut after {share:,} bytes", "shorten it, or turn parts into skills"
                )
        return sum(len(data[:share]) for data in contents.values())

    def _add_instructions(self, contents: dict[str, bytes], path: str, depth: int) -> None:
        if path in (*MAIN_NOTES, *self.sources):
            return
        self.sources.append(path)
        data = self._read(path, MAX_INSTRUCTION_BYTES)
        if not data or data in contents.values():
            return
        if len(contents) >= MAX_INSTRUCTION_FILES:
            self._omit(path, f"is beyond the limit of {MAX_INSTRUCTION_FILES} files", "merge some")
            return
        contents[path] = data
        text = _decode(data)
        # Any other word after `@` is a person's name, under which an engine could create a file.
        for word in filter(is_file_name, list_references(text)):
            target = os.path.join(os.path.dirname(path), os.path.expanduser(word))
            target = os.path.normpath(target).replace(os.sep, "/")
            if depth < MAX_REFERENCE_DEPTH:
                self._add_instructions(contents, target, depth + 1)
            else:
                self._omit(target, "is imported too indirectly", "import it directly")

    def _find_skills(self) -> Iterator[str]:
        for root in list_skill_directories():
            for path in self._walk(root, follows_links=True):
                folder, name = posixpath.split(path)
                is_loose = folder == root and name.endswith(".md") and name != "README.md"
                if name == SKILL_FILE:
                    yield path
                elif is_loose or name.lower() == SKILL_FILE.lower():
                    remedy = f"if it is one, name it {root}/NAME/{SKILL_FILE}"
                    self._omit(path, "is not loaded as a skill", remedy, is_minor=is_loose)
        yield from (path for path in self._drafts if path.endswith(f"/{SKILL_FILE}"))

    def _load_skills(self, budget_bytes: int) -> int:
        """Read the description of each skill, and return the bytes used."""
        self._skill_files = list(dict.fromkeys(self._find_skills()))
        descriptions: dict[str, bytes] = {}
        seen = set()
        path_bytes = 0
        for path in self._skill_files:
            if os.path.islink(os.path.join(self._directory, path)):
                self.sources.append(path)
            size_bytes = len(f"{_format_path(path)}: \n".encode())
            needed_bytes = (
                path_bytes + size_bytes + (len(descriptions) + 1) * _MIN_DESCRIPTION_BYTES
            )
            if len(descriptions) >= MAX_SKILLS or needed_bytes > budget_bytes:
                self._omit(path, "does not fit into the list of skills", "remove unused skills")
                continue
            data = self._read(path, MAX_SKILL_BYTES)
            identity = (path.split("/")[-2], data)  # Several programs may have a copy of a skill.
            if identity not in seen and (description := self._describe_skill(path, data)):
                seen.add(identity)
                descriptions[path] = description.encode()
                path_bytes += size_bytes
        share = _compute_share(descriptions.values(), budget_bytes - path_bytes)
        self.skills = {path: _decode(data[:share]) for path, data in descriptions.items()}
        if any(len(data) > share for data in descriptions.values()):
            problem = f"has its descriptions cut after {share} bytes"
            self._omit("the list of skills", problem, "remove unused skills", is_minor=True)
        return path_bytes + sum(len(data[:share]) for data in descriptions.values())

    def _describe_skill(self, path: str, data: bytes) -> str:
        """Return a skill's description, or "" after recording why it is left out."""
        try:
            skill = parse_skill(_decode(data))
        except SkillError as error:
            if data or all(omission.subject != path for omission in self.omissions):
                self._omit(path, f"is invalid: {error.problem}", error.remedy or "correct it")
            return ""
        if skill.is_manual:
            remedy = "remove its disable-model-invocation"
            self._omit(path, "is not offered to the model", remedy, is_minor=True)
            return ""
        description = one_line(skill.description, _MAX_DESCRIPTION_CHARS) or "(no description)"
        # An agent program's own tool may read only UTF-8.
        return f"(use `read_document`) {description}" if path in self._converted else description

    def _load_notes(self, budget_bytes: int) -> None:
        """Read the standard notes and the latest daily ones, and list the others."""
        others = [
            path
            for folder in NOTE_FOLDERS
            for path in self._walk(folder)
            if path.lower().endswith(".md") and path not in (*NOTE_FILES, *self.sources)
        ]
        dates = {path: match.groups() for path in others if (match := _DAILY_NOTE.search(path))}
        daily = sorted(dates, key=dates.__getitem__)
        latest = [path for path in daily if "/archive" not in path][-_DAILY_NOTES:]
        self._other_notes = [path for path in others if path not in dates]
        self._other_notes += [path for path in reversed(daily) if path not in latest]
        contents: dict[str, bytes] = {}
        for path in (path for path in (*NOTE_FILES, *latest) if path not in self.sources):
            omission_count = len(self.omissions)
            data = self._read(path, budget_bytes, is_note=True)
            if data and data not in contents.values():
                contents[path] = data
            elif not data and len(self.omissions) > omission_count:
                self.notes[path] = "[This is a link or unreadable; put a regular file there]"
        # One busy day must not make the agent condense its long-term notes.
        logs = {path: contents.pop(path) for path in latest if path in contents}
        reserved_bytes = min(sum(map(len, logs.values())), budget_bytes // 4)
        used_bytes = self._add_notes(contents, budget_bytes - reserved_bytes)
        self._add_notes(logs, budget_bytes - used_bytes)

    def _add_notes(self, contents: Mapping[str, bytes], budget_bytes: int) -> int:
        """Keep as much of the end of each note as fits, and return the bytes used."""
        share = _compute_share(contents.values(), budget_bytes)
        for path, data in contents.items():
            self.notes[path] = _decode(data[-share:])
            if len(data) > share:
                # Half of a line can say the opposite of the whole, so the cut is marked.
                self.notes[path] = f"[…]{self.notes[path]}"
                self._cut_notes[path] = share
                remedy = "each turn is asked to condense it, or you can shorten it"
                self._omit(path, f"is cut to its last {share:,} bytes", remedy)
        return sum(len(data[-share:]) for data in contents.values())
