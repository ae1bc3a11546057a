"""Split a Markdown document into sections, and long sections into parts that fit into a prompt.

A section runs from one heading to the next. It is named by all the headings above it, so that its
insight makes sense alone. Front matter, comments and lines that only point to other files are left
out. Nothing in a fenced code block counts as a heading or a comment.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise

from peer.home.agent_programs import PROGRAM_NAMES
from soma_protocol.records import record

MAX_PART_CHARS = 1_000  # Without the heading. A prompt has room for about this much.
MAX_CODE_CHARS = 4_000  # A longer code block is split, because no prompt would have room for it.
GLOB_FIELDS = ("globs", "paths", "applyTo")  # Those of Cursor, Claude Code and Copilot.
_MAX_HEADING_CHARS = 200  # A longer one is ordinary text, since cutting it could disguise a secret.
_MIN_STATEMENT_WORDS = 4  # A shorter heading without any text is only a placeholder.
_FRONT_MATTER = re.compile(
    r"---[ \t]*\n((?:#.*\n|\n)*[\w-]+:.*\n(?:.*\n)*?)(?:---|\.\.\.)[ \t]*(?:\n|\Z)"
)
_FIELD = re.compile(r"(?m)^([\w-]+):(.*(?:\n+(?:[ \t]|- ).*)*)")
_BLOCK_RULES = ("fence", "hr", "list", "html_block", "heading", "lheading")
_INLINE_COMMENT = re.compile(r"(`[^`]*`)|<!--(?:(?!<!--).)*?-->")
_EXPORT_MARKER = re.compile(r"<!-- peer insight [a-z0-9 ]+ -->")
# A file that is included, an entry of an index, and the sentence that `claude /init` writes.
_POINTER = re.compile(
    r"@\S+|[-*] \[[^\]]*\]\((?:#[^)]*|[^):]*\.md)\)|This file provides guidance to Claude Code .*"
)
_FILE_TITLES = (
    "agents.md",
    ".cursorrules",
    "copilot-instructions.md",
    "memory.md",
    "memory",
    *(f"{name}.md" for name in PROGRAM_NAMES),
)
_MASK = "\0"  # Imported text never contains it.
# From the strongest to the weakest: paragraphs, list items, lines, sentences and words.
_BOUNDARIES = (r"\n\n+", r"\n(?=[-*+] |\d+\. )", r"\n", r"[.!?;] +|[。！？]", r" +")


@record
class Section:
    """A section of a document.

    Attributes:
        heading: Its headings, outermost first and joined by ` > `, or "".
        body: Its text, which is never empty.
        is_exported: Whether `peer knowledge export` wrote the section.
    """

    heading: str
    body: str
    is_exported: bool = False


@record
class Document:
    """A parsed document.

    Attributes:
        fields: The top-level entries of its front matter, as text.
        digest: The SHA-256 of its text, with Unix line endings.
    """

    fields: dict[str, str]
    sections: list[Section]
    digest: str | None = None


def parse_document(text: str) -> Document:
    """Parse a Markdown document.

    The `title` or `name` in the front matter heads all sections, and its `description` opens the
    first one.
    """
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    digest = hashlib.sha256(text.encode(errors="replace")).hexdigest()
    fields = {}
    if match := _FRONT_MATTER.match(text):
        for name, value in _FIELD.findall(re.sub(r"(?m)^#.*\n", "", match[1])):
            has_comments = name in (*GLOB_FIELDS, "alwaysApply")
            fields[name] = _parse_value(re.sub(r"\s#.*", "", value) if has_comments else value)
        text = text[match.end() :]
    title = fields.get("title") or fields.get("name", "")
    description = fields.get("description", "")
    if len(title) > _MAX_HEADING_CHARS:
        description = f"{title}\n\n{description}".rstrip()
        title = ""
    sections = []
    blocks = [*_split_at_headings(text), ([], [], False)]
    for (headings, lines, export), (next_headings, _, _) in pairwise(blocks):
        body = "\n".join(lines).strip("\n")
        is_leaf = headings and len(next_headings) <= len(headings)
        if is_leaf and not body and len(headings[-1].split()) >= _MIN_STATEMENT_WORDS:
            body = headings.pop()
        if any(character.isalnum() for character in body):
            if description not in body:
                body = f"{description}\n\n{body}"
            description = ""
            sections.append(Section(_join_headings([title, *headings]), body, export))
    if description:
        sections.append(Section(_join_headings([title]), description))
    return Document(fields, sections, digest)


def _parse_value(value: str) -> str:
    """Return a YAML scalar as one line, or a list as its entries separated by commas."""
    value = re.sub(r"\n[ \t]*- ", ", ", value)
    value = " ".join(re.sub(r"\A\s*[>|][+-]?\n", "", value).split()).removeprefix(", ")
    if len(value) > 1 and value[0] == value[-1] and value[0] in "'\"":
        return value[1:-1].replace('\\"', '"')
    return value


def name_section(section: Section, file_name: str) -> Section:
    """Head a section with its file's name, if it has no heading and the name says anything."""
    return Section(section.heading or _join_headings([file_name]), section.body)


def _join_headings(headings: Sequence[str]) -> str:
    names = [name for name in dict.fromkeys(headings) if name and name.lower() not in _FILE_TITLES]
    while len(names) > 1 and len(" > ".join(names)) > _MAX_HEADING_CHARS:
        del names[0]
    return " > ".join(names)


def _split_at_headings(text: str) -> Iterator[tuple[list[str], list[str], bool]]:
    """Yield each section's headings, its lines and whether it has an export marker."""
    headings: dict[int, str] = {}
    lines: list[str] = []
    export = False
    text = "\n".join(_remove_comments(text))
    # Prompts often wrap Markdown in XML tags, which must not hide its headings.
    heading_lines, code_lines = _find_blocks(text, has_html=False)
    numbered_lines = enumerate(text.split("\n"))
    for number, line in numbered_lines:
        if number in heading_lines:
            yield list(headings.values()), lines, export
            level, name = heading_lines[number]
            if not line.lstrip().startswith("#"):
                next(numbered_lines)  # The underline.
            headings = {outer: headings[outer] for outer in headings if outer < level}
            is_too_long = len(name) > _MAX_HEADING_CHARS
            headings[level] = "" if is_too_long else name
            lines = [name if is_too_long else ""]
            export = False
        elif number in code_lines:
            lines.append(line)
        elif _EXPORT_MARKER.fullmatch(line):
            export = True
        elif not _POINTER.fullmatch(line):
            lines.append(line)
    yield list(headings.values()), lines, export


def _find_blocks(text: str, *, has_html: bool) -> tuple[dict[int, tuple[int, str]], set[int]]:
    """Return each heading's level and text by line number, and the line numbers of fenced code."""
    from markdown_it import MarkdownIt

    parser = MarkdownIt("zero", {"html": has_html}).enable(_BLOCK_RULES).disable("inline")
    headings = {}
    code_lines: set[int] = set()
    tokens = parser.parse(text)
    for index, token in enumerate(tokens):
        if token.map and token.type == "fence":
            code_lines.update(range(*token.map))
        elif token.map and token.type == "heading_open" and not token.level:
            name = tokens[index + 1].content
            # A rule directly below a longer paragraph or a quotation is not meant as an underline.
            if "#" in token.markup or (name[:1].isalnum() and len(range(*token.map)) == 2):
                headings[token.map[0]] = int(token.tag[1]), name
    return headings, code_lines


def _remove_comments(text: str) -> Iterator[str]:
    """Yield each line without comments other than export markers."""
    code_lines = _find_blocks(text, has_html=True)[1] if "<!--" in text else set()
    is_in_comment = False
    last_comment_end = text.count("\n", 0, max(text.rfind("-->"), 0))
    for number, original in enumerate(text.split("\n")):
        line = original.rstrip()
        if is_in_comment:
            _, end, line = line.partition("-->")
            is_in_comment = not end
            if not line:
                continue
        if (
            number in code_lines
            or "<!--" not in line
            or _EXPORT_MARKER.fullmatch(line)
            or line.startswith(">")
        ):
            yield line
        else:
            line = _INLINE_COMMENT.sub(lambda match: match[1] or "", line)
            if number < last_comment_end and "<!--" in re.sub(r"`[^`]*`", "", line):
                is_in_comment = True
                line = line.rpartition("<!--")[0]
            if line.strip():
                yield line.rstrip()


def split_section(section: Section) -> list[str]:
    """Return the texts of a section's insights. Each starts with the heading; no word is lost."""
    parts = []
    start = 0
    masked = _mask_code(section.body) if len(section.body) > MAX_PART_CHARS else section.body
    while start < len(section.body):
        end = start + _find_part_length(masked[start : start + MAX_PART_CHARS + 1])
        while masked[end - 1 : end + 1] == _MASK * 2:
            end += 1
        if part := section.body[start:end].strip("\n").rstrip():
            parts.append(f"{section.heading}\n\n{part}" if section.heading else part)
        start = end
    return parts


def _mask_code(text: str) -> str:
    """Mask each code block, with the line that introduces it, so that it has no boundary."""
    lines = text.split("\n")
    code_lines = _find_blocks(text, has_html=False)[1]
    runs: list[str] = []
    for is_code, numbers in groupby(range(len(lines)), code_lines.__contains__):
        run = "\n".join(lines[number] for number in numbers)
        if is_code and len(run) <= MAX_CODE_CHARS:
            run = _MASK * len(run)
            if runs and runs[-1].rstrip().endswith(":"):
                prose = runs.pop()
                start = max(prose.rstrip().rfind("\n") + 1, len(prose) - MAX_PART_CHARS // 4, 1)
                run = prose[:start].ljust(len(prose) + 1, _MASK) + run
        runs.append(run)
    return "\n".join(runs)


def _find_part_length(window: str) -> int:
    """Return the position of the strongest boundary that leaves a part of a useful length."""
    if len(window) <= MAX_PART_CHARS:
        return len(window)
    for boundary in _BOUNDARIES:
        ends = [match.end() for match in re.finditer(boundary, window)]
        ends = [end for end in ends if end >= MAX_PART_CHARS // 4]
        if ends:
            return ends[-1]
    return MAX_PART_CHARS
